// Cordons, drains and uncordons machines, as kubectl does.

import { patch } from './actions.js';
import { encoded, newOperation, request } from './api.js';
import { ask, attempt, tell } from './dialogs.js';
import { changed, sleep } from './drawing.js';
import { may } from './facts.js';
import { NODES, PODS, listPath, objectPath, sub } from './resources.js';
import { allPods } from './status.js';
import { prepare } from './task.js';
import { count, listed } from './words.js';

/** Evictions that must wait are tried again this often, this many times; then the drain gives up and says so. */
const RETRY_MS = 3000;
const RETRIES_LIMIT = 1200;
/** The same for pods that are evicted, and have not ended. */
const END_POLL_MS = 1000;
const END_LOOKS_LIMIT = 3600;
const MUST_WAIT = 429;
const GONE = 404;

/** The drains that this tab runs, by machine: `{ total, evicted, waitsFor }`. */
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
  const isLost = pod => pod.machine === name && pod.state !== 'done' && pod.workload.about.kind === 'Pod';
  const lost = allPods().filter(isLost).map(pod => pod.name);
  const planned = await prepare(`Drain ${name}`, () => podsToEvict(name));
  if (!planned) return;
  const lines = [
    'Its pods are evicted, except those of DaemonSets, and it takes no new ones until you uncordon it.',
    planned.length ? `Now that is ${listed(planned.map(pod => `${pod.namespace}/${pod.name}`))}.` : 'Now it has no such pod.',
    'Pods with a local volume cannot start elsewhere, and wait for it.',
    lost.length > 0 && `Nothing starts these again: ${listed(lost)}.`,
  ];
  if (!(await ask({ title: `Drain ${name}?`, lines, yes: 'Drain', harmful: lost.length > 0 }))) return;
  const progress = { total: 0, evicted: 0, waitsFor: '', operation: newOperation() };
  const isWanted = () => drains.get(name) === progress;
  drains.set(name, progress);
  try {
    await setCordoned(name, true, { operation: progress.operation });
    await evictAll(await podsToEvict(name), progress, isWanted);
    await awaitEnds(name, progress, isWanted);
    if (isWanted()) tell(`${name} is drained: ${count(progress.evicted, 'pod')} evicted.`);
  } catch (error) {
    tell(`${name} is not drained: ${error.message}`, { failed: true });
  }
  if (isWanted()) drains.delete(name);
  changed();
}

/** The metadata of the pods that a drained machine no longer has. */
async function podsToEnd(machine) {
  const { items } = await request(listPath(PODS) + encoded`?fieldSelector=${`spec.nodeName=${machine}`}`);
  const stays = ({ metadata, status }) =>
    ['Succeeded', 'Failed'].includes(status.phase) || metadata.ownerReferences?.some(owner => owner.kind === 'DaemonSet');
  return items.filter(pod => !stays(pod)).map(pod => pod.metadata);
}

async function podsToEvict(machine) {
  return (await podsToEnd(machine)).filter(pod => !pod.deletionTimestamp).map(({ namespace, name }) => ({ namespace, name }));
}

/** An evicted pod runs on for its grace period, and whoever reads "drained" may pull the plug. */
async function awaitEnds(machine, progress, isWanted) {
  for (let looks = 0; isWanted(); looks++) {
    const ending = (await podsToEnd(machine)).find(pod => pod.deletionTimestamp);
    if (!ending) return;
    progress.waitsFor = `${ending.name} to end`;
    if (looks > END_LOOKS_LIMIT) throw new Error(`${ending.name} has not ended.`);
    changed();
    await sleep(END_POLL_MS);
  }
}

async function evictAll(pods, progress, isWanted) {
  const left = new Set(pods);
  progress.total = left.size;
  for (let retries = 0; left.size > 0; retries++) {
    if (retries > RETRIES_LIMIT) throw new Error(progress.waitsFor);
    if (retries > 0) await sleep(RETRY_MS);
    for (const pod of left) {
      if (!isWanted()) return;
      const refusal = await evict(pod, progress.operation);
      if (refusal) progress.waitsFor = `${pod.name}: ${refusal}`;
      else left.delete(pod);
      progress.evicted = progress.total - left.size;
      changed();
    }
  }
}

/** Resolves to why the eviction must wait, or to nothing once the pod is on its way out. */
async function evict(metadata, operation) {
  const body = { apiVersion: 'policy/v1', kind: 'Eviction', metadata };
  try {
    await request(`${objectPath(PODS, metadata)}/eviction`, { method: 'POST', body, operation });
  } catch (error) {
    if (error.status === MUST_WAIT) return error.message;
    if (error.status !== GONE) throw error;
  }
  return undefined;
}

// The drain runs in this tab, so closing it would leave the machine half drained.
addEventListener('beforeunload', event => {
  if (drains.size > 0) event.preventDefault();
});
