// The page of a Compose project: its services with their buttons and logs, whether it survives its machine, its volumes, and its
// last changes. What it shows is decided in src/project.rs.

import { encoded, request } from './api.js';
import { replicateButton } from './convert.js';
import { h } from './dom.js';
import { draw } from './drawing.js';
import { fact, may, polled } from './facts.js';
import { projectGraphs } from './graphs.js';
import { operation } from './history.js';
import { namespaceHostGraphs } from './host-graphs.js';
import { inviteButton } from './invite.js';
import { operationBanner } from './operation.js';
import { button, command, crumbs, linkButton, missing, notes, pageState, rows, section, stateWord, top, whenAnswered } from './parts.js';
import { deleteProject, mayAct, switchServices, update } from './project-actions.js';
import { setVirtualIp, startProject } from './project-redeploy.js';
import { schedulesSection } from './project-schedules.js';
import { isOff, serviceSections } from './project-services.js';
import { releasesSection } from './releases.js';
import { CLAIMS, PODS, SECRETS } from './resources.js';
import { link } from './routes.js';
import { cluster } from './status.js';
import { troubles } from './troubles.js';
import { mayUndo, undo } from './undo.js';
import { claimRows } from './volumes.js';
import { watched } from './watch.js';
import { byMetadata, listed } from './words.js';
import { projectEntry, readiness } from './workloads.js';

/**
 * @typedef {{ name: string, image: string, state: string, word: string, machines: string[], kind: string,
 *   workload: string, container: string, addresses: string[], ties: string[], stage: string, lastLines: string[],
 *   healthCheck?: string,
 *   running: { pod: string, container: string }[] }} Service
 * @typedef {{ name: string, home?: string, ignore: string[], isPasted: boolean, isEditable: boolean, places: string[] }} Origin
 * @typedef {{ text: string, command: string, button?: { action: string, claim: string } }} Remedy
 * @typedef {{ services: Service[], claims: string[], remedies: Remedy[], origin?: Origin, survival?: Survival, revision: string,
 *   schedules: import('./project-schedules.js').ServiceSchedule[], updateSchedule?: import('./project-schedules.js').Schedule }} Project
 * @typedef {{ action: string, kind: string, name: string }} Change
 * @typedef {{ id: string, summary: string, undoes?: string, merge?: object, project?: { isCreation: boolean, isUpdate: boolean },
 *   changes: Change[] }} Operation
 * @typedef {{ name: string, api: string }} Machine
 * @typedef {{ state: string, word: string, verdicts: { reason?: string }[] }} Survival
 */

const PROJECT_LIFE_MS = 2000;
/** Each verdict runs the scheduler once for every machine. */
const SURVIVAL_LIFE_MS = 15_000;
/** The comparison is repeated sooner if the project's revision changes. */
const MISMATCH_LIFE_MS = 60_000;
/** How many of the project's operations are fetched, and how many of them are shown. */
const OPERATIONS_LIMIT = 20;
const SHOWN_OPERATIONS_LIMIT = 5;

/**
 * `{ value, error }` of a project, as the current machine sees it.
 * @param {string} namespace
 * @returns {{ value?: Project, error?: Error }}
 */
export function polledProject(namespace) {
  return fact(`${statusNow().machine} project ${namespace}`, () => readProject(namespace), PROJECT_LIFE_MS);
}

/**
 * The same with its verdict, which is read again as soon as a service or the votes change.
 * @param {string} namespace
 * @param {Service[]} services
 */
function polledSurvival(namespace, services) {
  const { machine, two_machines: votes } = statusNow();
  const key = JSON.stringify([machine, namespace, votes, services.map(one => [one.state, one.machines, one.running, one.ties])]);
  return fact(`survival ${key}`, () => readProject(namespace, '?survival=true'), SURVIVAL_LIFE_MS);
}

/**
 * The node's note on the services that differ from the stored file, if any do.
 * @param {string} namespace
 * @param {Project} [project]
 */
export function mismatchNote(namespace, project) {
  if (!project?.origin?.isEditable) return false;
  const key = `${statusNow().machine} mismatch ${namespace} ${project.revision}`;
  const mismatch = fact(key, () => readProject(namespace, '?mismatch=true'), MISMATCH_LIFE_MS).value?.mismatch;
  return mismatch && h('div.mismatch', {}, notes([mismatch]));
}

