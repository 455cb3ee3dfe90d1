// The page of one workload: its pods, their joint logs, its revisions, and the changes that it allows.

import { changeImage, deleteWorkload, restart, resume, rollBack, scale } from './actions.js';
import { mayChangeImage, mayDelete, mayPatch, mayRestart, mayScale } from './actions.js';
import { settings, volumes } from './application.js';
import { crashNotice } from './crash.js';
import { h } from './dom.js';
import { eventsAbout } from './events.js';
import { workloadGraphs } from './graphs.js';
import { logs } from './logs.js';
import { annotations, button, crumbs, empty, facts, linkButton, missing, rows, section, soft } from './parts.js';
import { stateWord, top } from './parts.js';
import { failingProbes, podList, why } from './pods.js';
import { PODS, REPLICA_SETS, resourceOf } from './resources.js';
import { historyLink, link, yamlLink } from './routes.js';
import { addresses } from './services.js';
import { findWorkload, isSame } from './status.js';
import { troubles } from './troubles.js';
import { watched } from './watch.js';
import { age } from './words.js';
import { readiness } from './workloads.js';

/** How many revisions are shown before "Show more". */
const REVISIONS_LIMIT = 6;

export function workloadPage(kind, namespace, name) {
  const workload = findWorkload({ kind, namespace, name });
  if (!workload) return missing(name);
  const { about } = workload;
  const [object] = watched(resourceOf(about), namespace, name).items;
  const pods = workload.pods.map(pod => ({ ...pod, workload }));
  const names = new Set(pods.map(pod => pod.name));
  const podObjects = watched(PODS, namespace).items.filter(pod => names.has(pod.metadata.name));
  const template = object && templateOf(object);
  const line = [stateWord(workload), h('span', {}, readiness(workload)), h('span', {}, `${kind} in ${namespace}`)];
  const isPaused = object?.spec.paused === true;
  return [
    crumbs(['Workloads', link('workloads')], workload.project && [namespace, link('project', namespace)]),
    top(name, [line, isPaused && h('span', {}, 'paused')], controls(workload, template, isPaused)),
    troubles(trouble => isSame(trouble.about, about)),
    failingProbes(pods),
    crashNotice(about),
    template && addresses(namespace, template.metadata?.labels ?? {}),
    section('Pods', pods.length ? podList(pods, namespace) : empty('No pods', '')),
    logs(about, podObjects),
    workloadGraphs(namespace, kind, name),
    template && [volumes(namespace, [template, ...podObjects]), settings(namespace, template.spec)],
    kind === 'Deployment' && revisions(about, object),
    why(about, [workload.word, workload.ready, workload.wanted]),
    object && section('Details', details(object)),
    eventsAbout(namespace, other => isSame(other, about) || (other.kind === 'Pod' && names.has(other.name))),
    annotations(object),
  ];
}

function controls(workload, template, isPaused) {
  const { about } = workload;
  return [
    template && linkButton('YAML', yamlLink(about)),
    linkButton('History', historyLink(about)),
    template && mayChangeImage(about) && button('Change image', () => changeImage(about, template)),
    mayScale(about) && button('Scale', () => scale(workload)),
    mayRestart(about) && (isPaused ? button('Resume', () => resume(about)) : button('Restart', () => restart(about))),
    mayDelete(about) && button('Delete', () => deleteWorkload(workload)),
    mayPatch(about) === false && mayDelete(about) === false && soft('Read-only'),
  ];
}

const templateOf = ({ spec }) => spec.template ?? spec.jobTemplate?.spec?.template;
const imagesOf = template => (template?.spec?.containers ?? []).map(container => container.image).join(', ');

function details({ metadata, spec, status }) {
  return facts([
    ['Images', imagesOf(templateOf({ spec }))],
    ['Schedule', spec.schedule && `${spec.schedule}${spec.suspend ? ' (suspended)' : ''}`],
    ['Last run', status?.lastScheduleTime && `${age(status.lastScheduleTime)} ago`],
    ['Created', `${age(metadata.creationTimestamp)} ago`],
  ]);
}

function revisions(about, deployment) {
  const isOwned = set => set.metadata.ownerReferences?.some(owner => owner.uid === deployment?.metadata.uid);
  const all = watched(REPLICA_SETS, about.namespace)
    .items.filter(isOwned)
    .map(({ metadata, spec: { template } }) => {
      const number = Number(metadata.annotations?.['deployment.kubernetes.io/revision'] ?? 0);
      return { number, metadata, template, images: imagesOf(template) };
    })
    .sort((a, b) => b.number - a.number);
  const row = revision => {
    const { number, metadata, template, images } = revision;
    const isRestart = template.metadata?.annotations?.['kubectl.kubernetes.io/restartedAt'];
    return h(
      'li',
      { key: metadata.uid },
      h('b', {}, number),
      h('span', {}, images, isRestart && soft(' restarted')),
      h('span.age', {}, `${age(metadata.creationTimestamp)} ago`),
      revision === all[0] ? soft('current') : mayPatch(about) && button('Roll back', () => rollBack(about, revision)),
    );
  };
  return all.length > 1 && section('Revisions', rows('ul.revisions', all, row, REVISIONS_LIMIT));
}
