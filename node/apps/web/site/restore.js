// Restores a project, a namespace or one volume from a backup, as `skein restore` does.

import { shownJob } from './backup-jobs.js';
import { h } from './dom.js';
import { labelled, notes } from './parts.js';
import { link } from './routes.js';
import { confirm, field, fillIn, follow, takeSecret } from './task.js';
import { listed, moment } from './words.js';

/**
 * @typedef {{ namespace: string, name?: string, isProject?: boolean }} Selection Without a volume's `name`, it is the whole namespace.
 * @typedef {Selection & { backup: string, passphrase: string, keepData?: boolean, renameTo?: string,
 *   withProject?: boolean }} RestoreRequest
 * @typedef {{ changes: number, filled: string[], fates: [string, string][], restarts: string[], warnings: string[] }} RestoreSummary
 */

/** @type {(selection: Selection) => string[][]} The value and the text of each way to restore it. */
const modesOf = ({ name, isProject }) => [
  ['replace', 'As it was, with its data'],
  ...(name ? [] : [['keep', 'Keep the present data']]),
  ...(isProject ? [['copy', 'Under another name']] : []),
  ['rename', name ? 'Under another name' : 'Only its volumes, under another name'],
];

/** @type {(request: RestoreRequest, dryRun: boolean, show?: import('./task.js').Show) => Promise<{ result: RestoreSummary, lines: unknown }>} */
const send = (request, dryRun, show) => shownJob({ restore: { ...request, dryRun } }, show, dryRun);

/**
 * @param {Selection} selection
 * @param {unknown[]} backupOptions
 */
function restoreForm(selection, backupOptions) {
  const { namespace, name } = selection;
  const backup = /** @type {HTMLSelectElement} */ (h('select', {}, backupOptions));
  const modes = modesOf(selection);
  const mode = /** @type {HTMLSelectElement} */ (h('select', {}, modes.map(([value, text]) => h('option', { value }, text))));
  const rules = { pattern: '[a-z0-9]([a-z0-9\\-]{0,61}[a-z0-9])?', title: 'Lower-case letters, digits and -', required: true };
  const newName = field('New name', { value: `${name ?? namespace}-restored`, ...rules });
  const renaming = /** @type {HTMLElement} */ (h('div', {}, newName.row));
  mode.onchange = () => {
    renaming.hidden = newName.input.disabled = !['copy', 'rename'].includes(mode.value);
  };
  mode.dispatchEvent(new Event('change'));
  const passphrase = field('Passphrase', { type: 'password', required: true });
  /** @returns {RestoreRequest} */
  const read = () => ({
    ...{ namespace, name, backup: backup.value, passphrase: passphrase.input.value },
    ...(mode.value === 'keep' && { keepData: true }),
    ...(mode.value === 'copy' && { renameTo: newName.input.value, withProject: true }),
    ...(mode.value === 'rename' && { renameTo: name ? `${namespace}/${newName.input.value}` : newName.input.value }),
  });
  return { content: [labelled('Backup', backup), labelled('How', mode), renaming, passphrase.row], read, passphrase };
}

/**
 * @param {import('./backup-jobs.js').Schedule} schedule
 * @param {Selection} selection
 * @param {string} [chosenBackup] By default the newest.
 */
export async function restore({ place, backups }, selection, chosenBackup) {
  const title = `Restore ${selection.name ?? selection.namespace}`;
  const options = backups.flatMap(({ name, summary }) =>
    summary ? h('option', { value: name, selected: name === chosenBackup }, `${moment(summary.time_ms)} (${name})`) : [],
  );
  if (!options.length) return void (await confirm({ title, lines: [`There is no intact backup in ${place}.`] }));
  const { content, read, passphrase } = restoreForm(selection, options);
  const lines = [`From ${place}. Nothing changes before you have seen the plan.`];
  const planned = await fillIn({ title, lines, content, yes: 'Review' }, async () => {
    const request = read();
    return { request, ...(await send(request, true)) };
  });
  takeSecret(passphrase);
  if (!planned) return;
  const { request, result: plan } = planned;
  if (plan.changes === 0) {
    return void (await confirm({ title, lines: ['This would change nothing.'], content: h('div.wide', {}, planned.lines) }));
  }
  const details = h('div.wide', {}, notes(plan.warnings), planned.lines);
  if (!(await confirm({ title: `${title}?`, lines: describe(request, plan), content: details, yes: 'Restore', harmful: true }))) return;
  await follow(title, async show => outcome(request, await send(request, false, show)));
}

/**
 * @param {RestoreRequest} request
 * @param {RestoreSummary} plan
 */
function describe({ namespace, name, renameTo, withProject }, { filled, fates, restarts }) {
  if (withProject) {
    return [
      `The new project ${renameTo} gets the Compose file and the variables from the backup. ${namespace} stays as it is.`,
      filled.length > 0 && `${listed(filled)} will have the data from the backup.`,
      'It stays down until you start it. It then has the passwords of the original, and does what that does, such as sending mail.',
    ];
  }
  if (renameTo) {
    const next = !name && `No services are restored. Deploy a Compose file as ${renameTo} to use the data.`;
    return [`${listed(filled)} will have the data from the backup. ${name ?? namespace} stays as it is.`, next];
  }
  return [
    !name && `${namespace} gets the services and settings that it had then.`,
    filled.length > 0 && `${listed(filled)} will have the data, the class and the size from then, without what was written since.`,
    ...fates.map(([claim, fate]) => `The present volume of ${claim} ${fate}.`),
    restarts.length > 0 && `This restarts ${listed(restarts)}.`,
  ];
}

/**
 * @param {RestoreRequest} request
 * @param {{ result: RestoreSummary, lines: unknown }} response
 */
function outcome({ namespace, name, renameTo, withProject }, { result, lines }) {
  if (result.changes === 0) return { text: 'Nothing was changed.', isWarning: true, details: lines };
  if (withProject) {
    const text = `${namespace} is restored as ${renameTo}, and is not started.`;
    return { text, details: [notes(result.warnings), pointer(`the project ${renameTo}`, link('project', renameTo)), lines] };
  }
  const restored = renameTo ? `The data is restored as ${listed(result.filled)}.` : `${name ?? namespace} is restored.`;
  const [text, page] = name || renameTo ? ['Volumes', 'volumes'] : ['Workloads', 'workloads'];
  return {
    text: `${restored}${result.fates.length ? ' Undo in the history takes that back.' : ''}`,
    details: [pointer(text, link(page)), lines],
  };
}

/**
 * A sentence with a link that closes the dialog.
 * @param {string} text
 * @param {string} href
 */
function pointer(text, href) {
  const onpress = () => {
    /** @type {HTMLDialogElement} */ (document.getElementById('ask')).close();
    location.hash = href;
  };
  return h('p', {}, 'See ', h('a.outside', { href, onpress }, text), '.');
}
