// Has a machine run an operation, and watches it. The operation does not depend on this tab.

import { encoded, isUnanswered, request } from './api.js';
import { tell, tellProgress } from './dialogs.js';
import { h } from './dom.js';
import { discardDraft } from './drafts.js';
import { sleep } from './drawing.js';
import { expireFacts, fact } from './facts.js';
import { link } from './routes.js';
import { until } from './task.js';

/**
 * @typedef {{ phase: string, message?: string, advice?: string }} Phase
 * @typedef {{ project?: string, machine?: string }} Target
 * @typedef {{ id: string, target: Target, namespace: string, verb: string, user: string, phase: Phase }} Operation
 * @typedef {{ operation: Operation, draftPage?: string }} Watch `draftPage` has the draft that the operation deploys.
 * @typedef {{ type: 'note' | 'warning' | 'progress', text: string }} OperationEvent
 */

/** How often a machine that does not respond is tried again, and the pause before that. A restart takes less. */
const MAX_RETRIES = 60;
const RETRY_MS = 1000;
const UNAVAILABLE = 503;
const WATCH_PATH = '/skein/v1/operations/watch';
const WATCH_ITEM_PREFIX = 'skein.operation ';
const LATEST_LIFE_MS = 2000;
const RELEASING_VERBS = ['up', 'update', 'rollback'];

/** @type {Record<string, [string, string] | undefined>} The words for a verb while it runs, and afterwards. */
const VERBS = {
  up: ['Deploying', 'Deployed'],
  start: ['Starting', 'Started'],
  restart: ['Restarting', 'Restarted'],
  stop: ['Stopping', 'Stopped'],
  down: ['Deleting', 'Deleted'],
  update: ['Updating', 'Updated'],
  rollback: ['Rolling back', 'Rolled back'],
  migrate: ['Migrating', 'Migrated'],
  drain: ['Draining', 'Drained'],
};

/** @type {Set<string>} The ids of the operations whose progress this tab has shown. */
const watchedIds = new Set();

/** @param {Operation} operation */
function titlesOf({ verb, target }) {
  const [running, done] = (VERBS[verb] ?? ['Changing', 'Changed']).map(word => `${word} ${target.project ?? target.machine}`);
  return { running, done };
}

/** Another command has changed the project since the preview. */
export class StaleError extends Error {}

/** Another command has stopped or replaced the services of a release that was not judged yet. */
class InterruptedError extends Error {}

/** A user has cancelled the operation. */
export class CancelledError extends Error {}

/**
 * Starts an operation, and resolves to its warnings once it has succeeded. A deployment has succeeded once its services are healthy.
 * @param {string} path
 * @param {object} body
 * @param {(text: string) => void} onprogress
 * @param {string} [draftPage]
 * @returns {Promise<string[]>}
 */
export async function runOperation(path, body, onprogress, draftPage) {
  const { result, operation } = await request(path, { method: 'POST', body, isRepeatable: true });
  if (result === 'busy') throw new Error(`A command of ${operation.user} is running, so nothing is changed. Try again when it has ended.`);
  if (result === 'stale') throw new StaleError('Someone else has updated the project meanwhile, so nothing is changed. Review it again.');
  const warnings = await watch({ operation, draftPage }, onprogress);
  if (operation.verb !== 'update') await awaitRelease(operation, onprogress);
  // The project's other buttons wait for this function, and must stay usable while an update is unhealthy.
  if (operation.verb === 'update') tellOutcome(operation, awaitRelease(operation, () => {}).then(() => warnings));
  return warnings;
}

/**
 * Resolves once the node has found the services of an operation's release healthy, or at once if the operation has made no release.
 * @param {Operation} operation
 * @param {(text: string) => void} onprogress
 */
async function awaitRelease(operation, onprogress) {
  const { id, target } = operation;
  if (!RELEASING_VERBS.includes(operation.verb)) return;
  onprogress(`${titlesOf(operation).running}: waiting for its services to be healthy…`);
  const { outcome, reason } = await until(async () => {
    const { items } = await request(encoded`/skein/v1/releases?project=${target.project}&operation=${id}`);
    const [release = { isFinal: true }] = items;
    return release.isFinal && release;
  });
  expireFacts();
  if (outcome === 'failed') throw new Error(`The new release of ${target.project} has failed: ${reason}`);
  if (outcome === 'interrupted') throw new InterruptedError(`Another command has changed ${target.project} before its services were healthy.`);
}

