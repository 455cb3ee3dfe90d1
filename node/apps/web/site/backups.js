// The page of backups, and making one: what `skein backup` does.

import { backupContents } from './backup-contents.js';
import { polledSchedule, readSchedule, shownJob, unreadableBackups } from './backup-jobs.js';
import { readUse } from './convert.js';
import { h } from './dom.js';
import { backupJob, mayReadNode, mayUseNode, nodeHint, ownNode, passwordNeeded } from './own-node.js';
import { button, crumbs, empty, facts, labelled, notes, rows, section, soft, stateWord, top } from './parts.js';
import { whenAnswered } from './parts.js';
import { restore } from './restore.js';
import { link } from './routes.js';
import { cluster } from './status.js';
import { confirm, field, fillIn, follow, prepare, progress, takeSecret, until } from './task.js';
import { troubles } from './troubles.js';
import { bytes, count, listed, moment } from './words.js';

/**
 * @typedef {import('./backup-jobs.js').Summary} Summary
 * @typedef {import('./backup-jobs.js').Backup} Backup
 * @typedef {import('./backup-jobs.js').Schedule} Schedule
 * @typedef {import('./convert.js').Place} Place
 * @typedef {{ place: string, everyS: number, keep: number | null, hasEnded?: boolean }} Settings
 */

/** How long a claim may take to show that a backup has it. */
const NOTED_TIMEOUT_MS = 10_000;
const HOUR_S = 3600;
const INTERVALS_S = [1, 6, 24, 7 * 24].map(hours => hours * HOUR_S);
const DEFAULTS = { place: '', everyS: 6 * HOUR_S, keep: 28 };
const BUCKET_FIELDS = [
  ['AWS_ACCESS_KEY_ID', 'Access key id'],
  ['AWS_SECRET_ACCESS_KEY', 'Secret access key'],
  ['AWS_ENDPOINT_URL', 'Endpoint, unless it is Amazon’s'],
  ['AWS_REGION', 'Region, unless it is us-east-1'],
];

/** @param {number} seconds */
function interval(seconds) {
  if (seconds % (24 * HOUR_S) === 0) return count(seconds / (24 * HOUR_S), 'day');
  return seconds % HOUR_S === 0 ? count(seconds / HOUR_S, 'hour') : count(Math.round(seconds / 60), 'minute');
}

/** @param {Summary} summary */
const contents = summary =>
  `${count(summary.objects, 'object')}, ${count(summary.volumes, 'volume')} of ${bytes(summary.volume_bytes)}; ` +
  `${bytes(summary.sent_bytes)} were new`;

export function backupsPage() {
  const { backup } = /** @type {{ backup: string }} */ (/** @type {unknown} */ (cluster.status));
  const response = mayReadNode() && polledSchedule();
  /** @type {Schedule | null | undefined} */
  const schedule = response && response.value?.schedule;
  const none = empty('No backups are scheduled', 'A backup holds all objects, keys and volumes, encrypted, in a folder or an S3 bucket.');
  return [
    crumbs(['Volumes', link('volumes')]),
    top('Backups', backup ? [h('span', {}, backup)] : [], response && (response.value || response.error) && controls(schedule)),
    troubles((/** @type {{ id: string }} */ { id }) => id === 'backups'),
    response && whenAnswered(response, 'the backups', () => (schedule ? [settings(schedule), backupList(schedule)] : none)),
    passwordNeeded('the backups'),
    nodeHint('To set up, list and make backups') || (!mayUseNode() && !cluster.silence && empty('No access', 'Only administrators see backups.')),
  ];
}

/** @param {Schedule | null | undefined} schedule */
function controls(schedule) {
  if (schedule && !schedule.hasEnded) return [backUpButton(), button('Change', () => setUp(schedule)), button('End the schedule', stop)];
  const setUpButton = button('Set up backups', () => setUp(schedule ?? DEFAULTS), 'button.main');
  return [setUpButton, schedule && button('Forget this place', () => forget(schedule.place))];
}

