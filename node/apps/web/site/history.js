// The timeline: who changed what and when, with Undo, the incidents in between, and a card for each partition that has healed.

import { encoded, read } from './api.js';
import { h } from './dom.js';
import { fact, polled } from './facts.js';
import { button, crumbs, empty, filter, foldable, linkButton, mark, notes, rows, soft, top, whenAnswered } from './parts.js';
import { link } from './routes.js';
import { changeList, mayUndo, undo } from './undo.js';
import { count, listed, moment, named, shortened } from './words.js';

const HISTORY_LIFE_MS = 2000;
/** Each request for incidents asks all machines. */
const INCIDENTS_LIFE_MS = 10_000;
/** What an operation changed stays as it is. */
const DETAILS_LIFE_MS = 600_000;
/** How many operations are fetched, the newest, and how many are shown before "Show more". */
const OPERATIONS_LIMIT = 500;
const FIRST_LIMIT = 30;
/** How many lines each part of a merge card has, and how many characters a value. */
const CARD_LINES_LIMIT = 50;
const VALUE_CHARS_LIMIT = 200;

/** Of the cluster, or of one object. */
export function historyPage(kind, namespace, name) {
  const query = new URLSearchParams({ limit: OPERATIONS_LIMIT });
  if (name) query.set('object', `${kind.toLowerCase()}/${name}`);
  if (name && namespace) query.set('namespace', namespace);
  const { field, fits, text } = filter('Filter history');
  const incidents = polled(`/skein/v1/incidents?${query}`, INCIDENTS_LIFE_MS);
  const show = ({ items }) => {
    const matches = item => fits(item.summary, item.user, item.machine, item.tool, ...item.changes.map(named));
    const happened = (incidents.value?.items ?? []).filter(({ summary }) => fits(summary));
    const shown = [...items.filter(matches), ...happened].toSorted((one, other) => one.timeMs - other.timeMs).reverse();
    const change = item => (item.merge ? mergeCard(item, items) : operation(item));
    const row = item => (item.id ? change(item) : incident(item));
    const none = empty('No changes', text ? 'None matches the filter.' : 'What users change appears here.');
    const isTruncated = Math.max(items.length, incidents.value?.items.length ?? 0) >= OPERATIONS_LIMIT;
    const truncation = `Only the last ${OPERATIONS_LIMIT} changes and incidents are listed and filtered. skein history has more.`;
    return [shown.length ? rows('ol.timeline', shown, row, FIRST_LIMIT) : none, isTruncated && h('p.line', {}, truncation)];
  };
  const line = name ? [h('span', {}, `of ${named({ kind, namespace, name })}`)] : [];
  return [
    name && crumbs(['All history', link('history')]),
    top('History', line, field, linkButton('Trash', link('trash'))),
    notes(incidents.error ? [`Incidents are left out: ${incidents.error.message}`] : incidents.value?.warnings),
    whenAnswered(polled(`/skein/v1/history?${query}`, HISTORY_LIFE_MS), 'the history', show),
  ];
}

const timeOf = ({ time, timeMs }) => h('time', { datetime: time, title: time }, moment(timeMs));

/** The row of a crash, a failover, an alert or a lost machine. */
function incident(item) {
  const title = h('span.name', {}, h('b', {}, item.isTrouble && [mark('bad'), ' '], item.summary));
  return h('li', { key: `${item.timeMs} ${item.summary}` }, timeOf(item), h('div', {}, h('div.action', {}, title)));
}

/** An operation's row in a timeline. */
export function operation(item) {
  const { id, summary, user, machine, tool, changes, project } = item;
  const origin = [user && `by ${user}`, tool && `with ${tool}`, machine && `on ${machine}`].filter(Boolean).join(' ');
  // An operation that is still running gains changes, so their number is a part of the key.
  const withFields = () => fact(`history ${id} ${changes.length}`, () => read(encoded`/skein/v1/history?id=${id}`), DETAILS_LIFE_MS);
  const title = h('span.name', {}, h('b', {}, summary), soft(origin));
  const details = () => [
    project && h('p', {}, h('a.outside', { href: link('project', project.namespace) }, `Open ${project.namespace}`)),
    whenAnswered(withFields(), 'it', ({ items }) => changeList(items[0]?.changes ?? changes)),
  ];
  return h(
    'li',
    { key: id },
    timeOf(item),
    // An invitation, a backup or a drill has changed no object.
    h('div', {}, changes.length ? foldable(id, title, details) : h('div.action', {}, title)),
    mayUndo(changes) && button('Undo', () => undo(id)),
  );
}

function mergeCard(item, items) {
  const { fromMs, toMs, sides, conflicts, lostEdits, ranTwice } = item.merge;
  const part = (title, all, line) => {
    const more = all.length - CARD_LINES_LIMIT;
    const lines = all.slice(0, CARD_LINES_LIMIT).map(one => h('li', {}, line(one)));
    return all.length > 0 && [h('h3', {}, title), h('ul', {}, lines, more > 0 && h('li.soft', {}, `and ${more} more`))];
  };
  const side = ({ machines, operations }) => {
    const summaries = items.filter(({ id }) => operations.includes(id)).map(({ summary }) => summary);
    const said = summaries.length > 0 && soft(` (${listed(summaries)})`);
    return [h('b', {}, listed(machines)), `: ${count(operations.length, 'operation')}`, said];
  };
  const value = ({ value, user, machine, stands }) => {
    const text = typeof value === 'string' ? h('code', {}, shortened(value, VALUE_CHARS_LIMIT)) : 'Its removal';
    return h('li', {}, text, ` ${stands ? 'is in effect' : 'was discarded'}, by ${user} on ${machine}`);
  };
  const field = one => one.title ?? [h('code', {}, one.path), ` of ${named(one)}`];
  const conflict = one => [field(one), h('ul.values', {}, one.values.map(value))];
  const isClean = !conflicts.length && !lostEdits.length;
  const card = [
    h('h2', {}, `The cluster was partitioned from ${moment(fromMs)} to ${moment(toMs)}`),
    isClean && h('p.soft', {}, 'Nothing conflicted.'),
    part('Sides', sides, side),
    part('Set on both sides', conflicts, conflict),
    part('Edits that met a deletion', lostEdits, one => `${named(one)}, by ${one.user} on ${one.machine}`),
    part('Ran twice', ranTwice, text => text),
  ];
  return h('li', { key: item.id }, timeOf(item), h('div.merge', {}, card));
}
