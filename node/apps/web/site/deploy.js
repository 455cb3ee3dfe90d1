// The page that deploys a pasted or dropped manifest or Compose file, after a preview.

import { access, defaultDeployNamespace, deployableNamespaces } from './access.js';
import { dismiss, tell, tellProgress } from './dialogs.js';
import { difference } from './diff.js';
import { h } from './dom.js';
import { discardDraft, draftState } from './drafts.js';
import { draftNotice, outcome, step, textField, working } from './form.js';
import { button, crumbs, empty, foldable, labelled, linkButton, notes } from './parts.js';
import { soft, stateWord, top } from './parts.js';
import { carryOut, planOf, preview } from './plan.js';
import { link } from './routes.js';
import { cluster } from './status.js';
import { describePlan } from './summaries.js';
import { readText } from './text-file.js';
import { count } from './words.js';

/** The largest file, which leaves room in a request for its quoting. */
const FILE_BYTES_LIMIT = 2 << 20;
const STATES = { create: 'ok', change: 'busy', delete: 'bad', refused: 'bad', unchanged: 'done' };
const DEPLOYING = { title: 'Preview', verb: 'Deploy', done: 'Deployed' };
/** The annotations by which a Compose project knows what it has written. They would bury what the user changed. */
const BOOKKEEPING = /^ *compose\.skein\.dev\/(hash|summary): /;
/** Only decides which fields are shown. The node decides what the text is. */
const MANIFEST = /^[\s{]*"?apiVersion"?\s*:/m;
const COMPOSE_FILE = /^"?services"?\s*:/m;
const EMPTY_FORM = {
  ...{ text: '', variables: '', project: '', home: '', address: '', ignore: '', sharePaths: '' },
  ...{ adopt: false, removeOrphans: false, importVolumes: false, emptyVolumes: false, acceptReach: false, acceptNoSnapshot: false },
};

export const mayDeploy = () => !cluster.silence && (access.mayDeployEverywhere || deployableNamespaces().length > 0);

export const deployLink = () => mayDeploy() && linkButton('Deploy', link('deploy'));

export function deployPage() {
  const toDraft = state => (state.text || state.variables ? formDraft(state, Boolean(state.variables)) : undefined);
  const state = draftState({ ...EMPTY_FORM, version: 0, namespace: defaultDeployNamespace() }, toDraft);
  const isAllowed = Boolean(state.text) || mayDeploy();
  const refusal = empty('You may not deploy now', 'The role “edit” allows that.');
  const content = state.rows ? previewStep(state, { ...DEPLOYING, intro: replacement(state.plan) }) : textStep(state);
  return [crumbs(['Workloads', link('workloads')]), top('Deploy', []), isAllowed ? content : refusal];
}

/** The fields of the form as a draft. */
export function formDraft(state, hasVariables) {
  const names = [...Object.keys(EMPTY_FORM), 'namespace'].filter(name => name !== 'variables' && name in state);
  const fields = Object.fromEntries(names.map(name => [name, state[name]]));
  return { fields, secrets: hasVariables ? { variables: state.variables } : undefined };
}

/** A project keeps one file, so a second one of the same name takes its place. */
function replacement({ exists, namespace }) {
  const text = `The project ${namespace} exists. This file and its variables replace the ones it has.`;
  return exists && notes([`${text} For a second project, go back and change its name.`], 'bad');
}

function input(state, name, attributes) {
  const oninput = ({ target }) => {
    state[name] = target.type === 'checkbox' ? target.checked : target.value.trim();
  };
  const typing = { autocapitalize: 'off', spellcheck: 'false' };
  return h('input', { key: `${name} ${state.version}`, value: state[name], oninput, ...typing, ...attributes });
}

function textStep(state) {
  const onfile = file =>
    working(state, async () => {
      if (file.size > FILE_BYTES_LIMIT) throw new Error(`${file.name} has more than 2 MiB. Apply it with kubectl.`);
      Object.assign(state, { text: await readText(file), version: state.version + 1 });
    })();
  const oninput = ({ target }) => target.files[0] && onfile(target.files[0]);
  const onpreview = working(state, async () => {
    const { text } = state;
    const namespace = targetNamespace(state);
    // A project is a namespace, so a user with rights in some namespaces can deploy only a project that is named after one.
    const options = { ...composeOptions(state), ...(!access.mayDeployEverywhere && { project: namespace }) };
    const oncompose = isCompose => Object.assign(state, { parsed: { text, isCompose } });
    state.plan = await planOf(text, namespace, options, oncompose);
    state.rows = await preview(state.plan);
  });
  const text = textField('Manifest or Compose file', state, { rows: 16, placeholder: 'Paste it here, or drop a file.' });
  const looksLikeCompose = !MANIFEST.test(state.text) || COMPOSE_FILE.test(state.text);
  const isCompose = state.parsed?.text === state.text ? state.parsed.isCompose : looksLikeCompose;
  const discard = working(state, () => Object.assign(state, EMPTY_FORM, { version: state.version + 1, isRestored: false }));
  return step(
    'A Compose file or a manifest',
    draftNotice(state, discard),
    h('div.drop', { onfile }, text),
    outcome(state),
    labelled('From a file', h('input', { type: 'file', oninput })),
    isCompose ? composeFields(state) : h('div.fields', {}, namespaceField(state)),
    h('div.buttons.below', {}, button('Preview', onpreview, 'button.main')),
  );
}

/** A draft may name a namespace in which the user has lost the role. */
function targetNamespace({ namespace }) {
  const isUsable = access.mayDeployEverywhere ? Boolean(namespace) : deployableNamespaces().includes(namespace);
  return isUsable ? namespace : defaultDeployNamespace();
}

function namespaceField(state) {
  if (access.mayDeployEverywhere) return labelled('Default namespace', input(state, 'namespace'));
  const oninput = ({ target }) => {
    state.namespace = target.value;
  };
  const choice = name => h('option', { key: name, selected: name === targetNamespace(state) }, name);
  return labelled('Namespace', h('select', { 'aria-label': 'Namespace', oninput }, deployableNamespaces().map(choice)));
}

/** What the fields say of a Compose file, as its plan takes it. */
export function composeOptions(state) {
  const { project, home, variables, address, adopt, removeOrphans, importVolumes, emptyVolumes } = state;
  const [ignore, sharePaths] = [state.ignore, state.sharePaths ?? ''].map(list => list.split(/[\s,]+/).filter(Boolean));
  const accepted = { acceptReach: Boolean(state.acceptReach), acceptNoSnapshot: Boolean(state.acceptNoSnapshot) };
  return { project, home, variables, address, adopt, removeOrphans, importVolumes, emptyVolumes, ...accepted, ignore, sharePaths };
}

/** Shows the flag of `skein compose up` beside the label, since error messages name the flag. */
const option = (text, flag, field) => labelled([text, ' ', h('code', {}, flag)], field, text);

function checkbox(state, name, text, flag) {
  const box = input(state, name, { type: 'checkbox', checked: state[name] });
  return h('label.check', { key: text }, box, h('span', {}, text, ' ', h('code.soft', {}, flag)));
}

function composeFields(state) {
  const name = labelled('Project name', input(state, 'project', { placeholder: 'Optional if the file has name:' }));
  return [
    labelled('Variables (.env)', textField('Variables (.env)', state, { name: 'variables', rows: 3, placeholder: 'TAG=1.2' })),
    projectFields(state, access.mayDeployEverywhere ? name : namespaceField(state), [
      checkbox(state, 'adopt', 'Take over an existing project of this name', '--adopt'),
      checkbox(state, 'importVolumes', "Copy the data of Docker's volumes", '--import-volumes'),
    ]),
  ];
}

/** The options that an edit has too, with further ones. */
export function projectFields(state, firstField = false, moreOptions = []) {
  const oninput = ({ target }) => {
    state.home = target.value;
  };
  const choice = name => h('option', { key: name, value: name, selected: name === state.home }, name || 'Automatic');
  const machines = ['', ...cluster.status.machines.map(({ name }) => name)].map(choice);
  const advanced = () => [
    h(
      'div.fields',
      {},
      option('Attributes to ignore', '--ignore', input(state, 'ignore')),
      option('Paths shared with others', '--share-path', input(state, 'sharePaths')),
    ),
    checkbox(state, 'removeOrphans', 'Delete services that are not in the file', '--remove-orphans'),
    checkbox(state, 'emptyVolumes', "Start with empty volumes, although Docker has the project's data", '--empty-volumes'),
    checkbox(state, 'acceptReach', 'Publish ports although other clients would reach them than under Docker', '--accept-reach'),
    checkbox(state, 'acceptNoSnapshot', 'Update although no snapshot of the data can be taken', '--accept-no-snapshot'),
    moreOptions,
  ];
  // The options open when an error suggests one of them, or a draft has one set.
  const isAccepted = state.acceptReach || state.acceptNoSnapshot;
  const isSet = state.ignore || state.sharePaths || state.adopt || state.importVolumes || state.emptyVolumes || isAccepted;
  state.needsOptions ||= /--(ignore|share-path|remove-orphans|adopt|accept-[\w-]+|\w+-volumes)/.test(state.error ?? '') || Boolean(isSet);
  return [
    h(
      'div.fields',
      {},
      firstField,
      option('Machine for bind mounts', '--home', h('select', { key: `home ${state.version}`, oninput }, machines)),
      option('Virtual IP', '--address', input(state, 'address', { placeholder: 'Optional' })),
    ),
    h('div.options', {}, foldable(`options ${state.needsOptions}`, 'Advanced options', advanced, state.needsOptions)),
  ];
}

/** Shows `state.plan`, below `intro`. */
export function previewStep(state, { title, verb, done, intro }) {
  const { plan, rows } = state;
  const isCompose = Boolean(plan.body);
  const changes = rows.filter(({ verb }) => verb !== 'unchanged').length;
  const isRefused = rows.some(row => row.error);
  const back = () => Object.assign(state, { rows: undefined });
  const ondeploy = working(state, () => deploy(state, `${done}${isCompose ? ` ${plan.namespace}` : `: ${count(changes, 'change')}`}.`));
  const untried = rows.filter(row => row.isUntried).length;
  const doubt = `The cluster can check ${count(untried, 'object')} only after the steps before, so it may still refuse.`;
  let summary = `This would make ${count(changes, 'change')}.`;
  if (isCompose) summary = `This ${plan.exists ? 'changes' : 'creates'} the project ${plan.namespace}.`;
  if (!changes) summary = 'The cluster has all this already.';
  if (isRefused) summary = 'The cluster refuses some of it, so nothing is deployed.';
  const objects = () => [isCompose && untried > 0 && notes([doubt]), h('ul.plan', {}, rows.map(planRow))];
  const needsAttention = isRefused || rows.some(row => row.warnings.length > 0);
  return step(
    title,
    h('p.soft', {}, summary),
    isCompose && planSummary(rows),
    notes([...plan.warnings, ...(untried && !isCompose ? [doubt] : [])]),
    intro,
    isCompose ? rows.length > 0 && foldable('objects', count(rows.length, 'Kubernetes object'), objects, needsAttention) : objects(),
    outcome(state),
    h(
      'div.buttons.below',
      {},
      changes > 0 && !isRefused && button(verb, ondeploy, 'button.main'),
      button('Back', working(state, back)),
    ),
  );
}

async function deploy(state, success) {
  const { plan, draftPage } = state;
  try {
    const warnings = (await carryOut(plan, tellProgress, draftPage)).map(warning => `Warning: ${warning}`);
    tell([success, ...warnings].join(' '), { stays: warnings.length > 0 });
  } catch (error) {
    // The error is shown once: in the editor, or in a notice if the user has left the editor.
    if (location.hash === draftPage) dismiss();
    else tell(error.message, { failed: true });
    state.rows = undefined;
    throw error;
  }
  if (plan.body) return;
  discardDraft(draftPage);
  if (location.hash === draftPage) location.hash = link('workloads');
}

/** The services and volumes that a Compose plan changes. */
export function planSummary(rows) {
  const line = ({ verb, name, detail }) =>
    h('li', {}, stateWord({ state: STATES[verb], word: verb }), h('span', {}, h('b', {}, name), ' ', soft(detail)));
  const lines = describePlan(rows);
  return lines.length > 0 && h('ul.summary', {}, lines.map(line));
}

/** They stay if nothing else changes. */
function withoutBookkeeping(lines) {
  const others = lines.filter(([, line]) => !BOOKKEEPING.test(line));
  return others.some(([sign]) => sign !== ' ') ? others : lines;
}

function planRow({ name, verb, lines, warnings, error }, index) {
  const title = [stateWord({ state: STATES[verb], word: verb }), h('b', {}, name)];
  // A Secret's values are shown only to whoever opens it.
  const open = verb === 'change' && !name.startsWith('Secret ');
  const hasLines = verb === 'create' || verb === 'change';
  const body = hasLines ? foldable(`step ${index}`, title, () => difference(withoutBookkeeping(lines)), open) : h('p.fold', {}, title);
  return h('li', {}, body, notes(warnings), error && notes([error], 'bad'));
}
