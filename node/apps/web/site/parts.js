// The small parts that pages share: marks, sections, filters and bounded lists.

import { namespaceChooser } from './access.js';
import { h } from './dom.js';
import { draw, hold } from './drawing.js';
import { cluster } from './status.js';
import { byState, shortened } from './words.js';

/** How many rows a list shows at first, and how many each press of its button adds. */
const ROWS_LIMIT = 100;
/** How many pods get a mark each; the others are counted. */
const DOTS_LIMIT = 12;
/** How many annotations are shown, and how many characters of each. */
const ANNOTATIONS_LIMIT = 50;
const ANNOTATION_CHARS_LIMIT = 500;
const KEPT_BY_TOOLS = /last-applied-configuration$|kubernetes\.io\/revision$/;

export const button = (text, onpress, name = 'button') => h(name, { type: 'button', onpress, key: text }, text);
export const linkButton = (text, href) => h('a.button', { href, key: text }, text);
export const labelled = (text, field, key = text) => h('label.field', { key }, h('span', {}, text), field);
export const soft = (...text) => h('span.soft', {}, text);
export const command = text => h('pre.command', {}, text);
export const loading = () => h('p.loading', {}, 'Loading…');

/** Each state has a shape of its own, so that colour is never the only sign. */
export const mark = state => h(`i.mark.${state}`, { 'aria-hidden': 'true' });
export const stateWord = ({ state, word }) => h(`span.state.${state}`, {}, mark(state), h('span', {}, word));

/** One mark for each pod, the worst first. */
export function dots(pods) {
  const marks = pods.toSorted(byState).slice(0, DOTS_LIMIT).map(pod => mark(pod.state));
  const more = pods.length - DOTS_LIMIT;
  return h('span.dots', { 'aria-hidden': 'true' }, marks, more > 0 && h('b', {}, `+${more}`));
}

/** A labelled bar; without a `share`, only the label and the text. */
export function gauge(label, text, share) {
  const bar = share !== undefined && h('i', { vars: { share: Math.min(1, share).toFixed(2) }, 'aria-hidden': 'true' });
  return h(share > 0.9 ? 'div.gauge.full' : 'div.gauge', {}, h('span', {}, label), h('b', {}, text), bar);
}

export const section = (title, ...inside) => h('section', { key: title }, h('h2', {}, title), inside);
export const empty = (title, text) => h('div.empty', {}, h('p.title', {}, title), h('p', {}, text));

/** The top of a page: its title, a line of facts below it, and controls beside it. */
export function top(title, facts, ...controls) {
  const line = facts.length > 0 && h('p.line', {}, facts);
  return h('header.top', {}, h('div', {}, h('h1', {}, title), line), h('div.buttons', {}, namespaceChooser(), controls));
}

/** Links to the pages above this one, each `[text, href]`. */
export function crumbs(...steps) {
  const links = steps.filter(Boolean).map(([text, href]) => h('a', { href }, text));
  return h('nav.crumbs', { 'aria-label': 'Breadcrumbs' }, links);
}

export function missing(name = 'This page') {
  const why = `It was deleted or replaced, has not reached ${cluster.status.machine} yet, or you may not see it.`;
  return [top(`${name} is not here`, []), h('p.line', {}, why)];
}

/** Pairs of term and value; those without a value are left out. */
export function facts(pairs) {
  const rows = pairs.filter(([, value]) => value).map(([term, value]) => [h('dt', {}, term), h('dd', {}, value)]);
  return h('dl.facts', {}, rows);
}

export function annotations(object) {
  const all = Object.entries(object?.metadata.annotations ?? {}).filter(([key]) => !KEPT_BY_TOOLS.test(key));
  const shown = all.slice(0, ANNOTATIONS_LIMIT).map(([key, text]) => [key, shortened(text, ANNOTATION_CHARS_LIMIT)]);
  const more = all.length > shown.length && h('p.line', {}, `The YAML has ${all.length - shown.length} more.`);
  return shown.length > 0 && section('Annotations', facts(shown), more);
}

/** State that lasts while the current page shows it. */
export const pageState = (name, initial) => hold(`state ${location.hash} ${name}`, () => initial);

/** A field that narrows a page's lists: its `field`, its `text`, and whether any of some texts `fits`. */
export function filter(label, initial = '') {
  const state = pageState(label, { text: initial });
  const oninput = event => {
    state.text = event.target.value;
    draw();
  };
  const text = state.text.trim().toLowerCase();
  return {
    text,
    field: h('input.filter', { type: 'search', placeholder: label, 'aria-label': label, value: initial, oninput }),
    fits: (...texts) => texts.some(one => one?.toLowerCase().includes(text)),
  };
}

/** A list of the first `limit` items, each drawn by `row`, with a button for more. `name` is as for `h`. */
export function rows(name, items, row, limit = ROWS_LIMIT) {
  const state = pageState(name, { shown: limit });
  const more = Math.min(items.length - state.shown, ROWS_LIMIT);
  const showMore = () => {
    state.shown += ROWS_LIMIT;
    draw();
  };
  const last = more > 0 && h('li.more', {}, button(`Show ${more} more`, showMore, 'button.plain'));
  return h(name, {}, items.slice(0, state.shown).map(item => row(item)), last);
}

/** What `show(value)` draws once a polled answer is there, or why it is not. */
export function whenAnswered({ value, error }, what, show) {
  const staleness = error && !cluster.silence ? [`This may be out of date: ${error.message}`] : [];
  if (value) return [notes([...staleness, ...(value.warnings ?? [])]), show(value)];
  return error ? empty(`Cannot show ${what}`, error.message) : loading();
}

/** A title that opens and closes what `inside()` draws. */
export function foldable(name, title, inside, isOpen = false) {
  const state = pageState(`fold ${name}`, { isOpen });
  const onpress = () => {
    state.isOpen = !state.isOpen;
    draw();
  };
  const attributes = { type: 'button', 'aria-expanded': `${state.isOpen}`, onpress };
  return [h('button.fold', attributes, title), state.isOpen && inside()];
}

/** The same in a dialog, which is not redrawn. */
export const disclosure = (title, ...inside) => h('details', {}, h('summary', {}, title), inside);

/** Sentences that need attention, in the `state` of a mark. */
export function notes(texts, state = 'busy') {
  const note = text => h('li', {}, stateWord({ state, word: text }));
  return texts?.length > 0 && h('ul.notes', {}, texts.map(note));
}

/** What `show()` draws once a watched list is there, or why it is not. */
export function whenLoaded(list, what, show) {
  if (list.forbidden) return empty(`You may not list ${what}`, 'Ask an administrator for a role that allows it.');
  if (!list.loaded) return list.error ? empty(`Cannot list ${what}`, list.error.message) : loading();
  return [
    notes(list.error && !cluster.silence ? [`This may be out of date: ${list.error.message}`] : []),
    show(),
    list.cut && h('p.line', {}, `There are too many ${what} for the dashboard. Use kubectl to see all.`),
    list.hasMoreNamespaces && h('p.line', {}, 'Some of your namespaces are left out. Choose one to see it.'),
  ];
}
