// Cordons, drains and uncordons machines, as kubectl does.

import { patch } from './actions.js';
import { encoded, request } from './api.js';
import { ask, attempt, messageOf, tell } from './dialogs.js';
import { h } from './dom.js';
import { changed } from './drawing.js';
import { may } from './facts.js';
import { CancelledError, runOperation } from './operation.js';
import { notes } from './parts.js';
import { NODES, PODS, listPath, objectPath, sub } from './resources.js';
import { findWorkload } from './status.js';
import { prepare } from './task.js';
import { listed } from './words.js';

/** The progress of the drains that this tab watches, as text, by machine. */
export const drains = new Map();

export const mayCordon = () => may('patch', NODES);
/** Asks for all rights at once, so that the buttons appear together and none moves under the pointer. */
export const mayDrain = () => [mayCordon(), may('list', PODS), may('create', sub(PODS, 'eviction'))].every(Boolean);

const setCordoned = (name, unschedulable, options) =>
  patch(objectPath(NODES, { name }), 'merge', { spec: { unschedulable } }, options);

export const cordon = name =>
  attempt(onwarning => setCordoned(name, true, { onwarning }), `${name} takes no new pods.`);

/** Also ends a drain of the machine. */
export function uncordon(name) {
  drains.delete(name);
  return attempt(onwarning => setCordoned(name, null, { onwarning }), `${name} takes pods again.`);
}

export async function drain(name) {
  const planned = await prepare(`Drain ${name}`, () => Promise.all([podsToEvict(name), readForecast(name)]));
  if (!planned) return;
  const [pods, { stops, more, error }] = planned;
  const lines = [
    'Its pods are evicted, except those of DaemonSets, and it takes no new ones until you uncordon it.',
    pods.length ? `Now that is ${listed(pods.map(pod => `${pod.namespace}/${pod.name}`))}.` : 'Now it has no such pod.',
    error && `It is not known which of them can start elsewhere: ${messageOf(error)}`,
  ];
  const content = [notes(stops.map(stop => `${stopped(stop)} will stop: ${stop.why}.`), 'bad'), more > 0 && h('p', {}, `${more} more will stop.`)];
  if (!(await ask({ title: `Drain ${name}?`, lines, content, yes: 'Drain', harmful: stops.length > 0 || Boolean(error) }))) return;
  const onprogress = text => {
    if (drains.has(name)) drains.set(name, text);
    changed();
  };
  drains.set(name, '');
  changed();
  try {
    const plan = { target: { machine: name }, verb: 'drain', actions: [{ cordon: name }, { drain: name }] };
    await runOperation('/skein/v1/operations/start', { plan }, onprogress);
    tell(`${name} is drained.`);
  } catch (error) {
    if (!(error instanceof CancelledError)) tell(`${name} is not drained: ${error.message}`, { failed: true });
  }
  drains.delete(name);
  changed();
}

/** What cannot start elsewhere. A drain must be possible without that, as during an election. */
const readForecast = machine => request(encoded`/skein/v1/drain-forecast?machine=${machine}`).catch(error => ({ stops: [], error }));

/** Names a stop of the forecast, a Compose service by its project. */
function stopped({ what, kind, namespace, name, remaining }) {
  const project = findWorkload({ kind: kind.split('.')[0], namespace, name })?.project;
  return project && remaining === 0 ? `The service ${name} of ${project}` : what;
}

/** The pods that the question names. */
async function podsToEvict(machine) {
  const { items } = await request(listPath(PODS) + encoded`?fieldSelector=${`spec.nodeName=${machine}`}`);
  const stays = ({ metadata, status }) =>
    ['Succeeded', 'Failed'].includes(status.phase) || metadata.ownerReferences?.some(owner => owner.kind === 'DaemonSet');
  return items.filter(pod => !stays(pod) && !pod.metadata.deletionTimestamp).map(pod => pod.metadata);
}
