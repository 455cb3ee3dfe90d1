// Gives a volume another class, as `skein volume convert` does.

import { Failure, encoded, request } from './api.js';
import { h } from './dom.js';
import { may } from './facts.js';
import { button, notes } from './parts.js';
import { CLAIMS, objectPath } from './resources.js';
import { startTask } from './resumable.js';
import { confirm, field, follow, messageOf, prepare, progress, until } from './task.js';
import { bytes, listed } from './words.js';

/**
 * @typedef {{ type: string, status: string, reason?: string, message?: string }} Condition
 * @typedef {{ metadata: { uid: string, annotations?: Record<string, string> }, spec: { storageClassName?: string },
 *   status?: { phase?: string, conditions?: Condition[] } }} Claim
 * @typedef {{ namespace: string, name: string }} Place
 * @typedef {Place & { class: string, size?: string }} Target
 * @typedef {{ isNeeded: boolean, bytes: number | null, restarts: string[], warnings: string[] }} Conversion
 * @typedef {{ backedUpMs: number | null }} Use
 */

const CONVERT_PATH = '/skein/v1/convert';
/** How long a preview may take, and how long a copy may show no progress. */
const CONVERT_TIMEOUT_MS = 600_000;
const STANDSTILL_MS = 900_000;
/** The node waits for the leader's choice of replicas before it calls them too few. */
const VERDICT_TIMEOUT_MS = 60_000;
const INVALID = 422;

/** @type {(place: Place) => Promise<Claim>} */
export const readClaim = place => request(objectPath(CLAIMS, place));

/** @type {(place: Place) => Promise<{ items: Use[], warnings: string[] }>} */
export const readUse = ({ namespace, name }) => request(encoded`/skein/v1/volumes?namespace=${namespace}&name=${name}`);

/** @type {(claim: Claim, type: string) => Condition | undefined} */
export const conditionOf = (claim, type) => claim.status?.conditions?.find(condition => condition.type === type);

/** @type {(target: Target) => Promise<Conversion>} */
const preview = target => request(CONVERT_PATH, { method: 'POST', body: { ...target, dryRun: true }, timeoutMs: CONVERT_TIMEOUT_MS });

/**
 * Converts a volume of one machine to `copies`, and a replicated one to `local`. False without the rights.
 * @param {string} namespace
 * @param {string} name The claim's.
 * @param {string} [label]
 */
export function convertButton(namespace, name, label = 'Convert') {
  return mayConvert(namespace) && button(label, () => convert({ namespace, name }));
}

/** @param {string} namespace */
const mayConvert = namespace => ['get', 'delete', 'create'].map(verb => may(verb, CLAIMS, namespace)).every(Boolean);

/**
 * Converts all local volumes of a project to `copies`. False without the rights.
 * @param {string} namespace
 * @param {string[]} names
 */
export const replicateButton = (namespace, names) => mayConvert(namespace) && button('Replicate', () => replicate(namespace, names));

/**
 * @param {string} namespace
 * @param {string[]} names
 */
async function replicate(namespace, names) {
  const title = `Replicate ${namespace}`;
  /** @type {Target[]} */
  const targets = names.map(name => ({ namespace, name, class: 'copies' }));
  /** @type {Conversion[]} */
  const plans = [];
  for (const target of targets) {
    const plan = await planOf(`Replicate ${target.name}`, target);
    if (!plan) return;
    plans.push(plan);
  }
  const sizes = plans.map((plan, index) => (plan.bytes === null ? names[index] : `${names[index]} (${bytes(plan.bytes)})`));
  const lines = [
    `This replicates ${listed(sizes)} to other machines.`,
    'A service is stopped while its volume is copied and verified.',
    names.length > 1 && 'The volumes are converted one at a time. If you close this tab, the remaining ones stay local.',
  ];
  const content = notes([...new Set(plans.flatMap(({ warnings }) => warnings))]);
  if (!(await confirm({ title: `${title}?`, lines, content, yes: 'Replicate' }))) return;
  await startTask('convert', runConversions, { title, targets });
}

/** @type {import('./resumable.js').Task} */
export const runConversions = ({ title, targets }, sendOnce) =>
  follow(title, async show => {
    const outcomes = [];
    for (const target of targets) {
      /** @type {import('./task.js').Show} */
      const showNamed = (...content) => show(targets.length > 1 && h('h3', {}, target.name), content);
      outcomes.push(await runConversion(target, showNamed, sendOnce));
    }
    return { isWarning: outcomes.some(({ isWarning }) => isWarning), text: outcomes.map(({ text }) => text).join(' ') };
  });

/** @param {Place} place */
async function convert(place) {
  const title = `Convert ${place.name}`;
  const claim = await prepare(title, () => readClaim(place));
  if (!claim) return;
  /** @type {Target} */
  const target = { ...place, class: conditionOf(claim, 'Replicated') ? 'local' : 'copies' };
  const plan = await planOf(title, target);
  if (!plan) return;
  const lines = [
    target.class === 'copies'
      ? 'Its data is then kept on more than one machine, if there are several.'
      : 'Its data is then on one machine only, and its pods stop if that is lost.',
    `Its pods wait while its ${plan.bytes === null ? 'data is' : `${bytes(plan.bytes)} are`} copied.`,
    plan.restarts.length > 0 && `This restarts ${listed(plan.restarts)}.`,
  ];
  const question = { title: `${title} to the class ${target.class}?`, lines, content: notes(plan.warnings) };
  if (!(await confirm({ ...question, yes: 'Convert', harmful: target.class === 'local' }))) return;
  await startTask('convert', runConversions, { title, targets: [target] });
}

/**
 * @param {Target} target
 * @param {import('./task.js').Show} show
 * @param {import('./resumable.js').SendOnce} sendOnce
 */
async function runConversion(target, show, sendOnce) {
  show(h('p', {}, 'Waiting for its pods to terminate…'));
  await sendOnce(target.name, CONVERT_PATH, target);
  const waiting = progress(show, STANDSTILL_MS);
  const path = encoded`/skein/v1/conversion?namespace=${target.namespace}&name=${target.name}&class=${target.class}`;
  return until(async () => {
    const { phase, message } = await request(path, { timeoutMs: VERDICT_TIMEOUT_MS });
    if (phase === 'failed') throw new Error(message);
    return phase === 'progressing' ? waiting(message) : { text: message, isWarning: phase === 'degraded' };
  });
}

/**
 * The dry run. Data may not fit the size that its claim asks for, so after a refusal the user can name another, which `target` gets.
 * @param {string} title
 * @param {Target} target
 */
async function planOf(title, target) {
  for (;;) {
    const refusal = (/** @type {unknown} */ error) => {
      if (error instanceof Failure && error.status === INVALID) return error;
      throw error;
    };
    const plan = await prepare(title, () => preview(target).catch(refusal));
    if (!(plan instanceof Failure)) return plan;
    const size = field('New size, if it needs more capacity', { placeholder: '20Gi', value: target.size });
    const content = [h('div.failure', {}, notes([messageOf(plan)], 'bad')), size.row];
    if (!(await confirm({ title, lines: [], content, yes: 'Try again' }))) return undefined;
    target.size = size.input.value.trim() || undefined;
  }
}
