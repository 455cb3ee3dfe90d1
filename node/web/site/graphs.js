// Draws the last day of a machine's or a volume's use.

import { encoded } from './api.js';
import { h } from './dom.js';
import { allowed, polled } from './facts.js';
import { section, soft, whenAnswered } from './parts.js';
import { CLAIMS, NODES } from './resources.js';
import { bytes, moment } from './words.js';

const GRAPH_LIFE_MS = 30_000;
/** A graph spans what was measured, but at least this many steps, so that two points do not look like a day. */
const FEWEST_STEPS = 60;
const HEIGHT = 100;

const cores = millis => `${(millis / 1000).toFixed(2)} cores`;
/** The title, the fields of the values and of the capacity, and how a value is said. */
const CPU = ['Processor', 'cpuMillis', 'cpuCapacityMillis', cores];
const MEMORY = ['Memory', 'memoryBytes', 'memoryCapacityBytes', bytes];
const DISK = ['Disk', 'diskBytes', 'diskCapacityBytes', bytes];

export const machineGraphs = name =>
  allowed('get', NODES) && graphs(encoded`/skein/v1/graphs?machine=${name}`, [CPU, MEMORY, DISK]);

export const volumeGraph = (namespace, name) =>
  allowed('get', CLAIMS, namespace) && graphs(encoded`/skein/v1/graphs?namespace=${namespace}&claim=${name}`, [DISK]);

function graphs(path, wanted) {
  const show = day => h('div.graphs', {}, wanted.map(one => graph(day, one)));
  return section('The last day', whenAnswered(polled(path, GRAPH_LIFE_MS), 'the graphs', show));
}

function graph(day, [title, field, capacityField, said]) {
  const all = day[field] ?? [];
  const measured = all.filter(value => value !== null);
  if (!measured.length) return h('figure', {}, h('figcaption', {}, h('b', {}, title), soft('not measured yet')));
  const values = all.slice(all.findIndex(value => value !== null));
  const [peak, capacity] = [Math.max(...measured), day[capacityField]];
  const [steps, most] = [Math.max(FEWEST_STEPS, values.length), Math.max(peak, capacity ?? 0, 1)];
  const now = `${said(measured.at(-1))}${capacity ? ` of ${said(capacity)}` : ''}`;
  // Each value is a step of its own width, so that a gap stays empty and a single value shows.
  const [line, area] = [[], []];
  values.forEach((value, index) => {
    if (value === null) return;
    const [x, y] = [steps - values.length + index, (HEIGHT * (1 - value / most)).toFixed(1)];
    const [begins, ends] = [values[index - 1], values[index + 1]].map(other => typeof other !== 'number');
    line.push(begins ? `M${x} ${y}h1` : `V${y}h1`);
    area.push(`${begins ? `M${x} ${HEIGHT}` : ''}V${y}h1${ends ? `V${HEIGHT}z` : ''}`);
  });
  const label = `${title}: ${now} now, ${said(peak)} at most`;
  const attributes = { viewBox: `0 0 ${steps} ${HEIGHT}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': label };
  const since = moment(day.endMs - steps * day.stepSeconds * 1000);
  return h(
    'figure',
    {},
    h('figcaption', {}, h('b', {}, title), soft(now)),
    h('svg', attributes, h('path.area', { d: area.join('') }), h('path.curve', { d: line.join('') })),
    h('p.axis', {}, h('span', {}, since), h('span', {}, `peak ${said(peak)}`), h('span', {}, moment(day.endMs))),
  );
}
