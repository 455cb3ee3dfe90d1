// Shows the witness of two machines, and how it answers each.

import { h } from './dom.js';
import { facts, section, stateWord } from './parts.js';
import { cluster } from './status.js';

/**
 * @typedef {{ state: string, seconds?: number, reason?: string }} Health
 * @typedef {{ name: string, isReachable: boolean, witness: Health }} Voter
 * @typedef {{ votes?: { witness: string, machines: Voter[] }, two_machines?: string }} Status
 */

/** @param {Voter} voter */
function health({ isReachable, witness: { state, seconds, reason } }) {
  if (!isReachable) return { state: 'gone', word: 'not known, since that machine is unreachable' };
  if (state === 'answers') return { state: 'ok', word: 'it answers' };
  if (state === 'slow') return { state: 'busy', word: `it took ${seconds} s to answer` };
  if (state === 'silent') return { state: 'bad', word: reason ? `it does not answer: ${reason}` : 'it does not answer' };
  return { state: 'done', word: 'not tried' };
}

export function witness() {
  const { votes, two_machines: rule } = /** @type {Status} */ (/** @type {unknown} */ (cluster.status));
  if (!votes) return rule !== undefined && section('Witness', h('p', {}, `There is none. ${rule}`));
  // Its place is empty for who may not know it.
  const place = ['Place', votes.witness && h('code', {}, votes.witness)];
  const answers = votes.machines.map(voter => [`From ${voter.name}`, stateWord(health(voter))]);
  return section('Witness', h('div.witness', {}, facts([place, ...answers]), rule && h('p.soft.hint', {}, rule)));
}
