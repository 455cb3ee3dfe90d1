// The page of volumes: each claim, who uses it, and where its data is.

import { encoded } from './api.js';
import { backUpButton, restoreButton } from './backups.js';
import { conditionOf, convertButton } from './convert.js';
import { h } from './dom.js';
import { polled } from './facts.js';
import { volumeGraph } from './graphs.js';
import { isAdministrator, nodeHint } from './own-node.js';
import { crumbs, empty, filter, linkButton, missing, rows, soft, stateWord, top, whenLoaded } from './parts.js';
import { CLAIMS, PODS, VOLUMES } from './resources.js';
import { historyLink, link, yamlLink } from './routes.js';
import { cluster, isSame } from './status.js';
import { troubles } from './troubles.js';
import { watched, watchedWidely } from './watch.js';
import { age, byMetadata, bytes } from './words.js';

/** How many of a claim's pods are named; the others are counted. */
const USERS_LIMIT = 4;
/** A part of a condition's message that says how far a copy is. */
const COPYING = /^copying to .+: (\d+) %$/;
/** Each answer has the claims' machines add up their files. */
const USE_LIFE_MS = 15_000;

/** Where the use and the last backup of claims are, in a namespace or in all for ''. */
const usePath = (namespace, name = '') => encoded`/skein/v1/volumes?namespace=${namespace}&name=${name}`;

/**
 * A function that draws a claim's row, given the pods that may use it. Its name is the heading `heading`.
 * `namespace` and `name` narrow the claims that are measured.
 */
export function claimRows(allPods, heading, namespace = '', name = '') {
  const described = polled(usePath(namespace, name), USE_LIFE_MS).value?.items ?? [];
  const uses = new Map(described.map(use => [`${use.namespace}/${use.name}`, use]));
  const volumes = new Map(watched(VOLUMES, '').items.map(volume => [volume.metadata.name, volume]));
  const users = usersByClaim(allPods);
  const measured = cluster.status.volumes ?? [];
  const fills = new Map(measured.map(({ about, fill }) => [`${about.namespace}/${about.name}`, fill]));
  const states = new Map((cluster.status.claims ?? []).map(state => [`${state.about.namespace}/${state.about.name}`, state]));
  return claim => {
    const key = `${claim.metadata.namespace}/${claim.metadata.name}`;
    const pods = (users.get(key) ?? []).map(({ pod }) => pod);
    // The watch may know of a new claim before the status does.
    const state = h('p', {}, states.has(key) ? stateWord(states.get(key)) : claim.status?.phase);
    const lines = [state, formerPath(claim), dataLines(uses.get(key), fills.get(key)), copies(claim)];
    return claimRow(claim, [lines, location(volumes.get(claim.spec.volumeName)), usedBy(pods)], heading);
  };
}

export function volumePage(namespace, name) {
  if (!namespace || !name) return missing();
  const about = { kind: 'PersistentVolumeClaim', namespace, name };
  const list = watched(CLAIMS, namespace, name);
  if (list.loaded && !list.items.length) return missing(name);
  const row = claimRows(watched(PODS, namespace).items, 'h2', namespace, name);
  const isBound = list.items[0]?.status?.phase === 'Bound';
  const controls = [
    linkButton('YAML', yamlLink(about)),
    linkButton('History', historyLink(about)),
    isBound && [convertButton(namespace, name), backUpButton({ namespace, name })],
    list.loaded && restoreButton({ namespace, name }),
  ];
  return [
    crumbs(['Volumes', link('volumes')]),
    top(name, [h('span', {}, `Volume in ${namespace}`)], controls),
    troubles(trouble => isSame(trouble.about, about) || keepsDataAway(trouble, claim => isSame(claim.about, about))),
    whenLoaded(list, 'volumes', () => [rows('ul.entries.volumes', list.items, row), volumeGraph(namespace, name)]),
    nodeHint('To back it up or restore it'),
  ];
}

export function volumesPage(initialFilter) {
  const claims = watchedWidely(CLAIMS);
  const row = claimRows(watchedWidely(PODS).items, 'h2');
  const { field, fits, text } = filter('Filter volumes', initialFilter);
  const shown = claims.items
    .filter(({ metadata, spec }) => fits(metadata.name, metadata.namespace, spec.storageClassName))
    .sort(byMetadata);
  const none = empty('No volumes', text ? 'None matches the filter.' : 'A Compose file\'s named volume or a PersistentVolumeClaim creates one.');
  return [
    top('Volumes', [], field, isAdministrator() && linkButton('Backups', link('backups'))),
    troubles(trouble => trouble.about?.kind === 'PersistentVolumeClaim' || keepsDataAway(trouble, () => true)),
    whenLoaded(claims, 'volumes', () => (shown.length ? rows('ul.entries.volumes', shown, row) : none)),
  ];
}

