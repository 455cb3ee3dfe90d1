// The page of notifications: what `skein notify` does.

import { tell } from './dialogs.js';
import { h } from './dom.js';
import { expireFacts, fact } from './facts.js';
import { askNode, mayReadNode, mayUseNode, nodeHint, passwordNeeded } from './own-node.js';
import { button, crumbs, empty, labelled, rows, soft, stateWord, top, whenAnswered } from './parts.js';
import { link } from './routes.js';
import { cluster } from './status.js';
import { confirm, field, fillIn, follow, takeSecret } from './task.js';

/** @typedef {{ id: string, host: string, hint?: string, format: string, failure: string | null }} Target */

const TARGETS_LIFE_MS = 3000;
const FORMATS = [['', 'By its host'], ['ntfy', 'ntfy'], ['json', 'JSON, for Slack, Discord and Home Assistant']];

/** @type {(body: unknown) => Promise<Target[]>} */
const notify = body => askNode('/skein/v1/notify', body);

export function notificationsPage() {
  const none = empty('Nobody is notified', 'A target is a topic of ntfy, or a webhook of Slack, Discord or Home Assistant.');
  const show = (/** @type {Target[]} */ targets) => (targets.length ? rows('ul.entries.targets', targets, row) : none);
  const line = h('span', {}, 'A message is sent when a problem has lasted a minute, and another when it is over.');
  return [
    crumbs(['Home', link()]),
    top('Notifications', [line], mayUseNode() && button('Add a target', add, 'button.main')),
    mayReadNode() && whenAnswered(fact('targets', () => notify('list'), TARGETS_LIFE_MS), 'the targets', show),
    passwordNeeded('the targets'),
    nodeHint('To set up notifications') ||
      (!mayUseNode() && !cluster.silence && empty('No access', 'Only administrators see notifications.')),
  ];
}

/** @param {Target} target */
const nameOf = ({ host, hint = '' }) => host + hint;

/** @param {Target} target */
function row(target) {
  const { id, format, failure } = target;
  return h(
    'li',
    { key: id },
    h('div.name', {}, h('h2', {}, nameOf(target)), soft(`${id}, as ${format}`)),
    h(
      'div.lines',
      {},
      failure && h('p', {}, stateWord({ state: 'bad', word: failure })),
      h('div.buttons', {}, button('Send a test', () => test(target)), button('Remove', () => remove(target))),
    ),
  );
}

async function add() {
  const title = 'Add a target';
  const url = field('Its URL', { type: 'url', required: true, placeholder: 'https://ntfy.sh/A-LONG-RANDOM-TOPIC' });
  const format = /** @type {HTMLSelectElement} */ (h('select', {}, FORMATS.map(([value, text]) => h('option', { value }, text))));
  const isTested = /** @type {HTMLInputElement} */ (h('input', { type: 'checkbox', checked: true }));
  const lines = ['The URL is kept in a Secret. Only its host and its last characters are shown.'];
  const content = [url.row, labelled('Format', format), h('label.check', {}, isTested, 'Add it only if it takes a test message')];
  const outcome = await fillIn({ title, lines, content, yes: 'Add' }, async () => {
    const test = isTested.checked;
    const [target] = await notify({ add: { url: url.input.value, format: format.value || null, test } });
    expireFacts();
    if (!test) return `${nameOf(target)} is added, untested.`;
    return `${nameOf(target)} has taken the test message, and is added. See that the message has reached you.`;
  });
  takeSecret(url);
  if (outcome) tell(outcome, { stays: true });
}

/** @param {Target} target */
const test = target =>
  follow('Send a test', async () => {
    const [{ failure }] = await notify({ test: target.id });
    if (failure) throw new Error(`The test message to ${nameOf(target)} failed: ${failure}`);
    return { text: `${nameOf(target)} has taken the test message.` };
  });

/** @param {Target} target */
async function remove(target) {
  const name = nameOf(target);
  if (!(await confirm({ title: `Remove ${name}?`, lines: ['It gets no further messages.'], yes: 'Remove', harmful: true }))) return;
  await follow('Remove a target', async () => {
    await notify({ remove: target.id });
    return { text: `${name} is removed.` };
  });
}
