// The parts that the pages of workloads, pods and machines share: the list of pods, and what `skein why` says.

import { encoded, read } from './api.js';
import { h } from './dom.js';
import { hold } from './drawing.js';
import { allowed, fact } from './facts.js';
import { loading, rows, section, soft, stateWord } from './parts.js';
import { resourceOf } from './resources.js';
import { link } from './routes.js';
import { session } from './session.js';
import { cluster, isSame } from './status.js';
import { podUsage } from './usage.js';
import { byName, byState, count, listed } from './words.js';

const WHY_LIFE_MS = 4000;
/** How many different outputs of health checks are shown before "Show more". */
const PROBES_LIMIT = 3;

/** Pods of the status, the worst first, with their use as measured in `namespace`. */
export function podList(pods, namespace, isOfOneMachine = false) {
  const usage = podUsage(namespace);
  const row = pod => {
    const { name, machine, restarts } = pod;
    const { namespace } = pod.workload.about;
    const cells = [
      h('b.name', {}, name),
      stateWord(pod),
      h('span.place', {}, isOfOneMachine ? namespace : machine || 'no machine'),
      h('span.usage', {}, usage(namespace, name)),
      h('span.restarts', {}, restarts > 0 && count(restarts, 'restart')),
    ];
    return h('li', { key: `${namespace}/${name}` }, h('a', { href: link('pod', namespace, name) }, cells));
  };
  return rows('ul.pods', pods.toSorted((a, b) => byState(a, b) || byName(a, b)), row);
}

/** The output of the health checks that these pods of the status fail, unless a trouble shows it. Equal outputs are shown once. */
export function failingProbes(pods) {
  const troubles = cluster.status.troubles.filter(trouble => pods.some(pod => pod.name === trouble.pod && isSame(trouble.about, pod.workload.about)));
  const failing = pods.filter(({ probeOutput }) => probeOutput && troubles.every(trouble => trouble.probeOutput !== probeOutput));
  const row = ([output, same]) => h('li', { key: output }, soft(listed(same.map(pod => pod.name))), h('pre.output', {}, output));
  const groups = [...Map.groupBy(failing, pod => pod.probeOutput)];
  return groups.length > 0 && section('Failing health checks', rows('ul.probes', groups, row, PROBES_LIMIT));
}

/** Why an object is as it is, for whoever may get it. An answer is dropped as soon as the `state` that the page shows changes. */
export function why(about, state) {
  const { kind, namespace, name } = about;
  if (!allowed('get', resourceOf(about), namespace)) return false;
  const object = kind === 'Pod' ? name : `${kind.toLowerCase()}/${name}`;
  const path = encoded`/skein/v1/why?namespace=${namespace}&object=${object}`;
  const shown = hold(`why ${path} ${state}`, () => crypto.randomUUID());
  const { value, error } = fact(`${session.machine} ${shown}`, () => read(path), WHY_LIFE_MS);
  if (!value) return section('Why', error ? h('p.soft', {}, error.message) : loading());
  // The top of the page has the readiness already, from another moment.
  const lines = value.lines.filter(line => line !== value.readiness);
  return lines.length > 0 && section('Why', rows('ul.why', lines, line => h('li', {}, line)));
}
