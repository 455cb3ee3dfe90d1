// Shows both sides of a conflict, and resolves it like `skein conflicts keep` and `skein conflicts take`.

import { request } from './api.js';
import { h } from './dom.js';
import { polled } from './facts.js';
import { button, notes, soft, stateWord } from './parts.js';
import { startTask } from './resumable.js';
import { confirm, follow, prepare } from './task.js';
import { stepList, volumeLine } from './undo.js';
import { listed, moment, named, shortened } from './words.js';

/**
 * @typedef {{ kind: string, name: string, subject?: string, what: string, user: string, timeMs: number, inForce: boolean }} SideChange
 * @typedef {{ machines: string[], changes: SideChange[] }} Side
 * @typedef {{ application: string, version: string, sides: Side[] }} Report
 * @typedef {{ conflict: Report, steps: object[], outcomes: string[], volumes: any[], restarts: any[], notes: string[],
 *   missing: string[], warnings: string[], pending: string[], done: boolean }} Resolved
 */

const CONFLICTS_LIFE_MS = 2000;
const RESOLVE_PATH = '/skein/v1/resolve';
/** A preview may wait for other nodes. */
const RESOLVE_TIMEOUT_MS = 600_000;
const MAX_CHANGES = 20;
const MAX_CHANGE_CHARS = 300;

/**
 * The sides of the conflict that a problem reports. False until they have been loaded.
 * @param {string} problemId
 * @param {boolean} mayResolve
 */
export function conflictSides(problemId, mayResolve) {
  /** @type {Report[]} */
  const reports = polled('/skein/v1/conflicts', CONFLICTS_LIFE_MS).value?.items ?? [];
  const report = reports.find(({ application }) => problemId === `conflict ${application}`);
  if (!report) return false;
  const { application, sides } = report;
  const card = (/** @type {Side} */ side) => {
    const { machines, changes } = side;
    const more = changes.length - MAX_CHANGES;
    const canTake = mayResolve && changes.some(({ inForce }) => !inForce);
    return h(
      'div.side',
      { key: machines.join() },
      h('h4', {}, `On ${listed(machines)}`),
      h('ul', {}, changes.slice(0, MAX_CHANGES).map(changeRow), more > 0 && h('li.soft', {}, `and ${more} more`)),
      !changes.length && h('p', {}, 'None of its changes was discarded.'),
      canTake && button(`Take the version of ${machines[0]}`, () => resolve(application, side)),
    );
  };
  const keep = mayResolve && button('Keep the current version', () => resolve(application));
  return h('div.conflict', {}, h('div.pair', {}, sides.map(card)), keep);
}

/** @param {SideChange} change */
function changeRow({ kind, name, subject, what, user, timeMs, inForce }) {
  const state = stateWord(inForce ? { state: 'ok', word: 'in effect' } : { state: 'gone', word: 'discarded' });
  const author = [user && `by ${user}`, timeMs > 0 && `at ${moment(timeMs)}`].filter(Boolean).join(' ');
  const title = h('b', {}, subject ?? `${kind} ${name}`);
  return h('li', {}, h('p.route', {}, state, soft(author)), title, `: ${shortened(what, MAX_CHANGE_CHARS)}`);
}

/** @type {(body: object) => Promise<Resolved>} */
const preview = body => request(RESOLVE_PATH, { method: 'POST', body: { ...body, dryRun: true }, timeoutMs: RESOLVE_TIMEOUT_MS });

/**
 * @param {string} application
 * @param {Side} [side] The side to take. Without one, the merged version is kept.
 */
async function resolve(application, side) {
  const body = { application, resolution: side ? 'take' : 'keep', from: side?.machines[0] };
  const version = side ? `the version from ${listed(side.machines)}` : 'the current version';
  const verb = side ? 'Take' : 'Keep';
  const title = `Resolve the conflict of ${application}`;
  const plan = await prepare(title, () => preview(body));
  if (!plan) return;
  const partial = plan.missing.length > 0;
  const content = h(
    'div.wide',
    {},
    stepList(plan),
    notes(plan.volumes.map(volumeLine), 'bad'),
    notes([...plan.notes, ...plan.warnings]),
    plan.restarts.length > 0 && h('p', {}, `This restarts ${listed(plan.restarts.map(named))}.`),
    partial && [h('h3', {}, 'Missing'), notes([...plan.missing, 'If you continue, data and its password may not match.'], 'bad')],
  );
  const lines = [!side && 'The merged version stays in effect, and the discarded changes are given up.'];
  const harmful = partial || plan.volumes.length > 0;
  const yes = partial ? `${verb} anyway` : verb;
  if (!(await confirm({ title: `${application}: ${verb.toLowerCase()} ${version}?`, lines, content, yes, harmful }))) return;
  // With the version, the node rejects the request if the conflict has changed since the preview.
  const confirmed = { ...body, partial, version: plan.conflict.version };
  const outcome = `${application} has ${version}.`;
  await startTask('resolve', runResolution, { title, body: confirmed, outcome, knownWarnings: plan.warnings });
}

/** @type {import('./resumable.js').Task} */
export const runResolution = ({ title, body, outcome, knownWarnings }, sendOnce) =>
  follow(title, async () => {
    /** @type {Resolved} */
    const { done, missing, pending, warnings } = await sendOnce('resolve', RESOLVE_PATH, body);
    if (!done) throw new Error(['Nothing was changed.', ...missing].join(' '));
    if (pending.length > 0) throw new Error(`The changes are stored, but have not taken effect: ${pending.join('; ')}`);
    return { text: outcome, details: notes(warnings.filter(warning => !knownWarnings.includes(warning))) };
  });
