// Follows a change of a workload until the node says what has come of it. The rules are in node/apps/status/src/rollout.rs.

import { encoded, request } from './api.js';
import { messageOf, tell, tellProgress } from './dialogs.js';
import { until } from './task.js';

/**
 * @typedef {{ kind: string, namespace: string, name: string, path: string }} About
 * @typedef {'scale' | 'restart' | 'update'} Change
 * @typedef {{ phase: 'progressing' | 'complete' | 'held' | 'failed', message: string, hold: string | null,
 *   autoscaler: { about: About, minReplicas: number, maxReplicas: number } | null }} Rollout
 */

/** For how long a rollout is followed while it makes no progress. It is Kubernetes' default deadline. */
const STANDSTILL_MS = 600_000;

/** @type {Map<string, object>} The latest change of each workload that is followed, by the workload's path. */
const followed = new Map();

/** @type {(about: About, change: Change) => Promise<Rollout>} */
const readRollout = ({ kind, namespace, name }, change) =>
  request(encoded`/skein/v1/rollout?namespace=${namespace}&workload=${`${kind}/${name}`}&change=${change}`);

/**
 * What stands in the way of a change. If that cannot be read, the change may still be made, and its outcome says why it is unknown.
 * @param {About} about
 * @returns {Promise<Partial<Rollout>>}
 */
export const obstacles = about => readRollout(about, 'update').catch(() => ({}));

/**
 * Sends a change, and tells its progress and its outcome.
 * @param {About} about
 * @param {Change} change
 * @param {(onwarning: (warning: string) => void) => Promise<unknown>} send
 */
export async function rollOut(about, change, send) {
  /** @type {string[]} */
  const warnings = [];
  const withWarnings = (/** @type {string} */ text) => [text, ...warnings].join(' ');
  try {
    await send(warning => warnings.push(`Warning: ${warning}`));
  } catch (error) {
    return tell(messageOf(error), { failed: true });
  }
  try {
    const rollout = await awaitEnd(about, change, message => tellProgress(withWarnings(message)));
    if (!rollout) return undefined;
    const { phase, message } = rollout;
    return tell(withWarnings(message), { failed: phase === 'failed', stays: phase !== 'complete' || warnings.length > 0 });
  } catch (error) {
    return tell(withWarnings(`The change of ${about.name} is stored, but its outcome is not known: ${messageOf(error)}`), { failed: true });
  }
}

/**
 * Resolves to undefined once a later change of the workload is followed instead.
 * @param {About} about
 * @param {Change} change
 * @param {(message: string) => void} onprogress Called only for a new message, so that a closed notice stays closed until then.
 */
async function awaitEnd(about, change, onprogress) {
  const last = { message: '', sinceMs: Date.now() };
  followed.set(about.path, last);
  const look = async () => {
    const rollout = await readRollout(about, change);
    if (followed.get(about.path) !== last) return { rollout: undefined };
    if (rollout.phase !== 'progressing') return { rollout };
    if (rollout.message !== last.message) {
      Object.assign(last, { message: rollout.message, sinceMs: Date.now() });
      onprogress(rollout.message);
    }
    if (Date.now() - last.sinceMs > STANDSTILL_MS) throw new Error(`nothing has changed for ten minutes. ${last.message}`);
    return undefined;
  };
  try {
    return (await until(look)).rollout;
  } finally {
    if (followed.get(about.path) === last) followed.delete(about.path);
  }
}