/** Whether a trouble is about an unreachable machine that has data of a claim which `isShown`. */
function keepsDataAway({ kind, machines = [] }, isShown) {
  const isAffected = claim => isShown(claim) && claim.unreachableMachines?.some(name => machines.includes(name));
  return kind === 'unreachable' && (cluster.status.claims ?? []).some(isAffected);
}

function usersByClaim(pods) {
  const uses = pods
    .filter(pod => !['Succeeded', 'Failed'].includes(pod.status.phase))
    .flatMap(pod => (pod.spec.volumes ?? []).map(volume => ({ pod, claim: volume.persistentVolumeClaim?.claimName })));
  return Map.groupBy(uses.filter(use => use.claim), ({ pod, claim }) => `${pod.metadata.namespace}/${claim}`);
}

/** How much data a claim has, and what would bring it back. */
function dataLines(use, fill) {
  const amounts = [typeof use?.usedBytes === 'number' && `${bytes(use.usedBytes)} used`, fill && `${fill.percent} % full`];
  const backup = use?.backedUpMs ? [soft('Last backup '), `${age(use.backedUpMs)} ago`] : soft('No backup is known');
  return [
    amounts.some(Boolean) && h('p', {}, amounts.filter(Boolean).join(', ')),
    use && h('p', {}, backup),
    use?.noSnapshot && h('p', {}, stateWord({ state: 'busy', word: `no snapshot before an update: ${use.noSnapshot}` })),
  ];
}

/** The path that `skein compose migrate` has moved into a claim. */
function formerPath({ metadata: { annotations = {} } }) {
  const [path, isFile, original] = ['path', 'file', 'original'].map(key => annotations[`compose.skein.dev/${key}`]);
  return path && h('p', {}, soft(`Was the ${isFile ? 'file' : 'folder'} `), h('code', {}, original ?? path));
}

function claimRow(claim, lines, heading) {
  const { metadata, spec, status } = claim;
  const size = status?.capacity?.storage ?? spec.resources?.requests?.storage;
  const kind = [size, spec.storageClassName].filter(Boolean).join(' of class ');
  const name = h('a', { href: link('volume', metadata.namespace, metadata.name) }, metadata.name);
  return h(
    'li',
    { key: metadata.uid },
    h('div.name', {}, h(heading, {}, name), soft(`${kind}, in ${metadata.namespace}`)),
    h('div.lines', {}, lines),
  );
}

/** What the claim's conditions say of its copies. Both may mention the same copy. */
function copies(claim) {
  const parts = ['Replicated', 'Moving'].flatMap(type => conditionOf(claim, type)?.message?.split('; ') ?? []);
  return [...new Set(parts)].map(text => {
    const [, value] = COPYING.exec(text) ?? [];
    return value ? h('div.progress', {}, h('label', {}, text, h('progress', { max: 100, value }))) : h('p', {}, text);
  });
}

const machineLink = name => h('a', { href: link('machine', name) }, name);

function location(volume) {
  const { csi, nfs, nodeAffinity } = volume?.spec ?? {};
  const holder = csi?.volumeAttributes?.holder;
  if (holder) return h('p', {}, soft('Its primary is '), machineLink(holder));
  if (nfs) return h('p', {}, soft('On NFS at '), `${nfs.server}:${nfs.path}`);
  const { source, server, share } = csi?.volumeAttributes ?? {};
  if (source || server) return h('p', {}, soft('On the share '), source ?? `${server}:${share}`);
  const terms = nodeAffinity?.required?.nodeSelectorTerms?.flatMap(term => term.matchExpressions ?? []) ?? [];
  const hosts = terms.find(({ key, operator }) => key === 'kubernetes.io/hostname' && operator === 'In')?.values;
  return hosts?.length === 1 && h('p', {}, soft('Only on '), machineLink(hosts[0]));
}

function usedBy(pods) {
  const user = ({ metadata: { namespace, name }, spec }, index) => [
    index > 0 && ', ',
    h('a', { href: link('pod', namespace, name) }, name),
    spec.nodeName && ` on ${spec.nodeName}`,
  ];
  const more = pods.length - USERS_LIMIT;
  const names = [pods.slice(0, USERS_LIMIT).map(user), more > 0 && ` and ${more} more`];
  return pods.length > 0 && h('p', {}, soft('Used by '), names);
}
