// The page of notifications: what `skein notify` does.

import { h } from './dom.js';
import { fact } from './facts.js';
import { askNode, mayReadNode, mayUseNode, nodeHint, passwordNeeded } from './own-node.js';
import { button, crumbs, empty, labelled, rows, soft, stateWord, top, whenAnswered } from './parts.js';
import { link } from './routes.js';
import { cluster } from './status.js';
import { confirm, field, follow, takeSecret } from './task.js';

/** @typedef {{ id: string, host: string, format: string, failure: string | null }} Target */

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
function row(target) {
  const { id, host, format, failure } = target;
  return h(
    'li',
    { key: id },
    h('div.name', {}, h('h2', {}, host), soft(`${id}, as ${format}`)),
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
  const lines = ['It gets a test message, and is added if it takes that. The URL is kept in a Secret, and only its host is shown.'];
  const isWanted = await confirm({ title, lines, content: [url.row, labelled('Format', format)], yes: 'Test and add' });
  const request = { url: takeSecret(url), format: format.value || null, test: true };
  if (!isWanted) return;
  await follow(title, async () => {
    const [{ host }] = await notify({ add: request });
    return { text: `${host} has taken the test message, and is added. See that the message has reached you.` };
  });
}

/** @param {Target} target */
const test = ({ id, host }) =>
  follow('Send a test', async () => {
    const [{ failure }] = await notify({ test: id });
    if (failure) throw new Error(`The test message to ${host} failed: ${failure}`);
    return { text: `${host} has taken the test message.` };
  });

/** @param {Target} target */
async function remove({ id, host }) {
  if (!(await confirm({ title: `Remove ${host}?`, lines: ['It gets no further messages.'], yes: 'Remove', harmful: true }))) return;
  await follow('Remove a target', async () => {
    await notify({ remove: id });
    return { text: `${host} is removed.` };
  });
}