/** @param {string} namespace */
export function readProject(namespace, query = '') {
  const { machine, machines } = /** @type {{ machine: string, machines: Machine[] }} */ (statusNow());
  const host = machines.find(({ name }) => name === machine)?.api.replace(/:\d+$/, '') || machine;
  return request(`/skein/v1/page/project${query}`, { method: 'POST', body: { namespace, host, machines: machines.length } });
}

/** @param {Service[]} services */
const stopped = services => services.filter(({ stage }) => stage === 'stopped').map(({ name }) => name);

/** @returns {any} A page is drawn only once there is a status. */
const statusNow = () => cluster.status;

/** @param {string} namespace */
export function projectPage(namespace) {
  if (!namespace) return missing();
  const { value: project, error } = polledProject(namespace);
  const banner = project && operationBanner(project.origin?.name ?? namespace);
  // A first deployment creates nothing until its images are pulled.
  if (project && !project.origin && !project.services.length) return banner ? [top(namespace, []), banner] : missing(namespace);
  const members = statusNow().workloads.filter((/** @type {{ project?: string }} */ one) => one.project === namespace);
  const entry = members.length > 0 && projectEntry(namespace, members);
  const off = entry && entry.wanted > 0 ? stopped(project?.services ?? []) : [];
  const line = [
    entry && [stateWord(entry), h('span', {}, readiness(entry))],
    project?.services.length === 0 && stateWord({ state: 'done', word: 'down' }),
    off.length > 0 && h('span', {}, `${listed(off)} stopped`),
    h('span', {}, 'Compose project'),
  ];
  const history = polled(encoded`/skein/v1/history?namespace=${namespace}&limit=${OPERATIONS_LIMIT}`, PROJECT_LIFE_MS);
  /** @type {Operation[]} The newest first. */
  const operations = (history.value?.items ?? []).filter((/** @type {Operation} */ item) => !item.merge).reverse();
  const last = lastUpdate(operations);
  const controls = [
    mayEdit(namespace, project?.origin) && linkButton('Edit', link('edit-project', namespace)),
    last && mayUndo(last.changes) && button('Roll back', () => undo(last.id, 'Roll back')),
    project && mayAct(namespace) && projectButtons(namespace, project),
  ];
  const verdict = (/** @type {Service[]} */ services, /** @type {Remedy[]} */ remedies) =>
    whenAnswered(polledSurvival(namespace, services), 'the drill', (/** @type {Required<Project>} */ judged) =>
      survival(namespace, judged.survival, remedies, project?.origin));
  const show = (/** @type {Project} */ { services, claims, remedies, origin, schedules, updateSchedule }) => [
    serviceSections(namespace, services),
    schedulesSection(schedules, updateSchedule),
    services.length > 0 && projectGraphs(namespace),
    namespaceHostGraphs(namespace),
    releasesSection(namespace, origin?.name ?? namespace),
    services.length > 0 && section('If a machine is lost', verdict(services, remedies)),
    volumes(namespace, claims),
    origin && section('Compose file', originLines(origin)),
  ];
  return [
    crumbs(['Workloads', link('workloads')]),
    top(namespace, line, actionMenu(controls)),
    banner,
    !banner && mismatchNote(namespace, project),
    troubles((/** @type {{ about?: { namespace: string } }} */ { about }) => about?.namespace === namespace),
    whenAnswered({ value: project, error }, 'the project', show),
    operations.length > 0 && section('Changes', rows('ol.timeline', operations, operation, SHOWN_OPERATIONS_LIMIT)),
    history.value?.items.length >= OPERATIONS_LIMIT && h('p.line', {}, h('a', { href: link('history') }, 'Earlier changes are in History')),
  ];
}

/**
 * @param {string} namespace
 * @param {Project} project
 */
function projectButtons(namespace, { services, origin }) {
  const act = (/** @type {string} */ text, /** @type {import('./project-actions.js').Verb} */ verb) =>
    button(text, () => switchServices(verb, namespace));
  return [
    !services.length && origin && mayEdit(namespace, origin) && button('Start', () => startProject(namespace, origin)),
    services.some(service => isOff(service) && service.stage !== 'completed') && act('Start', 'start'),
    !services.every(isOff) && button('Update', () => update(namespace, stopped(services))),
    !services.every(isOff) && [act('Restart', 'restart'), act('Stop', 'stop')],
    button('Delete', () => deleteProject(namespace), 'button.danger'),
  ];
}

