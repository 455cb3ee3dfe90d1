// What is kept to a node's own socket. The relay passes it on only when `skein ui` runs on that node, as the daemon's user.

import { postForLines, request } from './api.js';
import { h } from './dom.js';
import { may } from './facts.js';
import { NODES } from './resources.js';
import { session } from './session.js';
import { cluster } from './status.js';

const PREFIX = '/own-node';
/** The daemon itself gives up after a minute. */
const NODE_TIMEOUT_MS = 65_000;

export const mayUseNode = () => session.ownNode !== '' && !cluster.silence;

/** Whether to speak of such things at all: the user could probably open a shell on a machine. */
export const isAdministrator = () => Boolean(may('patch', NODES, ''));

/**
 * A GET, or with a body a POST.
 * @param {string} path
 * @param {unknown} [body]
 */
export const askNode = (path, body) =>
  request(PREFIX + path, { method: body ? 'POST' : 'GET', body, machine: '', timeoutMs: NODE_TIMEOUT_MS });

/**
 * Runs a job about backups, and resolves to its result. `online` gets each line that it reports.
 * @param {unknown} body
 * @param {(line: string) => void} [online]
 * @returns {Promise<any>}
 */
export async function backupJob(body, online) {
  /** @type {{ Line?: string, Done?: unknown, Failed?: string }} */
  let last = {};
  await postForLines(`${PREFIX}/skein/v1/page/backups`, body, (/** @type {string} */ line) => {
    last = JSON.parse(line);
    if (last.Line !== undefined) online?.(last.Line);
  });
  if ('Done' in last) return last.Done;
  throw new Error(last.Failed ?? `${session.ownNode} stopped before the end. Check what was done before you try again.`);
}

/**
 * Tells an administrator how to get a button that is not there.
 * @param {string} purpose Such as "To invite a machine".
 */
export function nodeHint(purpose) {
  if (session.ownNode || !isAdministrator()) return false;
  const tunnel = ' on one of the machines. Over SSH it prints the tunnel that brings the page to your computer.';
  return h('p.soft.hint', {}, `${purpose} here, run `, h('code', {}, 'sudo skein ui'), tunnel);
}