/** @param {Schedule} schedule */
function settings({ place, hasEnded, everyS, keep, volumes }) {
  const where = ['Place', h('code', {}, place)];
  if (hasEnded) return facts([where, ['Schedule', 'It has ended, so no further backups are made.']]);
  return facts([
    where,
    ['Every', interval(everyS)],
    ['Keeps', keep ? `the last ${keep}` : 'all'],
    ['Volumes', volumes ? listed(volumes) || 'none' : 'all'],
  ]);
}

/** @param {Schedule} schedule */
function backupList(schedule) {
  const { backups, isTruncated, failure } = schedule;
  if (failure) return section('What is kept', unreadableBackups(schedule));
  const row = (/** @type {Backup} */ backup) => {
    const { name, summary, gaps } = backup;
    const lines = [
      summary ? contents(summary) : stateWord({ state: 'bad', word: 'damaged' }),
      notes(gaps.map(gap => `It lacks ${gap}.`), 'bad'),
      summary && backupContents(schedule, backup),
    ];
    const title = h('div.name', {}, h('h3', {}, summary ? moment(summary.time_ms) : name), summary && soft(name));
    return h('li', { key: name }, title, h('div.lines', {}, lines));
  };
  const older = isTruncated && h('p.soft.hint', {}, `These are the newest ${backups.length}. skein backup list shows all.`);
  return section('What is kept', rows('ul.entries.backups', backups, row), older);
}

/** @param {Settings} present */
function setUpForm(present) {
  const place = field(`A folder on ${ownNode()}, or s3://BUCKET/PREFIX`, {
    ...{ required: true, pattern: '(/|s3://).+', title: 'It begins with / or s3://' },
    ...{ value: present.place, placeholder: '/mnt/usb/skein' },
  });
  const variables = BUCKET_FIELDS.map(([name, label]) => {
    return { name, ...field(label, { type: name === 'AWS_SECRET_ACCESS_KEY' ? 'password' : 'text' }) };
  });
  const bucket = /** @type {HTMLElement} */ (h('div.bucket', {}, variables.map(({ row }) => row)));
  place.input.oninput = () => {
    bucket.hidden = !place.input.value.startsWith('s3://');
    for (const { input } of variables.slice(0, 2)) input.required = !bucket.hidden;
  };
  place.input.dispatchEvent(new Event('input'));
  const passphrase = field('Passphrase', { type: 'password', required: true });
  const again = field('Passphrase again', { type: 'password', required: true });
  passphrase.input.oninput = again.input.oninput = () =>
    again.input.setCustomValidity(again.input.value === passphrase.input.value ? '' : 'The two passphrases differ.');
  const option = (/** @type {number} */ value) => h('option', { value, selected: value === present.everyS }, interval(value));
  const every = /** @type {HTMLSelectElement} */ (h('select', {}, [...new Set([...INTERVALS_S, present.everyS])].map(option)));
  const keep = field('How many to keep', { type: 'number', min: 1, max: 65535, required: true, value: present.keep ?? DEFAULTS.keep });
  const content = h('div.wide', {}, place.row, bucket, h('div.fields', {}, passphrase.row, again.row, labelled('Every', every), keep.row));
  const read = () => ({
    ...{ place: place.input.value.trim(), everyS: Number(every.value), keep: keep.input.valueAsNumber },
    passphrase: passphrase.input.value,
    variables: Object.fromEntries(variables.map(({ name, input }) => [name, input.value.trim()])),
  });
  return { content, read, secrets: [passphrase, again, ...variables] };
}

/** @param {Settings} present */
async function setUp(present) {
  const title = 'Set up backups';
  const { content, read, secrets } = setUpForm(present);
  const lines = ['Without the passphrase nothing can be restored, and it cannot be changed. A place that has backups needs theirs.'];
  const setup = await fillIn({ title, lines, content, yes: 'Review' }, async () => {
    const typed = read();
    await backupJob({ checkSetUp: typed });
    return typed;
  });
  secrets.forEach(takeSecret);
  if (!setup) return;
  const plan = [
    `All objects, keys and volumes are backed up to ${setup.place} now, and then every ${interval(setup.everyS)}.`,
    `The last ${setup.keep} are kept. Older ones at that place are deleted.`,
    setup.place.startsWith('/') && `That folder should be on another disk than the data of ${ownNode()}.`,
    present.place !== '' && !present.hasEnded && 'This takes the place of the present schedule.',
  ];
  if (!(await confirm({ title: `${title}?`, lines: plan, yes: 'Back up and schedule' }))) return;
  await follow(title, async show => {
    const { result, lines: details } = await shownJob({ setUp: setup }, show);
    return { text: `The first backup is made: ${contents(result)}. It is repeated every ${interval(setup.everyS)}.`, details };
  });
}

