// Stops, starts, restarts and updates the services of a Compose project. What that takes is decided in src/actions.rs.
//
// Each action is planned twice: once for the question, and again after the answer, when the cluster may be another.

import { encoded, request, stream } from './api.js';
import { ask, tell } from './dialogs.js';
import { h } from './dom.js';
import { may } from './facts.js';
import { notes } from './parts.js';
import { carryOut, snapshotWarnings } from './plan.js';
import { pull } from './pull.js';
import { DEPLOYMENTS, PODS, SECRETS, objectPath } from './resources.js';
import { count, listed } from './words.js';

/**
 * @typedef {import('./project.js').Service['running']} Running
 * @typedef {'stop' | 'start' | 'restart'} Verb
 * @typedef {{ steps: object[], services: string[], updated: Record<string, string>, updatedClaims: string[],
 *   warnings: string[], unconfirmed: [string, string][], running: Record<string, Running> }} Plan
 * @typedef {{ name: string, image: string, project?: string, state: string, reason?: string }} Comparison
 */

/** A registry has 45 s to answer. */
const COMPARE_TIMEOUT_MS = 60_000;
/** How much of its log a stopped service keeps, how much all do, and how long it may take to read that. */
const KEPT_LINES = 1000;
const KEPT_CHARS_LIMIT = 1 << 20;
const KEEP_TIMEOUT_MS = 5000;

const WORDS = {
  stop: { yes: 'Stop', does: 'stops', busy: 'Stopping', done: 'Stopped', idle: 'Nothing runs that could be stopped.' },
  start: { yes: 'Start', does: 'starts', busy: 'Starting', done: 'Starting', idle: 'Nothing is stopped.' },
  restart: { yes: 'Restart', does: 'restarts', busy: 'Restarting', done: 'Starting', idle: 'There is nothing to restart.' },
};
const KEEP_OPEN = 'Keep this tab open until it is done.';

let isActing = false;
// A restart that is left halfway leaves services stopped.
addEventListener('beforeunload', event => isActing && event.preventDefault());

/** @param {string} namespace */
export const mayAct = namespace => may('patch', DEPLOYMENTS, namespace) && may('list', SECRETS, namespace);

/**
 * @param {object} body
 * @returns {Promise<Plan>}
 */
const planned = body => request('/skein/v1/page/project-plan', { method: 'POST', body, isRepeatable: true });

/** @param {Plan} plan */
const run = plan => carryOut({ ...plan, manager: 'skein-compose' });

/**
 * Runs one action at a time, and shows its failure.
 * @param {() => Promise<void>} action
 */
async function alone(action) {
  if (isActing) return;
  isActing = true;
  try {
    await action();
  } catch (error) {
    tell(/** @type {Error} */ (error).message, { failed: true });
  } finally {
    isActing = false;
  }
}

/**
 * @param {string} outcome
 * @param {string[]} warnings
 */
function report(outcome, warnings) {
  tell([outcome, ...warnings.map(warning => `Warning: ${warning}`)].join(' '), { stays: warnings.length > 0 });
}

/**
 * @param {Verb} verb
 * @param {string} namespace
 * @param {string} [service] None means the whole project.
 */
export const switchServices = (verb, namespace, service) =>
  alone(async () => {
    const words = WORDS[verb];
    const body = { namespace, verb, services: service ? [service] : [] };
    const preview = await planned(body);
    if (!preview.steps.length) return tell(words.idle);
    const lines = [
      `This ${words.does} ${listed(preview.services)}.`,
      verb !== 'start' && 'Volumes stay. Files that a container has written outside its volumes are lost.',
      verb === 'restart' && KEEP_OPEN,
    ];
    const content = notes([...preview.warnings, ...unconfirmed(preview)]);
    const question = { title: `${words.yes} ${service ?? namespace}?`, lines, content, yes: words.yes };
    if (!(await ask(/** @type {any} */ (question)))) return;

    tell(`${words.busy} ${listed(preview.services)}…`, { stays: true });
    const { logs, unread } = await lastLines(namespace, Object.entries(preview.running));
    const plan = await planned({ ...body, logs });
    if (!plan.steps.length) return tell(words.idle);
    const warnings = await run(plan);
    if (plan.unconfirmed.length) throw new Error(unconfirmed(plan).join(' '));
    report(`${words.done} ${listed(plan.services)}.`, [...warnings, ...unread]);
  });

/** @param {Plan} plan */
const unconfirmed = plan =>
  plan.unconfirmed.map(([service, machine]) => `${service} may go on running until ${machine} can be reached again.`);

/**
 * The ends of these services' logs, which go with their containers. A log that cannot be read stops nothing.
 * @param {string} namespace
 * @param {[string, Running][]} services
 */
