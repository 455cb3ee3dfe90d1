// Reads the lines of one log, with their times, within a time range.

import { stream } from './api.js';

/**
 * @typedef {import('./log-sources.js').LogSource} LogSource
 * @typedef {{ time: string, text: string, raw: string }} LogLine Times compare as texts. A line without a time has that of the one before.
 * @typedef {import('./log-sources.js').TimeRange & { after?: string, tailLines?: number, follow?: boolean }} ReadOptions
 *   `after` is the time of the last line that is known already.
 */

const STAMPED = /^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d+))?Z ?(.*)$/s;
// eslint-disable-next-line no-control-regex -- programs colour their output
const ESCAPE_SEQUENCE = /\x1b\[[0-9;?]*[a-zA-Z]/g;

/** @type {(ms: number, nanoseconds: string) => string} */
const sortable = (ms, nanoseconds) => new Date(ms).toISOString().replace('Z', nanoseconds);

/** @type {(line: LogLine, search: string) => boolean} `search` is in lower case. */
export const matches = ({ text }, search) => !search || text.replace(ESCAPE_SEQUENCE, '').toLowerCase().includes(search);

/** @type {(a: { time: string }, b: { time: string }) => number} */
export const byTime = (a, b) => Number(a.time > b.time) - Number(a.time < b.time);

/**
 * Calls `online` for each line, until the log or the range ends, or `signal` aborts.
 * @param {LogSource} source
 * @param {ReadOptions} options
 * @param {(line: LogLine) => void} online
 * @param {AbortSignal} signal
 */
export async function readLog(source, { sinceMs, untilMs, after = '', tailLines, follow = false }, online, signal) {
  const since = sinceMs === undefined ? '' : sortable(sinceMs, '000000');
  const until = untilMs === undefined ? '' : sortable(untilMs, '999999');
  const rangeEnd = new AbortController();
  let time = after;
  const parse = (/** @type {string} */ raw) => {
    const [, seconds, fraction = '', text = raw] = STAMPED.exec(raw) ?? [];
    if (seconds) time = `${seconds}.${fraction.padEnd(9, '0')}`;
    if (until && time > until) rangeEnd.abort();
    else if (!seconds || (time > after && time >= since)) online({ time, text, raw });
  };
  if (source.lines) return source.lines.forEach(parse);
  const query = new URLSearchParams({ timestamps: 'true', follow: `${follow}` });
  if (tailLines !== undefined) query.set('tailLines', `${tailLines}`);
  // The API takes whole seconds, so some lines come that are not wanted.
  if (after || since) query.set('sinceTime', `${(after || since).split('.')[0]}Z`);
  await stream(`${source.path}&${query}`, parse, AbortSignal.any([signal, rangeEnd.signal]));
}