/** @type {(namespace: string, origin?: Origin) => boolean} */
const mayEdit = (namespace, origin) => Boolean(origin?.isEditable && may('patch', SECRETS, namespace));

/**
 * On a phone the buttons are folded away, so that the project's state comes first.
 * @param {unknown[]} controls
 */
function actionMenu(controls) {
  if (!controls.some(Boolean)) return false;
  const state = pageState('actions', { isOpen: false });
  const onpress = () => {
    state.isOpen = !state.isOpen;
    draw();
  };
  const toggle = h('button.fold.menu', { type: 'button', 'aria-expanded': `${state.isOpen}`, onpress }, 'Actions');
  return [toggle, h('div.buttons.actions', {}, controls)];
}

/**
 * The newest operation that changed the services or the file, and is still in effect. A stop or a restart is none, and
 * nor is the first deployment: to undo that would delete the project.
 * @param {Operation[]} operations The newest first.
 */
function lastUpdate(operations) {
  const undone = new Set();
  for (const item of operations) {
    const { id, undoes, project } = item;
    if (undone.has(id)) continue;
    if (project?.isCreation) return undefined;
    if (undoes) undone.add(undoes);
    else if (project?.isUpdate) return item;
  }
  return undefined;
}

/**
 * @param {string} namespace
 * @param {Survival} verdict
 * @param {Remedy[]} remedies
 * @param {Origin} [origin]
 */
function survival(namespace, verdict, remedies, origin) {
  const claims = remedies.flatMap(({ button }) => (button?.action === 'convert' ? [button.claim] : []));
  const replicate = claims.length > 0 && replicateButton(namespace, claims);
  const virtualIp = origin && mayEdit(namespace, origin) && button('Set virtual IP', () => setVirtualIp(namespace, origin));
  const isForAddress = (/** @type {Remedy} */ remedy) => remedy.command.includes('--address');
  const row = (/** @type {string} */ text, /** @type {unknown} */ control) =>
    h('div.remedy', { key: text }, h('p.soft', {}, text), control);
  const remedyRow = (/** @type {Remedy} */ remedy) => {
    if (replicate && remedy.button?.action === 'convert') return false;
    const offered = (remedy.button?.action === 'invite' && inviteButton()) || (isForAddress(remedy) && virtualIp);
    return row(remedy.text, offered ? h('div.buttons', {}, offered) : command(remedy.command));
  };
  return h(
    'div.lines.survival',
    {},
    h('p', {}, stateWord(verdict)),
    verdict.verdicts.map(({ reason }) => reason && h('p', {}, reason)),
    replicate && row(`To replicate ${listed(claims)} to other machines:`, h('div.buttons', {}, replicate)),
    remedies.map(remedyRow),
    virtualIp && !remedies.some(isForAddress) && row('To serve its ports at an address that fails over:', h('div.buttons', {}, virtualIp)),
  );
}

/**
 * @param {string} namespace
 * @param {string[]} names
 */
function volumes(namespace, names) {
  if (!names.length) return false;
  /** @type {{ metadata: { name: string } }[]} */
  const all = watched(CLAIMS, namespace, '').items;
  const claims = all.filter(({ metadata }) => names.includes(metadata.name));
  const row = claimRows(watched(PODS, namespace, '').items, 'h3', namespace);
  return section('Volumes', rows('ul.entries.volumes', claims.sort(byMetadata), row));
}

/** @param {Origin} origin */
export function originLines({ isPasted, isEditable, places }) {
  const where = places.map((place, index) => [index > 0 && ' and ', h('code', {}, place)]);
  if (isPasted) {
    const also = places.length > 0 && [' It was also deployed from ', where, ', where the files may differ.'];
    return h('p', {}, 'It was pasted here, and is kept with its variables in a Secret.', also);
  }
  if (!places.length && isEditable) return h('p', {}, 'It was restored from a backup, and is kept with its variables in a Secret.');
  if (!places.length) return h('p', {}, 'It was pasted, and is not kept. To edit it here, deploy it once more.');
  const stored = isEditable && h('p.soft', {}, 'The cluster keeps a copy. If you edit that here, the next up there warns before it replaces the edit.');
  return [h('p', {}, 'It is edited in ', where, '. After an edit, run there:'), command('skein compose up -d'), stored];
}
