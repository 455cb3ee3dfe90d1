// The section with an object's logs: searching them, choosing a time range, and saving them.

import { tell, tellProgress } from './dialogs.js';
import { embed, h } from './dom.js';
import { draw, hold } from './drawing.js';
import { allowed } from './facts.js';
import { byTime, matches, readLog } from './log-reader.js';
import { logSources } from './log-sources.js';
import { LogView } from './log-view.js';
import { button, labelled, notes, pageState } from './parts.js';
import { PODS, sub } from './resources.js';
import { messageOf } from './task.js';
import { count } from './words.js';

/**
 * @typedef {import('./log-sources.js').LogSource} LogSource
 * @typedef {import('./log-sources.js').TimeRange} TimeRange
 * @typedef {{ search: string, since: string, until: string }} LogFilter The times are local, as their fields have them.
 * @typedef {{ typed: LogFilter, applied: LogFilter, showsRange: boolean, timer: number }} LogState
 */

/** How many present containers are followed, and how many earlier ones are shown. The section says so if there are more. */
const FOLLOWED_LIMIT = 8;
const EARLIER_LIMIT = 24;
/** A new filter reads the logs again, so it waits for this pause in the typing. */
const TYPING_MS = 300;
/** How long the logs may take to arrive for saving, and how long the browser has to take the file. */
const SAVE_LIMIT_MS = 120_000;
/** The lines to save are sorted in memory. More characters than this fail. */
const SAVE_CHARS_LIMIT = 100_000_000;
const NO_FILTER = { search: '', since: '', until: '' };

/**
 * @param {import('./log-sources.js').LogOwner} owner
 * @param {import('./log-sources.js').LogPod[]} pods
 * @param {import('./log-sources.js').LogService[]} [services] Only of a Compose project.
 */
export function logs(owner, pods, services) {
  if (!allowed('get', sub(PODS, 'log'), owner.namespace)) return false;
  /** @type {LogState} */
  const state = pageState('logs', { typed: { ...NO_FILTER }, applied: NO_FILTER, showsRange: false, timer: 0 });
  const search = state.applied.search.trim().toLowerCase();
  const range = rangeOf(state.applied);
  const { current, earlier, warnings, isLoading } = logSources(owner, pods, services, range);
  const [followed, shownEarlier] = [current.slice(0, FOLLOWED_LIMIT), earlier.slice(0, EARLIER_LIMIT)];
  // A container that has ended returns as an earlier one, and the view must not have its lines twice.
  const key = JSON.stringify([owner.path, search, range, shownEarlier.map(source => source.key)]);
  /** @type {LogView} */
  const view = hold(`logs ${key}`, (/** @type {AbortSignal} */ signal) => new LogView(owner.name, search, range, signal));
  view.follow([...followed, ...shownEarlier], isLoading);
  const all = [...current, ...earlier];
  const shown = followed.length + shownEarlier.length;
  const omissions = [...(shown < all.length ? [`These are ${shown} of ${all.length} containers.`] : []), ...view.omissions()];
  const onsave = () => save(owner.name, all, search, range, warnings);
  const searchAttributes = { type: 'search', placeholder: 'Search the logs', 'aria-label': 'Search the logs' };
  const saveButton = all.length > 0 && !isLoading && button('Save logs', onsave);
  const controls = [filterField(state, 'search', searchAttributes), rangeToggle(state), saveButton];
  return h(
    'section',
    { key: 'logs', id: 'logs' },
    h('div.heading', {}, h('h2', {}, 'Logs'), controls),
    state.showsRange && rangeFields(state),
    embed(view.element),
    omissions.length > 0 && h('p.line.omitted', {}, `${omissions.join(' ')} “Save logs” has all lines.`),
    notes([...view.errors(), ...warnings]),
  );
}

/**
 * @param {LogFilter} filter
 * @returns {TimeRange}
 */
function rangeOf({ since, until }) {
  // A year is small while it is being typed.
  const toMs = (/** @type {string} */ time, /** @type {number} */ extraMs) =>
    (Date.parse(time) > 0 ? Date.parse(time) + extraMs : undefined);
  // The last second belongs to the range.
  return { sinceMs: toMs(since, 0), untilMs: toMs(until, 999) };
}

/**
 * @param {LogState} state
 * @param {keyof LogFilter} name
 * @param {object} attributes
 */
function filterField(state, name, attributes) {
  const oninput = (/** @type {{ target: HTMLInputElement }} */ { target }) => {
    state.typed[name] = target.value;
    clearTimeout(state.timer);
    state.timer = setTimeout(() => {
      state.applied = { ...state.typed };
      draw();
    }, TYPING_MS);
  };
  return h('input.filter', { ...attributes, oninput });
}

/** @param {LogState} state */
function rangeToggle(state) {
  const onpress = () => {
    state.showsRange = !state.showsRange;
    Object.assign(state.typed, { since: '', until: '' });
    state.applied = { ...state.typed };
    draw();
  };
  return h('button', { type: 'button', 'aria-pressed': `${state.showsRange}`, onpress }, 'Time range');
}

/** @param {LogState} state */
function rangeFields(state) {
  const attributes = { type: 'datetime-local', step: 1, max: '9999-12-30T23:59:59' };
  const fields = [labelled('From', filterField(state, 'since', attributes)), labelled('Until', filterField(state, 'until', attributes))];
  return h('div.fields.range', {}, fields);
}

/**
 * Downloads all lines of the range that match, and says what came of it.
 * @param {string} name
 * @param {LogSource[]} sources
 * @param {string} search
 * @param {TimeRange} range
 * @param {string[]} warnings
 */
async function save(name, sources, search, range, warnings) {
  tellProgress('Reading the logs…');
  try {
    const { lines, errors } = await readAll(sources, search, range);
    const doubts = [...errors, ...warnings];
    if (!lines.length) {
      const reason = search ? 'no line has that text' : 'there are no lines';
      return tell([`Nothing was saved: ${reason}.`, ...doubts].join(' '), { failed: true });
    }
    const href = URL.createObjectURL(new Blob(lines, { type: 'text/plain' }));
    h('a', { href, download: `${name}.log` }).click();
    setTimeout(() => URL.revokeObjectURL(href), SAVE_LIMIT_MS);
    const summary = `Saved ${count(lines.length, search ? 'matching line' : 'line')}.`;
    tell([summary, ...doubts].join(' '), { stays: doubts.length > 0 });
  } catch (error) {
    tell(messageOf(error), { failed: true });
  }
}

/**
 * @param {LogSource[]} sources
 * @param {string} search
 * @param {TimeRange} range
 */
async function readAll(sources, search, range) {
  /** @type {{ time: string, text: string }[]} */
  const lines = [];
  const errors = [];
  const overflow = new AbortController();
  const signal = AbortSignal.any([overflow.signal, AbortSignal.timeout(SAVE_LIMIT_MS)]);
  let chars = 0;
  for (const source of sources) {
    const online = (/** @type {import('./log-reader.js').LogLine} */ line) => {
      if (!matches(line, search)) return;
      lines.push({ time: line.time, text: `${source.label} ${line.raw}\n`.trimStart() });
      chars += line.raw.length;
      if (chars > SAVE_CHARS_LIMIT) overflow.abort();
    };
    try {
      await readLog(source, range, online, signal);
    } catch (error) {
      errors.push(`The log of ${source.label || source.container} is incomplete: ${messageOf(error)}`);
    }
    if (signal.aborted) throw new Error('Nothing was saved: the logs are too long. Choose a time range, or use skein logs.');
  }
  return { lines: lines.sort(byTime).map(({ text }) => text), errors };
}
