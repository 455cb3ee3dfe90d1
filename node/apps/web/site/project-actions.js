// Stops, starts, restarts, updates and deletes a Compose project. The plans are made in src/actions.rs.
//
// A machine previews each action, and runs it once the user has confirmed that preview.

import { encoded, request } from './api.js';
import { ask, tell, tellProgress } from './dialogs.js';
import { h } from './dom.js';
import { may } from './facts.js';
import { runOperation } from './operation.js';
import { notes } from './parts.js';
import { DEPLOYMENTS, SECRETS } from './resources.js';
import { link } from './routes.js';
import { CLAIM_KIND } from './summaries.js';
import { field } from './task.js';
import { count, listed } from './words.js';

/**
 * @typedef {'stop' | 'start' | 'restart'} Verb
 * @typedef {{ steps: { action: string, object?: { kind: string, metadata: { name: string } } }[],
 *   services: string[], updated: Record<string, string>, updatedClaims: string[],
 *   warnings: string[], unconfirmed: [string, string][], snapshotWarnings: string[], revision: string }} Plan
 * @typedef {{ name: string, image: string, project?: string, state: string, reason?: string }} Comparison
 */

/** A registry has 45 s to answer. */
const COMPARE_TIMEOUT_MS = 60_000;
const PLAN_PATH = '/skein/v1/page/project-plan';

const WORDS = {
  stop: { yes: 'Stop', does: 'stops', done: 'Stopped', idle: 'Nothing runs that could be stopped.' },
  start: { yes: 'Start', does: 'starts', done: 'Starting', idle: 'Nothing is stopped.' },
  restart: { yes: 'Restart', does: 'restarts', done: 'Starting', idle: 'There is nothing to restart.' },
};

let isActing = false;

/** @param {string} namespace */
export const mayAct = namespace => may('patch', DEPLOYMENTS, namespace) && may('list', SECRETS, namespace);

/**
 * @param {object} body
 * @returns {Promise<Plan>}
 */
const planned = body => request(PLAN_PATH, { method: 'POST', body, isRepeatable: true });

/**
 * Resolves to the warnings that the preview lacked.
 * @param {object} body
 * @param {Plan} preview
 */
async function confirm(body, preview) {
  const warnings = await runOperation(PLAN_PATH, { ...body, confirm: preview.revision }, tellProgress);
  return warnings.filter(warning => !preview.warnings.includes(warning));
}

/** @param {unknown} error */
const tellFailure = error => tell(/** @type {Error} */ (error).message, { failed: true });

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
    tellFailure(error);
  } finally {
    isActing = false;
  }
}

/**
 * @param {string} outcome
 * @param {string[]} warnings
 */
export function report(outcome, warnings) {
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
    ];
    const content = notes([...preview.warnings, ...unconfirmed(preview)]);
    const question = { title: `${words.yes} ${service ?? namespace}?`, lines, content, yes: words.yes };
    if (!(await ask(/** @type {any} */ (question)))) return;

    const warnings = await confirm(body, preview);
    if (preview.unconfirmed.length) throw new Error(unconfirmed(preview).join(' '));
    report(`${words.done} ${listed(preview.services)}.`, warnings);
  });

/**
 * Runs `down`, and with a second confirmation `down -v`.
 * @param {string} namespace
 */
export const deleteProject = namespace =>
  alone(async () => {
    let body = { namespace, verb: 'down', volumes: false };
    let preview = await planned(body);
    const { services } = preview;
    const lines = [
      services.length > 0 ? `This stops and removes ${listed(services)}.` : 'The project is already down.',
      'Its volumes and its Compose file stay unless you delete them too. Directories on the machines always stay.',
    ];
    const content = h('div.wide', {}, notes([...preview.warnings, ...unconfirmed(preview)]));
    const [yes, further] = [preview.steps.length > 0 && 'Delete, keep volumes', 'Delete with volumes…'];
    const answer = await ask(/** @type {any} */ ({ title: `Delete ${namespace}?`, lines, content, yes, further }));
    if (!answer) return;
    if (answer === further) {
      body = { ...body, volumes: true };
      preview = await planned(body);
      if (!(await agreeToDeleteVolumes(namespace, preview))) return;
    }
    const warnings = await confirm(body, preview);
    if (preview.unconfirmed.length) throw new Error(unconfirmed(preview).join(' '));
    report(body.volumes ? `Deleted ${namespace}.` : `${namespace} is down. Its volumes and its Compose file are kept.`, warnings);
    if (body.volumes && location.hash === link('project', namespace)) location.hash = link();
  });

