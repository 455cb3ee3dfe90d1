// Shows several logs as one, in the order of their lines' times, and knows what it has left out.

import { coloured } from './ansi.js';
import { h } from './dom.js';
import { changed } from './drawing.js';
import { byTime, matches, readLog } from './log-reader.js';
import { messageOf } from './task.js';
import { listed, shortened } from './words.js';

/**
 * @typedef {import('./log-sources.js').LogSource} LogSource
 * @typedef {import('./log-sources.js').TimeRange} TimeRange
 * @typedef {import('./log-reader.js').LogLine} LogLine
 * @typedef {{ time: string, label: string, text: string }} LabelledLine
 * @typedef {{ source: LogSource, stop: AbortController, retryAt: number, hasBacklog?: boolean, lastTime?: string,
 *   finishedRun?: string, error?: string }} Reader
 */

/** How many lines are kept, the newest, and how many characters of each. */
const LINES_LIMIT = 2000;
const LINE_CHARS_LIMIT = 4000;
/** Without a time range: how many earlier lines of each container are shown, and how many are searched. */
const TAIL_LINES = 200;
const SEARCHED_LINES = 50_000;
/** A log that breaks off is read again after this pause, for as long as it is shown. */
const RETRY_MS = 3000;
/** Lines are collected for this long, so that a flood costs one layout and not one for each line. */
const BATCH_MS = 100;
/** The view follows new lines while it is scrolled this close to the end. */
const NEAR_END_PX = 40;
const timeFormat = new Intl.DateTimeFormat([], { timeStyle: 'medium', hourCycle: 'h23' });
const dayFormat = new Intl.DateTimeFormat([], { month: 'short', day: 'numeric' });

const number = (/** @type {number} */ n) => n.toLocaleString('en');

export class LogView {
  /** @type {Map<string, Reader>} */
  #readers = new Map();
  /** @type {LabelledLine[]} */
  #batch = [];
  #batchTimer = 0;
  /** @type {WeakMap<Element, string>} */
  #rowTimes = new WeakMap();
  /** How many lines have matched, shown or not. */
  #total = 0;
  /** @type {Set<string>} The labels of the logs whose beginning was not read. */
  #truncated = new Set();
  #search;
  #range;
  #tailLines;

  /**
   * @param {string} name
   * @param {string} search
   * @param {TimeRange} range
   * @param {AbortSignal} signal
   */
  constructor(name, search, range, signal) {
    const hasRange = range.sinceMs !== undefined || range.untilMs !== undefined;
    this.#search = search;
    this.#range = range;
    if (!hasRange) this.#tailLines = search ? SEARCHED_LINES : TAIL_LINES;
    // Screen readers would never finish announcing a busy log.
    const attributes = { role: 'log', 'aria-live': 'off', 'aria-label': `Logs of ${name}`, tabindex: 0 };
    this.element = h(['div.log', search && 'searched', hasRange && 'ranged'].filter(Boolean).join('.'), attributes);
    signal.addEventListener('abort', () => this.follow([], false));
  }