async function lastLines(namespace, services) {
  /** @type {Record<string, string>} */
  const logs = {};
  /** @type {string[]} */
  const unread = [];
  const keep = async (/** @type {[string, Running]} */ [name, running]) => {
    /** @type {string[]} */
    const lines = [];
    for (const { pod, container } of running) {
      const query = encoded`?container=${container}&timestamps=true&tailLines=${KEPT_LINES}`;
      const online = (/** @type {string} */ line) => lines.push(line);
      await stream(`${objectPath(PODS, { namespace, name: pod })}/log${query}`, online, AbortSignal.timeout(KEEP_TIMEOUT_MS));
    }
    let room = KEPT_CHARS_LIMIT / services.length;
    const newestFirst = lines.sort().reverse().filter(line => (room -= JSON.stringify(line).length) >= 0);
    logs[name] = newestFirst.reverse().join('\n');
  };
  const note = (/** @type {[string, Running]} */ [name]) => (/** @type {Error} */ error) =>
    unread.push(`the log of ${name} is not kept: ${error.message}`);
  await Promise.all(services.map(service => keep(service).catch(note(service))));
  return { logs, unread };
}

/**
 * Gives the services whose tags have moved their new images.
 * @param {string} namespace
 * @param {string[]} stopped The services that cannot be checked.
 */
export const update = (namespace, stopped) =>
  alone(async () => {
    tell('Looking for newer images…', { stays: true });
    /** @type {{ items: Comparison[] }} */
    const { items } = await request(encoded`/skein/v1/outdated-images?namespace=${namespace}`, { timeoutMs: COMPARE_TIMEOUT_MS });
    const own = items.filter(({ project }) => project === namespace);
    const names = [...new Set(own.filter(({ state }) => state === 'outdated').map(({ image }) => image))];
    const skipped = stopped.length ? [`Stopped, and so neither checked nor updated: ${listed(stopped)}.`] : [];
    if (!names.length) return nothingToUpdate(own, skipped);
    const body = { namespace, verb: 'update' };
    const preview = await planned({ ...body, images: Object.fromEntries(names.map(name => [name, null])) });
    tell(`${count(names.length, 'image')} can be updated.`);
    if (!(await agreeToUpdate(namespace, preview, [...doubts(own), ...skipped]))) return;

    /** @type {Record<string, import('./pull.js').Pulled>} */
    const images = {};
    for (const name of names) {
      tell(`Pulling ${name}…`, { stays: true });
      images[name] = await pull(namespace, name, 'Always').catch(error => {
        throw new Error(`No service was changed. ${error.message}`);
      });
      if (!images[name].program) throw new Error(`No service was changed: this machine cannot say what ${name} is now.`);
    }
    const plan = await planned({ ...body, images });
    if (!plan.steps.length) return tell('The services have been given these images already.');
    const warnings = await run(plan);
    report(`Starting ${listed(Object.keys(plan.updated))} with the new ${names.length > 1 ? 'images' : 'image'}.`, warnings);
  });

/** @param {Comparison[]} all */
const doubts = all =>
  all.filter(({ state }) => state === 'unknown').map(({ image, reason }) => `${image} could not be checked: ${reason}`);

/**
 * @param {Comparison[]} all
 * @param {string[]} skipped
 */
function nothingToUpdate(all, skipped) {
  const images = (/** @type {string} */ wanted) => [...new Set(all.filter(({ state }) => state === wanted).map(one => one.image))];
  const sentence = (/** @type {string} */ title, /** @type {string[]} */ names) => names.length > 0 && `${title}: ${listed(names)}.`;
  const parts = [
    sentence('Up to date', images('current')),
    sentence('From no registry', images('built')),
    sentence('Named by a digest', images('pinned')),
    ...new Set(doubts(all)),
    ...skipped,
    all.length ? 'Other tags, such as 17 beside 16, are not looked for.' : 'No service runs, so no image was checked.',
  ];
  tell(parts.filter(Boolean).join(' '), { failed: doubts(all).length > 0, stays: true });
}

/**
 * @param {string} namespace
 * @param {Plan} plan
 * @param {string[]} unchecked
 */
async function agreeToUpdate(namespace, plan, unchecked) {
  const { updated, services, updatedClaims } = plan;
  const lacking = await snapshotWarnings({ namespace, updatedClaims });
  const row = (/** @type {[string, string]} */ [service, image]) => h('li', {}, h('b', {}, service), ` gets the newer ${image}`);
  const content = [
    h('ul.changes', {}, Object.entries(updated).map(row)),
    services.length > 0 && h('p', {}, `It also restarts ${listed(services)}.`),
    updatedClaims.length > 0 && !lacking.length &&
      h('p', {}, `First ${listed(updatedClaims)} will get a snapshot, so that “Take back” can return that data too.`),
    h('p.soft', {}, KEEP_OPEN),
    notes([...lacking, ...plan.warnings, ...new Set(unchecked)]),
  ];
  return ask(/** @type {any} */ ({ title: `Update ${namespace}?`, lines: [], content, yes: 'Update' }));
}
