// The list of all workloads. Those of a Compose project are one entry.

import { isInChosenNamespace } from './access.js';
import { deployLink } from './deploy.js';
import { h } from './dom.js';
import { dots, empty, filter, rows, soft, stateWord, top } from './parts.js';
import { link, linkTo } from './routes.js';
import { cluster } from './status.js';
import { byPlace, byState, listed } from './words.js';

/** "2 of 3"; nothing for a CronJob between its runs. */
export const readiness = ({ about, ready, wanted }) =>
  about.kind === 'CronJob' && !wanted ? '' : `${ready} of ${wanted}`;

export function workloadsPage() {
  const { field, fits, text } = filter('Filter workloads');
  const matches = ({ about, image, word, members = [] }) =>
    fits(about.name, about.namespace, about.kind, image, word) || members.some(matches);
  const shown = entries(cluster.status.workloads)
    .filter(entry => isInChosenNamespace(entry.about) && matches(entry))
    .sort((a, b) => byPlace(a.about, b.about));
  const none = text
    ? empty('No workload matches', 'The filter looks at name, namespace, kind, state and image.')
    : empty('No workloads', 'Deploy a Compose file or a manifest, here or with skein compose up -d.');
  return [top('Workloads', [], field, deployLink()), shown.length ? rows('ul.workloads', shown, row) : none];
}

function entries(workloads) {
  const groups = Map.groupBy(workloads, ({ project }) => project);
  return [...groups].flatMap(([name, members]) => (name ? [projectEntry(name, members)] : members));
}

/** A project in the form of a workload. It is as well as its worst member. */
export function projectEntry(name, members) {
  const [{ state, word }] = members.toSorted(byState);
  const sum = field => members.reduce((total, member) => total + member[field], 0);
  return {
    about: { kind: 'Compose project', namespace: name, name, path: name },
    state,
    word,
    ready: sum('ready'),
    wanted: sum('wanted'),
    pods: members.flatMap(({ pods }) => pods),
    members,
  };
}

function row(workload) {
  const { about, pods, image, members } = workload;
  const cells = [
    h('span.name', {}, h('b', {}, about.name), soft(members ? about.kind : `${about.kind} in ${about.namespace}`)),
    stateWord(workload),
    h('span.count', {}, readiness(workload)),
    dots(pods),
    h('span.image', {}, members ? listed(members.map(member => member.about.name)) : image),
  ];
  return h('li', { key: about.path }, h('a', { href: members ? link('project', about.name) : linkTo(about) }, cells));
}
