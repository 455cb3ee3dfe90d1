// Gives a volume the data that it has in a backup.

import { shownJob, usableSchedule } from './backups.js';
import { readClaim } from './convert.js';
import { h } from './dom.js';
import { mayUseNode } from './own-node.js';
import { button, labelled } from './parts.js';
import { confirm, field, follow, prepare, progress, takeSecret, until } from './task.js';
import { listed, moment } from './words.js';

/** @typedef {import('./convert.js').Place} Place */

/** How long a claim whose data has arrived may take to be bound. */
const BOUND_TIMEOUT_MS = 120_000;

/** @param {Place} volume */
export const restoreButton = volume => mayUseNode() && button('Restore', () => restore(volume));

/**
 * Resolves to the chosen backup and the passphrase, or to undefined.
 * @param {string} title
 * @param {import('./backups.js').Schedule} schedule
 */
async function choose(title, { place, backups }) {
  const options = backups.flatMap(({ name, summary }) => (summary ? h('option', { value: name }, `${moment(summary.time_ms)} (${name})`) : []));
  if (!options.length) return void (await confirm({ title, lines: [`There is no intact backup in ${place}.`] }));
  const backup = /** @type {HTMLSelectElement} */ (h('select', {}, options));
  const secret = field('Passphrase', { type: 'password', required: true });
  const content = [labelled('Backup', backup), secret.row];
  const isWanted = await confirm({ title, lines: [`From ${place}. Nothing changes before you have seen the plan.`], content, yes: 'Review' });
  const passphrase = takeSecret(secret);
  return isWanted ? { backup: backup.value, passphrase } : undefined;
}

/** @param {Place} volume */
async function restore(volume) {
  const title = `Restore ${volume.name}`;
  const schedule = await usableSchedule(title);
  const chosen = schedule && (await choose(title, schedule));
  if (!chosen) return;
  const job = (/** @type {boolean} */ dryRun) => ({ restore: { ...volume, ...chosen, dryRun } });
  const plan = await prepare(title, () => shownJob(job(true)));
  if (!plan) return;
  /** @type {{ fate: string | null, restarts: string[] }} */
  const { fate, restarts } = plan.result;
  const lines = [
    'It gets the data, the class and the size that it had then, without what was written since.',
    fate && `The present volume ${fate}.`,
    restarts.length > 0 && `This restarts ${listed(restarts)}.`,
  ];
  const content = h('div.wide', {}, plan.lines);
  if (!(await confirm({ title: `${title}?`, lines, content, yes: 'Restore', harmful: true }))) return;
  await follow(title, async show => {
    const { lines: details } = await shownJob(job(false), show);
    const waiting = progress(show, BOUND_TIMEOUT_MS);
    await until(async () => (await readClaim(volume)).status?.phase === 'Bound' || waiting('Its data has arrived, and it is not ready yet.'));
    return { text: `${volume.name} is restored.${fate ? ' Undo in the history takes that back.' : ''}`, details };
  });
}
