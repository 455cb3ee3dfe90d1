// A project's releases, and the return to one. The node judges them, and plans the rollback.

import { encoded, request } from './api.js';
import { ask, tell, tellProgress } from './dialogs.js';
import { h } from './dom.js';
import { expireFacts, polled } from './facts.js';
import { runOperation } from './operation.js';
import { button, rows, section, soft, stateWord, whenAnswered } from './parts.js';
import { mayAct } from './project-actions.js';
import { listed, moment } from './words.js';

/**
 * @typedef {'deploying' | 'starting' | 'succeeded' | 'failed' | 'interrupted'} Outcome
 * @typedef {{ number: number, id: string, time: string, timeMs: number, user: string, message: string, changedImages: string[],
 *   outcome: Outcome, reason?: string, rollbackError?: string, isRestorable: boolean }} Release
 * @typedef {{ items: Release[], current?: number, summary: string[] }} Releases
 */

const RELEASES_LIFE_MS = 2000;
const SHOWN_LIMIT = 5;

/** @type {Record<Outcome, string>} */
const STATES = { deploying: 'busy', starting: 'busy', succeeded: 'ok', failed: 'bad', interrupted: 'done' };

/**
 * @param {string} namespace
 * @param {string} project
 */
export function releasesSection(namespace, project) {
  const response = polled(encoded`/skein/v1/releases?project=${project}`, RELEASES_LIFE_MS);
  if (!response.error && !response.value?.items.length) return false;
  const show = (/** @type {Releases} */ { items, current, summary }) => {
    const row = (/** @type {Release} */ release) => releaseRow(release, current, mayAct(namespace) && project);
    return [h('p.soft', {}, summary.join(' ')), rows('ol.releases', [...items].reverse(), row, SHOWN_LIMIT)];
  };
  return section('Releases', whenAnswered(response, 'the releases', show));
}

/**
 * @param {Release} release
 * @param {number | undefined} current
 * @param {string | false} project False if the user may not change it.
 */
function releaseRow(release, current, project) {
  const { number, time, timeMs, user, message, changedImages, outcome, reason, rollbackError, isRestorable } = release;
  const origin = [changedImages.length > 0 && listed(changedImages), user && `by ${user}`].filter(Boolean).join(' ');
  const word = number === current ? `${outcome}, current` : outcome;
  return h(
    'li',
    { key: `${timeMs}` },
    h('time', { datetime: time, title: time }, moment(timeMs)),
    h(
      'div',
      {},
      h('p', {}, h('b', {}, message ? `Release ${number}: ${message}` : `Release ${number}`), ' ', soft(origin)),
      h('p', {}, stateWord({ state: STATES[outcome], word }), reason && [' ', soft(reason)]),
      rollbackError && h('p.soft', {}, `It could not be rolled back: ${rollbackError}`),
    ),
    project && isRestorable && number !== current && button('Return', () => returnTo(project, number)),
  );
}

/**
 * @param {string} project
 * @param {number} number
 */
async function returnTo(project, number) {
  try {
    const { plan, revision, lines, hasData } = await request('/skein/v1/releases/rollback', { method: 'POST', body: { project, number } });
    if (!plan) return tell(`${project} is on release ${number} already.`);
    const question = [...lines, hasData && 'Its data stays as it is.'];
    if (!(await ask(/** @type {any} */ ({ title: `Return to release ${number}?`, lines: question, yes: 'Return' })))) return;
    await runOperation('/skein/v1/operations/start', { plan, revision }, tellProgress);
    tell(`${project} is on release ${number}.`);
  } catch (error) {
    tell(/** @type {Error} */ (error).message, { failed: true });
  } finally {
    expireFacts();
  }
}
