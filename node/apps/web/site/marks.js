// Puts the marks of the graphs into words. node/features/graphs/src/marks.rs describes their fields.

import { h } from './dom.js';
import { allowed } from './facts.js';
import { PODS, sub } from './resources.js';
import { link, route } from './routes.js';
import { bytes, listed } from './words.js';

/**
 * @typedef {{ namespace: { name: string }, kind: string, name: string }} Workload
 * @typedef {{ atMs: number, machine: string }} Seen
 * @typedef {Seen & { type: 'exit', workload: Workload, pod: string, uid: string, container: string, attempt: number,
 *   exitCode: number | null, isOomKilled: boolean, limitBytes: number | null, isCrash: boolean, restarts: number }} Exit
 * @typedef {Seen & { type: 'failover', workload: Workload, from: string, isPlanned: boolean }} Failover
 * @typedef {Seen & { type: 'update', workload: Workload, images: string[], isRestart: boolean }} Update
 * @typedef {Seen & { type: 'unreachable' | 'reachable', peer: string, others: string[] }} Contact
 * @typedef {Seen & { type: 'started' | 'stopped', isBoot?: boolean }} Daemon
 * @typedef {Exit | Failover | Update | Contact | Daemon} Mark
 */

/** A shell reports a signal as 128 plus its number. */
const SIGNALS = new Map([[134, 'SIGABRT'], [137, 'SIGKILL'], [139, 'SIGSEGV'], [143, 'SIGTERM']]);

/**
 * How a container ended, to follow its name.
 * @param {Exit} exit
 */
export function howEnded({ exitCode, isOomKilled, limitBytes, isCrash }) {
  if (isOomKilled) return `ran out of memory${limitBytes ? ` at its limit of ${bytes(limitBytes)}` : ''}`;
  if (exitCode === null) return 'ended unobserved';
  const code = `exit code ${exitCode}${SIGNALS.has(exitCode) ? ` (${SIGNALS.get(exitCode)})` : ''}`;
  return `${isCrash ? 'crashed' : 'ended'} with ${code}`;
}

/**
 * A mark as a sentence without its full stop.
 * @param {Mark} mark
 */
export function sentence(mark) {
  const { machine } = mark;
  switch (mark.type) {
    case 'exit':
      return `${titleOf(mark.workload)} ${howEnded(mark)} on ${machine}`;
    case 'failover':
      return `${titleOf(mark.workload)} ${mark.isPlanned ? 'was moved' : 'failed over'} from ${mark.from} to ${machine}`;
    case 'update':
      if (mark.isRestart) return `${titleOf(mark.workload)} was restarted on request`;
      return `${titleOf(mark.workload)} was updated${mark.images.length ? ` to ${listed(mark.images)}` : ''}`;
    case 'unreachable':
      return `${listed([machine, ...mark.others])} lost contact with ${mark.peer}`;
    case 'reachable':
      return `${listed([machine, ...mark.others])} reached ${mark.peer} again`;
    case 'started':
      return mark.isBoot ? `${machine} booted` : `skein started on ${machine}`;
    case 'stopped':
      return `skein stopped on ${machine}`;
    default:
      return `Something happened on ${machine} that only a later skein can name`;
  }
}

/**
 * A machine's page has the marks of all namespaces, and two projects may each have a `db`.
 * @param {Workload} workload
 */
const titleOf = ({ namespace, name }) => (route()[0] === 'machine' ? `${namespace.name}/${name}` : name);

/** @param {Mark} mark */
export const isTrouble = mark =>
  mark.type === 'unreachable' || (mark.type === 'exit' && mark.isCrash) || (mark.type === 'failover' && !mark.isPlanned);

/** @param {Exit} exit */
export const idOf = ({ uid, container, attempt }) => `${uid}/${container}/${attempt}`;

/** @param {Exit} exit */
export const logTitle = ({ isCrash }) => `Log before the ${isCrash ? 'crash' : 'restart'}`;

/** @param {string} namespace */
export const mayReadLogs = namespace => Boolean(allowed('get', sub(PODS, 'log'), namespace));

/**
 * A link to the last lines of the container that ended, for those who may read them.
 * @param {Exit} exit
 */
export function logLink(exit) {
  const { namespace, kind, name } = exit.workload;
  const href = link('crash', namespace.name, kind, name, idOf(exit));
  return mayReadLogs(namespace.name) && h('a.crash-link', { href }, logTitle(exit));
}