async function stop() {
  const lines = ['No further backups are made. Those that exist stay, and you can still restore them here.'];
  if (!(await confirm({ title: 'End the schedule?', lines, yes: 'End it', harmful: true }))) return;
  await follow('End the schedule', async () => {
    const { result: hadOne } = await shownJob('stop');
    return { text: hadOne ? 'The schedule has ended. Its backups stay.' : 'There was no schedule.' };
  });
}

/** @param {string} place */
async function forget(place) {
  const lines = [
    `The backups in ${place} stay there. The cluster deletes its record of that place, with a bucket's credentials.`,
    'After that, only skein restore --from restores them.',
  ];
  if (!(await confirm({ title: 'Forget this place?', lines, yes: 'Forget it', harmful: true }))) return;
  await follow('Forget this place', async () => {
    const { result: hadOne } = await shownJob('forget');
    return { text: hadOne ? `The cluster has no record of ${place} any more.` : 'The cluster had no such record.' };
  });
}

/**
 * Resolves to the schedule if its backups can be reached. Otherwise the user has been told why not.
 * @param {string} title
 * @param {{ mayHaveEnded: boolean }} options
 */
async function usableSchedule(title, { mayHaveEnded }) {
  const found = await prepare(title, readSchedule);
  if (!found) return undefined;
  const { schedule } = found;
  if (!schedule || (schedule.hasEnded && !mayHaveEnded)) {
    if (await confirm({ title, lines: ['No backups are scheduled.'], yes: 'Set up backups' })) await setUp(schedule ?? DEFAULTS);
    return undefined;
  }
  if (!schedule.failure) return schedule;
  await confirm({ title, lines: [], content: unreadableBackups(schedule) });
  return undefined;
}

/** @param {Place} [volume] The one that the user wants to have in it. */
export const backUpButton = volume => mayUseNode() && button('Back up now', () => backUp(volume));

/** @param {Place} [volume] */
async function backUp(volume) {
  const title = 'Back up now';
  const schedule = await usableSchedule(title, { mayHaveEnded: false });
  if (!schedule) return;
  const { place, keep, volumes, backups } = schedule;
  const lines = [
    `This makes one more backup as scheduled, to ${place}: all objects, and ${volumes ? listed(volumes) || 'no volume' : 'all volumes'}.`,
    'Containers that write to a local volume may be paused for up to 10 s.',
    keep !== null && backups.length >= keep && `Only the last ${keep} are kept, so the oldest is deleted.`,
  ];
  if (!(await confirm({ title: `${title}?`, lines, yes: 'Back up' }))) return;
  await follow(title, async show => {
    const { result: made, lines: details } = await shownJob('backUp', show);
    if (volume) {
      const waiting = progress(show, NOTED_TIMEOUT_MS);
      const isSaved = async () => ((await readUse(volume)).items[0]?.backedUpMs ?? 0) >= made.time_ms;
      await until(async () => (await isSaved()) || waiting(`The backup is made, and ${volume.name} is not known to be in it.`));
    }
    return { text: `The backup ${made.name} is made: ${contents(made)}.`, details };
  });
}

/** @param {Place} volume */
export const restoreButton = volume => mayUseNode() && button('Restore', () => restoreVolume(volume));

/** @param {Place} volume */
async function restoreVolume(volume) {
  const schedule = await usableSchedule(`Restore ${volume.name}`, { mayHaveEnded: true });
  if (schedule) await restore(schedule, volume);
}