/**
 * @param {Operation} operation
 * @param {Promise<string[]>} ended Resolves to the operation's warnings.
 */
async function tellOutcome(operation, ended) {
  const { running, done } = titlesOf(operation);
  try {
    const warnings = await ended;
    tell([`${done}.`, ...warnings.map(warning => `Warning: ${warning}`)].join(' '), { stays: true });
  } catch (error) {
    tell(`${running}: ${/** @type {Error} */ (error).message}`, { failed: !(error instanceof InterruptedError) });
  }
}

/**
 * @param {Watch} watched
 * @param {(text: string) => void} onprogress
 */
async function watch(watched, onprogress) {
  const { operation, draftPage } = watched;
  watchedIds.add(operation.id);
  sessionStorage.setItem(WATCH_ITEM_PREFIX + operation.id, JSON.stringify(watched));
  const { running } = titlesOf(operation);
  onprogress(`${running}…`);
  /** @type {Set<string>} */
  const warnings = new Set();
  const onevent = (/** @type {OperationEvent} */ { type, text }) =>
    type === 'warning' ? warnings.add(text) : text && onprogress(`${running}: ${text}`);
  const { phase, user } = await watchToEnd(operation, onevent).finally(() => sessionStorage.removeItem(WATCH_ITEM_PREFIX + operation.id));
  expireFacts();
  if (phase.phase === 'cancelled') throw new CancelledError(`${user} has cancelled it.`);
  if (phase.phase === 'failed') throw new Error([phase.message, phase.advice].filter(Boolean).join('; '));
  if (draftPage) {
    discardDraft(draftPage);
    if (location.hash === draftPage) location.hash = link('project', operation.namespace);
  }
  return [...warnings];
}

/** Shows the progress and the outcome of the operations that this tab was watching before a reload. */
export function resumeWatches() {
  for (const key of Object.keys(sessionStorage).filter(key => key.startsWith(WATCH_ITEM_PREFIX))) {
    /** @type {Watch} */
    const watched = JSON.parse(sessionStorage.getItem(key) ?? '');
    if (watchedIds.has(watched.operation.id)) continue;
    const ended = watch(watched, tellProgress).then(async warnings => {
      await awaitRelease(watched.operation, tellProgress);
      return warnings;
    });
    tellOutcome(watched.operation, ended);
  }
}

/**
 * Reports an operation that runs on a project, if it was started elsewhere: in another tab, or on the command line.
 * @param {string} project
 */
export function operationBanner(project) {
  const load = () => request(WATCH_PATH, { method: 'POST', body: { target: { project } }, isRepeatable: true });
  /** @type {Operation | undefined} */
  const operation = fact(`operation ${project}`, load, LATEST_LIFE_MS).value?.operation;
  if (operation?.phase.phase !== 'running' || watchedIds.has(operation.id)) return false;
  return h('div.operation', {}, h('label', {}, `${titlesOf(operation).running}, started by ${operation.user}`, h('progress', {})));
}

/**
 * @param {Operation} started
 * @param {(event: OperationEvent) => void} onevent
 * @returns {Promise<Operation>}
 */
async function watchToEnd({ id, target }, onevent) {
  for (let cursor; ; ) {
    const response = await watchOnce({ id, target, cursor });
    cursor = response.cursor;
    response.events.forEach(onevent);
    if (!response.operation) throw new Error('A later command has replaced the record of this one. See History.');
    if (response.operation.phase.phase !== 'running') return response.operation;
  }
}

/**
 * @param {object} body
 * @returns {Promise<{ operation?: Operation, events: OperationEvent[], cursor: object }>}
 */
async function watchOnce(body) {
  for (let retries = 0; retries < MAX_RETRIES; retries++, await sleep(RETRY_MS)) {
    try {
      return await request(WATCH_PATH, { method: 'POST', body });
    } catch (error) {
      const failure = /** @type {import('./api.js').Failure} */ (error);
      if (!isUnanswered(failure) && failure.status !== UNAVAILABLE) throw error;
    }
  }
  throw new Error('This machine does not respond. The cluster finishes the operation; see its status on any machine.');
}