/**
 * @param {string} namespace
 * @param {Plan} plan
 */
function agreeToDeleteVolumes(namespace, plan) {
  const claims = plan.steps.filter(({ action, object }) => action === 'delete' && object?.kind === CLAIM_KIND);
  // A namespace has no character that is special in a pattern.
  const { row } = field(`Type ${namespace} to confirm`, { required: true, pattern: namespace, title: namespace });
  const deleted = claims.map(({ object }) => `The volume “${object?.metadata.name}” and its files are deleted.`);
  deleted.push('The Compose file and its variables are deleted.');
  const content = h('div.wide', {}, notes(deleted, 'bad'), notes([...plan.warnings, ...unconfirmed(plan)]), row);
  const lines = [
    plan.services.length > 0 && `This stops and removes ${listed(plan.services)}.`,
    'You can undo this in History for as long as the trash keeps the data.',
  ];
  const title = `Delete ${namespace} with its volumes?`;
  return ask(/** @type {any} */ ({ title, lines, content, yes: 'Delete with volumes', harmful: true }));
}

/** @param {Plan} plan */
const unconfirmed = plan =>
  plan.unconfirmed.map(([service, machine]) => `${service} may keep running until ${machine} can be reached again.`);

/**
 * Gives the services whose tags have moved their new images.
 * @param {string} namespace
 * @param {string[]} stopped The services that cannot be checked.
 */
export const update = (namespace, stopped) =>
  alone(async () => {
    tellProgress('Looking for newer images…');
    /** @type {{ items: Comparison[] }} */
    const { items } = await request(encoded`/skein/v1/outdated-images?namespace=${namespace}`, { timeoutMs: COMPARE_TIMEOUT_MS });
    const own = items.filter(({ project }) => project === namespace);
    const names = [...new Set(own.filter(({ state }) => state === 'outdated').map(({ image }) => image))];
    const skipped = stopped.length ? [`Stopped, and so neither checked nor updated: ${listed(stopped)}.`] : [];
    if (!names.length) return nothingToUpdate(own, skipped);
    const body = { namespace, verb: 'update', images: Object.fromEntries(names.map(name => [name, null])) };
    const preview = await planned(body);
    tell(`${count(names.length, 'image')} can be updated.`);
    if (!(await agreeToUpdate(namespace, preview, [...doubts(own), ...skipped]))) return;

    // This is not awaited: the verdict may take minutes, and the user must be able to stop a service meanwhile.
    confirm(body, preview).then(warnings => report(`Updated ${listed(Object.keys(preview.updated))}.`, warnings), tellFailure);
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
function agreeToUpdate(namespace, plan, unchecked) {
  const { updated, services, updatedClaims, snapshotWarnings: lacking } = plan;
  const row = (/** @type {[string, string]} */ [service, image]) => h('li', {}, h('b', {}, service), ` gets the newer ${image}`);
  const content = [
    h('ul.changes', {}, Object.entries(updated).map(row)),
    services.length > 0 && h('p', {}, `It also restarts ${listed(services)}.`),
    updatedClaims.length > 0 && !lacking.length &&
      h('p', {}, `First ${listed(updatedClaims)} will get a snapshot, so that a rollback can restore the data.`),
    notes([...lacking, ...plan.warnings, ...new Set(unchecked)]),
  ];
  return ask(/** @type {any} */ ({ title: `Update ${namespace}?`, lines: [], content, yes: 'Update' }));
}
