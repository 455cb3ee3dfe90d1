// The schedules of a Compose project: its scheduled services, and its scheduled updates.

import { h } from './dom.js';
import { rows, section, soft, stateWord } from './parts.js';
import { listed, moment } from './words.js';

/**
 * @typedef {{ schedule: string, timeZone?: string | null }} Schedule
 * @typedef {{ startedMs: number, state: string, word: string }} Run
 * @typedef {Schedule & { services: string[], nextMs: number | null, lastRun: Run | null }} ServiceSchedule
 */

/**
 * @param {ServiceSchedule[]} [services]
 * @param {Schedule} [update]
 */
export function schedulesSection(services = [], update = undefined) {
  const updateRow = update && row('Updates', update, [h('p', {}, 'Deploys newer images. Each such update is listed under Releases.')]);
  const all = [...services.map(serviceRow), updateRow].filter(Boolean);
  return all.length > 0 && section('Schedules', rows('ul.entries.schedules', all, (/** @type {unknown} */ item) => item));
}

/** @param {ServiceSchedule} service */
function serviceRow(service) {
  const { services, nextMs, lastRun } = service;
  const last = lastRun ? [stateWord(lastRun), soft(`last started at ${moment(lastRun.startedMs)}`)] : soft('No run is recorded.');
  const next = nextMs === null ? 'It is stopped, so no run is due.' : `Next run at ${moment(nextMs)}.`;
  return row(listed(services), service, [h('p', {}, next), h('p.route', {}, last)]);
}

/**
 * @param {string} title
 * @param {Schedule} when
 * @param {unknown[]} lines
 */
function row(title, { schedule, timeZone }, lines) {
  const name = h('div.name', {}, h('h3', {}, title), soft(h('code', {}, schedule), ` in ${timeZone ?? 'UTC'}`));
  return h('li', { key: title }, name, h('div.lines', {}, lines));
}
