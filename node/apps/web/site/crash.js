// The log from before a crash: the links to it, and its page.

import { encoded } from './api.js';
import { h } from './dom.js';
import { allowed, polled } from './facts.js';
import { howEnded, idOf, logLink, logTitle, mayReadLogs, sentence } from './marks.js';
import { crumbs, empty, facts, loading, mark, missing, notes, rows, section, top } from './parts.js';
import { PODS, sub } from './resources.js';
import { link, linkTo } from './routes.js';
import { findWorkload } from './status.js';
import { age, bytes, moment, shortened } from './words.js';

/**
 * @typedef {import('./marks.js').Exit} Exit
 * @typedef {{ mark: Exit | null, text: string | null, warnings: string[] }} Log
 */

/** Each request makes the machine ask all others. */
const EXITS_LIFE_MS = 4000;
const LOG_LIFE_MS = 15_000;
const LINE_CHARS_LIMIT = 4000;
/** The most lines that a node serves of such a log. */
const SERVED_LINES = 500;
/** How many other exits are shown before "Show more". */
const OTHERS_LIMIT = 10;
const STAMPED = /^(\d{4}-\d\d-\d\dT[\d:.]+Z) ?(.*)$/s;
// eslint-disable-next-line no-control-regex -- programs colour their output
const ESCAPE_SEQUENCE = /\x1b\[[0-9;?]*[a-zA-Z]/g;
const secondsFormat = new Intl.DateTimeFormat([], { timeStyle: 'medium', hourCycle: 'h23' });

/**
 * The newest first: a workload's exits, or without one the last crash of each workload.
 * @param {string} namespace
 * @param {string} [workload] As `KIND/NAME`.
 * @returns {Exit[]}
 */
function exits(namespace, workload) {
  const path = encoded`/skein/v1/crashes?namespace=${namespace}` + (workload ? encoded`&workload=${workload}` : '');
  return (mayReadLogs(namespace) && polled(path, EXITS_LIFE_MS).value?.items) || [];
}

/**
 * @param {string} namespace
 * @param {string} kind
 * @param {string} name
 */
const lastCrash = (namespace, kind, name) =>
  exits(namespace).find(({ workload }) => workload.kind === kind && workload.name === name);

/**
 * A link to the log before a workload's last crash, if it had one in the last week. All of a namespace share one request.
 * @param {string} namespace
 * @param {string} kind
 * @param {string} workload
 */
export function crashLink(namespace, kind, workload) {
  const crash = lastCrash(namespace, kind, workload);
  return crash ? logLink(crash) : false;
}

/**
 * A line about a workload's last crash. That of `pod` goes first.
 * @param {{ namespace: string, kind: string, name: string }} workload
 * @param {string} [pod]
 */
export function crashNotice({ namespace, kind, name }, pod) {
  const own = pod && exits(namespace, `${kind}/${name}`).find(exit => exit.isCrash && exit.pod === pod);
  const crash = own || lastCrash(namespace, kind, name);
  if (!crash) return false;
  const whose = pod && crash.pod !== pod ? `Pod ${crash.pod}` : `Container ${crash.container}`;
  const text = `${whose} ${howEnded(crash)} on ${crash.machine} at ${moment(crash.atMs)}.`;
  return h('p.crashed', { key: 'crashed' }, h('span', {}, text), logLink(crash));
}

/**
 * @param {string} namespace
 * @param {string} kind
 * @param {string} name
 * @param {string} id
 */
export function crashPage(namespace, kind, name, id) {
  if (!namespace || !kind || !name || !id) return missing();
  const about = { namespace, kind, name };
  const project = findWorkload(about)?.project;
  const steps = crumbs(['Workloads', link('workloads')], project && [namespace, link('project', namespace)], [name, linkTo(about)]);
  /** @param {unknown[]} content */
  const without = (...content) => [steps, top('Log before the crash', []), content];
  const right = allowed('get', sub(PODS, 'log'), namespace);
  if (right === false) return without(empty('You may not read these logs', 'Ask an administrator for a role that allows it.'));
  /** @type {{ value?: Log, error?: Error }} */
  const { value, error } = right ? polled(encoded`/skein/v1/crash-log?namespace=${namespace}&exit=${id}`, LOG_LIFE_MS) : {};
  if (!value) return without(error ? empty('Cannot show the log', error.message) : loading());
  const { mark: exit, text, warnings } = value;
  if (!exit) return without(notes(warnings), empty('No machine that answers knows of it', 'Each keeps its own for a week.'));
  const others = exits(namespace, `${kind}/${name}`).filter(other => idOf(other) !== id);
  return [
    steps,
    top(logTitle(exit), [h('span', {}, `${sentence(exit)} at ${moment(exit.atMs)}, ${age(exit.atMs)} ago.`)]),
    notes(warnings),
    text !== null && endedLog(exit.container, text ? text.replace(/\n$/, '').split('\n') : []),
    section('Details', details(exit)),
    others.length > 0 && section('Its other ends', rows('ol.marks', others, otherExit, OTHERS_LIMIT)),
  ];
}

/**
 * The last lines of a container that has gone.
 * @param {string} container
 * @param {string[]} lines Each begins with its time.
 */
function endedLog(container, lines) {
  /** @param {string} line */
  const row = line => {
    const [, stamp = '', words = line] = STAMPED.exec(line) ?? [];
    const time = Date.parse(stamp);
    const plain = shortened(words, LINE_CHARS_LIMIT).replace(ESCAPE_SEQUENCE, '');
    return h('p', {}, Number.isFinite(time) && h('b', {}, `${secondsFormat.format(time)} `), plain);
  };
  const all = lines.length ? lines.map(row) : h('p.soft', {}, 'It wrote nothing.');
  const log = h('div.log.ended', { role: 'log', 'aria-label': `Last lines of ${container}`, tabindex: 0 }, h('div', {}, all));
  return [log, lines.length >= SERVED_LINES && h('p.line', {}, `These are its last ${lines.length} lines.`)];
}

/** @param {Exit} exit */
function details({ atMs, pod, container, attempt, machine, limitBytes }) {
  return facts([
    ['Ended', new Date(atMs).toLocaleString([], { dateStyle: 'medium', timeStyle: 'medium', hourCycle: 'h23' })],
    ['Pod', pod],
    ['Container', `${container}, start ${attempt + 1}`],
    ['Machine', h('a', { href: link('machine', machine) }, machine)],
    ['Memory limit', limitBytes && bytes(limitBytes)],
  ]);
}

/** @param {Exit} exit */
function otherExit(exit) {
  const text = h('span', {}, `${sentence(exit)}. `, logLink(exit));
  return h('li', { key: idOf(exit) }, mark(exit.isCrash ? 'bad' : 'done'), h('time', {}, moment(exit.atMs)), text);
}
