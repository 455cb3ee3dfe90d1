// The list of all workloads.

import { deployLink } from './deploy.js';
import { h } from './dom.js';
import { dots, empty, filter, rows, soft, stateWord, top } from './parts.js';
import { linkTo } from './routes.js';
import { cluster } from './status.js';
import { byPlace } from './words.js';

/** "2 of 3"; nothing for a CronJob between its runs. */
export const readiness = ({ about, ready, wanted }) =>
  about.kind === 'CronJob' && !wanted ? '' : `${ready} of ${wanted}`;

export function workloadsPage() {
  const { workloads } = cluster.status;
  const { field, fits, text } = filter('Filter workloads');
  const shown = workloads
    .filter(({ about, image, word }) => fits(about.name, about.namespace, about.kind, image, word))
    .sort((a, b) => byPlace(a.about, b.about));
  const none = text
    ? empty('No workload matches', 'The filter looks at name, namespace, kind, state and image.')
    : empty('No workloads', 'Start one with kubectl create deployment web --image=nginx');
  return [top('Workloads', [], field, deployLink()), shown.length ? rows('ul.workloads', shown, row) : none];
}

function row(workload) {
  const { about, pods, image } = workload;
  const cells = [
    h('span.name', {}, h('b', {}, about.name), soft(`${about.kind} in ${about.namespace}`)),
    stateWord(workload),
    h('span.count', {}, readiness(workload)),
    dots(pods),
    h('span.image', {}, image),
  ];
  return h('li', { key: about.path }, h('a', { href: linkTo(about) }, cells));
}
