// Shows how far `skein upgrade` is. The words are those of node/features/upgrade/src/progress.rs.

import { request } from './api.js';
import { h } from './dom.js';
import { fact } from './facts.js';
import { isAdministrator } from './own-node.js';
import { command, rows, section, soft, stateWord } from './parts.js';
import { link } from './routes.js';
import { currentMachine } from './status.js';

/**
 * @typedef {'inProgress' | 'onTrial' | 'stopped' | 'withdrawn' | 'withdrawnByMinority' | 'switched'} UpgradeState
 * @typedef {{ name: string, version: string, stage: string, isReachable: boolean, hasFailed: boolean }} NodeProgress
 * @typedef {{ user: string, state: UpgradeState, summary: string, nodes: NodeProgress[] }} UpgradeProgress
 */

const PROGRESS_LIFE_MS = 3000;
/** @type {Record<UpgradeState, string>} */
const MARKS = { inProgress: 'busy', onTrial: 'busy', stopped: 'bad', withdrawn: 'done', withdrawnByMinority: 'busy', switched: 'ok' };
const ENDED_STATES = ['withdrawn', 'switched'];

/**
 * The section about the last upgrade, if there is one and it has ended or not.
 * @param {{ hasEnded: boolean }} options
 */
export function upgradeProgress({ hasEnded }) {
  if (!isAdministrator()) return false;
  /** @type {UpgradeProgress | null | undefined} */
  const progress = fact(`${currentMachine()} upgrade`, () => request('/skein/v1/upgrade'), PROGRESS_LIFE_MS).value;
  if (!progress || ENDED_STATES.includes(progress.state) !== hasEnded) return false;
  const { user, state, summary, nodes } = progress;
  const canGoBack = state === 'stopped' || state === 'onTrial';
  return section(
    hasEnded ? 'Last upgrade' : 'Upgrade',
    h('p.route', {}, stateWord({ state: MARKS[state], word: summary }), soft(`Started by ${user}`)),
    rows('ul.entries.upgrade', nodes, row),
    canGoBack && [h('p.soft.hint', {}, 'To return all machines to their old program:'), command('sudo skein upgrade --back')],
  );
}

/** @param {NodeProgress} node */
function row({ name, version, stage, isReachable, hasFailed }) {
  const title = h('div.name', {}, h('h3', {}, h('a', { href: link('machine', name) }, name)), soft(version));
  const lines = [
    h('p', {}, hasFailed ? stateWord({ state: 'bad', word: stage }) : stage),
    !isReachable && h('p', {}, stateWord({ state: 'gone', word: 'unreachable' })),
  ];
  return h('li', { key: name }, title, h('div.lines', {}, lines));
}
