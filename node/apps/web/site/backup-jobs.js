// Sends the requests about backups that the pages of backups and of volumes share.

import { h } from './dom.js';
import { fact } from './facts.js';
import { backupJob } from './own-node.js';
import { notes } from './parts.js';
import { link } from './routes.js';
import { cluster } from './status.js';

/**
 * @typedef {{ name: string, time_ms: number, objects: number, volumes: number, volume_bytes: number,
 *   sent_bytes: number }} Summary
 * @typedef {{ name: string, summary: Summary | null, gaps: string[], namespaces?: string[] }} Backup
 * @typedef {{ place: string, machine?: string | null, hasEnded?: boolean, everyS: number, keep: number | null, volumes: string[] | null,
 *   backups: Backup[], isTruncated?: boolean, failure: string | null }} Schedule
 */

/** Each response reads the repository. */
const SCHEDULE_LIFE_MS = 60_000;
/** How many of a job's last lines are shown. */
const LINES_LIMIT = 500;

/** Raised by each job that may change something, so that no list from before its end is shown. */
let version = 0;

/** @type {() => Promise<{ schedule: Schedule | null }>} The schedule may have ended. */
export const readSchedule = async () => ({ schedule: await backupJob('show') });

export const polledSchedule = () => fact(`backups ${version}`, readSchedule, SCHEDULE_LIFE_MS);

/** @param {string[]} lines */
function lastLines(lines) {
  const hidden = lines.length - LINES_LIMIT;
  const shown = [...(hidden > 0 ? [`The first ${hidden} lines are left out.`] : []), ...lines.slice(-LINES_LIMIT)];
  return lines.length > 0 && h('ul.report', { tabindex: 0, 'aria-label': 'Details' }, shown.map(line => h('li', {}, line)));
}

/**
 * Runs a job and shows its lines as they come. Resolves to its result and to those lines.
 * @param {unknown} body
 * @param {import('./task.js').Show} [show]
 */
export async function shownJob(body, show, isReadOnly = false) {
  /** @type {string[]} */
  const lines = [];
  const online = (/** @type {string} */ line) => {
    lines.push(line);
    show?.(h('p', {}, 'Working… It continues if you close this.'), lastLines(lines));
  };
  const result = await backupJob(body, online).finally(() => (version += isReadOnly ? 0 : 1));
  return { result, lines: lastLines(lines) };
}

/**
 * Says why the backups cannot be read here, with a link to the machine that can read them.
 * @param {Schedule} schedule
 */
export function unreadableBackups({ failure, machine }) {
  const { machines } = /** @type {{ machines: { name: string, api: string }[] }} */ (/** @type {unknown} */ (cluster.status));
  const address = machines.find(({ name }) => name === machine)?.api;
  const href = `https://${address}/ui/${link('backups')}`;
  const open = address && h('a.button', { href, target: '_blank', rel: 'noreferrer' }, `Open the dashboard of ${machine}`);
  return [notes([failure]), open && h('div.buttons.next', {}, open)];
}