  /**
   * Reads these sources and no others. Lines that are shown stay.
   * @param {LogSource[]} sources
   * @param {boolean} isLoading Whether further sources may come.
   */
  follow(sources, isLoading) {
    for (const [key, reader] of this.#readers) {
      if (sources.some(source => source.key === key)) continue;
      reader.stop.abort();
      this.#readers.delete(key);
    }
    for (const source of sources) {
      const reader = this.#readers.get(source.key) ?? { source, stop: new AbortController(), retryAt: 0 };
      this.#readers.set(source.key, Object.assign(reader, { source }));
      const hasMore = !reader.hasBacklog || (this.#isLive() && (source.isRunning || reader.finishedRun !== source.run));
      if (hasMore && Date.now() >= reader.retryAt) this.#read(reader);
    }
    const isReading = [...this.#readers.values()].some(({ hasBacklog, error }) => !hasBacklog && !error);
    this.element.setAttribute('aria-busy', `${isLoading || isReading || this.#batch.length > 0}`);
  }

  /** Sentences about the logs that cannot be read. */
  errors() {
    const failed = [...this.#readers.values()].filter(({ error }) => error);
    return failed.map(({ source, error }) => `The log of ${source.label || source.container} cannot be read: ${error}`);
  }

  /** Sentences about the lines that are left out. */
  omissions() {
    const sentences = [];
    if (this.#total > LINES_LIMIT) {
      sentences.push(`These are the last ${number(LINES_LIMIT)} of ${number(this.#total)} ${this.#search ? 'matches' : 'lines'}.`);
    }
    if (this.#truncated.size > 0 && this.#tailLines) {
      const labels = listed([...this.#truncated].filter(Boolean).sort());
      const lines = `the last ${number(this.#tailLines)} lines${labels && ` of ${labels}`}`;
      sentences.push(this.#search ? `Only ${lines} were searched.` : `This begins with ${lines}.`);
    }
    return sentences;
  }

  #isLive() {
    const { untilMs } = this.#range;
    return untilMs === undefined || untilMs > Date.now();
  }

  /** @param {Reader} reader */
  async #read(reader) {
    const { run, isRunning } = reader.source;
    reader.retryAt = Infinity;
    try {
      const hadBacklog = reader.hasBacklog;
      if (!hadBacklog) await this.#readBacklog(reader);
      reader.error = undefined;
      changed();
      const options = { ...this.#range, after: reader.lastTime, follow: true };
      const follows = (hadBacklog || isRunning) && this.#isLive();
      if (follows) await readLog(reader.source, options, line => this.#add(reader, line), reader.stop.signal);
      reader.finishedRun = run;
    } catch (error) {
      reader.error = messageOf(error);
      changed();
    }
    reader.retryAt = Date.now() + RETRY_MS;
  }

  /**
   * Reads what the log has so far. A followed log would not tell where that ends, and so whether it has a line more than the tail.
   * @param {Reader} reader
   */
  async #readBacklog(reader) {
    const { source, stop, lastTime } = reader;
    const tailLines = this.#tailLines;
    if (tailLines === undefined) {
      await readLog(source, { ...this.#range, after: lastTime }, line => this.#add(reader, line), stop.signal);
    } else {
      /** @type {LogLine[]} */
      const lines = [];
      await readLog(source, { tailLines: tailLines + 1 }, line => lines.push(line), stop.signal);
      if (lines.length > tailLines) this.#truncated.add(source.label);
      for (const line of lines.slice(-tailLines)) this.#add(reader, line);
    }
    reader.hasBacklog = true;
  }

  /**
   * @param {Reader} reader
   * @param {LogLine} line
   */
  #add(reader, line) {
    reader.lastTime = line.time;
    if (!matches(line, this.#search)) return;
    this.#total++;
    const length = this.#batch.push({ time: line.time, label: reader.source.label, text: line.text });
    if (length >= 2 * LINES_LIMIT) this.#batch = this.#batch.sort(byTime).slice(-LINES_LIMIT);
    if (!this.#batchTimer) this.#batchTimer = setTimeout(() => this.#show(), BATCH_MS);
  }

  #show() {
    const { element } = this;
    const isAtEnd = element.scrollHeight - element.scrollTop - element.clientHeight < NEAR_END_PX;
    let before = element.lastElementChild;
    for (const line of this.#batch.splice(0).sort(byTime).slice(-LINES_LIMIT).reverse()) {
      while (before && (this.#rowTimes.get(before) ?? '') > line.time) before = before.previousElementSibling;
      const row = lineRow(line);
      this.#rowTimes.set(row, line.time);
      element.insertBefore(row, before ? before.nextSibling : element.firstChild);
    }
    for (let extra = element.childElementCount - LINES_LIMIT; extra > 0; extra--) element.firstChild.remove();
    if (isAtEnd) element.scrollTop = element.scrollHeight;
    this.#batchTimer = 0;
    if (this.#total > LINES_LIMIT || element.ariaBusy === 'true') changed();
  }
}

/** @param {LabelledLine} line */
function lineRow({ time, label, text }) {
  const date = time && new Date(`${time.split('.')[0]}Z`);
  const day = date && date.toDateString() !== new Date().toDateString() ? `${dayFormat.format(date)} ` : '';
  const stamp = date && h('time', { title: date.toLocaleString() }, `${day}${timeFormat.format(date)} `);
  return h('p', {}, stamp, label && h('b', {}, `${label} `), coloured(shortened(text, LINE_CHARS_LIMIT)));
}
