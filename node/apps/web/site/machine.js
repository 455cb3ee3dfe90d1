// The page of one machine: its state, its pods, and draining it.

import { h } from './dom.js';
import { cordon, drain, drains, mayCordon, mayDrain, uncordon } from './drain.js';
import { eventsAbout } from './events.js';
import { allowed, widestNamespace } from './facts.js';
import { machineGraphs } from './graphs.js';
import { linkOf, machineState, siteOf } from './machines.js';
import { button, crumbs, empty, facts, linkButton, missing, section, stateWord, top } from './parts.js';
import { podList } from './pods.js';
import { EVENTS, NODES, POD_METRICS } from './resources.js';
import { link, yamlLink } from './routes.js';
import { isDirect } from './session.js';
import { allPods, cluster, isSame, lookFrom } from './status.js';
import { troubles } from './troubles.js';
import { machineGauges } from './usage.js';
import { watched } from './watch.js';
import { amount, bytes, count } from './words.js';

export function machinePage(name) {
  const { status } = cluster;
  const machine = status.machines.find(machine => machine.name === name);
  if (!machine) return missing(name);
  const about = { kind: 'Node', name };
  const node = watched(NODES, '').items.find(node => node.metadata.name === name);
  const pods = allPods().filter(pod => pod.machine === name);
  const line = [
    stateWord(machineState(machine)),
    status.leader?.name === name && h('span', {}, 'leads'),
    status.machine === name && h('span', {}, 'you are looking from here'),
  ];
  const none = empty('No pods to show', machine.cordoned ? 'It takes none until it is uncordoned.' : '');
  return [
    crumbs(['Machines', link('machines')]),
    top(name, line, controls(machine)),
    drains.has(name) && drainProgress(drains.get(name)),
    troubles(trouble => isSame(trouble.about, about) || trouble.machines?.includes(name)),
    machine.reachable && h('div.load.wide', {}, machineGauges()(name)),
    machineGraphs(name),
    section('Pods', pods.length ? podList(pods, widestNamespace('list', POD_METRICS), true) : none),
    section('Details', details(machine, node)),
    eventsAbout(widestNamespace('watch', EVENTS), object => isSame(object, about)),
  ];
}

function controls({ name, cordoned }) {
  return [
    allowed('get', NODES) && linkButton('YAML', yamlLink({ kind: 'Node', name })),
    !isDirect && name !== cluster.status.machine && button(`Look from ${name}`, () => lookFrom(name)),
    mayCordon() && (cordoned ? button('Uncordon', () => uncordon(name)) : button('Cordon', () => cordon(name))),
    mayDrain() && !drains.has(name) && button('Drain', () => drain(name)),
  ];
}

function drainProgress(progress) {
  return h(
    'div.progress.draining',
    {},
    h('label', {}, 'Draining. This continues if you close this tab. Uncordon to stop it.', h('progress', {})),
    progress && h('p.soft', {}, progress),
  );
}

function details(machine, node) {
  const { role, api, version, disk, roams, tunnel } = machine;
  const { nodeInfo = {}, allocatable } = node?.status ?? {};
  const labels = Object.entries(node?.metadata.labels ?? {}).filter(([key]) => !key.includes('kubernetes.io/'));
  const taints = (node?.spec?.taints ?? []).map(({ key, effect }) => `${key}:${effect}`);
  return facts([
    ['Role', role],
    ['Site', [siteOf(machine), roams && 'roams'].filter(Boolean).join(', ')],
    ['Link', linkOf(machine)],
    ['Pod traffic', tunnel],
    ['API', api],
    ['Version', version],
    ['System', [nodeInfo.osImage, nodeInfo.architecture].filter(Boolean).join(', ')],
    ['Runtime', nodeInfo.containerRuntimeVersion],
    ['Capacity', allocatable && `${count(amount(allocatable.cpu), 'CPU')}, ${bytes(amount(allocatable.memory))}`],
    ['Disk', disk && `${disk.percent} % used`],
    ['Labels', labels.map(pair => pair.join('=')).join(', ')],
    ['Taints', taints.join(', ')],
  ]);
}
