// Edits the stored file of a Compose project and its variables: write, review the difference, update.
//
// Nobody's edit is overwritten unseen. The review compares with the file as it is kept then, and says if that is no longer
// the one that the edit began with. If it changes after the review, nothing is updated.

import { readIfThere } from './api.js';
import { composeOptions, formDraft, previewStep, projectFields } from './deploy.js';
import { compare, difference, isEqual } from './diff.js';
import { h } from './dom.js';
import { discardDraft, draftState } from './drafts.js';
import { hold } from './drawing.js';
import { draftNotice, outcome, step, textField, working } from './form.js';
import { button, crumbs, empty, foldable, labelled, missing, notes, top } from './parts.js';
import { whenAnswered } from './parts.js';
import { composePlan, preview } from './plan.js';
import { mismatchNote, originLines, polledProject } from './project.js';
import { SECRETS, objectPath } from './resources.js';
import { link } from './routes.js';
import { RECORD } from './summaries.js';
import { decoded } from './yaml.js';

/**
 * @typedef {{ text: string, variables: string }} Source
 * @typedef {import('./project.js').Origin} Origin
 */

/**
 * The file and its variables, as they are kept now.
 * @param {string} namespace
 * @returns {Promise<Source>}
 */
export async function readSource(namespace) {
  const secret = await readIfThere(objectPath(SECRETS, { namespace, name: RECORD }));
  const [text, variables] = [secret?.data?.['compose.yaml'] ?? '', secret?.data?.variables ?? ''].map(decoded);
  if (!text || variables === undefined) throw new Error("The project's file is no longer kept here. Copy your text.");
  return { text, variables };
}

/** @param {string} namespace */
export function editProjectPage(namespace) {
  if (!namespace) return missing();
  /** @type {any} */
  const state = draftState({ version: 0, removeOrphans: true }, toDraft);
  const show = (/** @type {import('./project.js').Project} */ { origin }) => {
    if (!origin) return empty('There is no file to edit', 'The project does not exist, or you may not read its Secret.');
    if (!origin.isEditable) return originLines(origin);
    hold(`begin ${location.hash}`, () => void Promise.resolve().then(working(state, () => begin(state, namespace, origin))));
    return outcome(state);
  };
  const { value, error } = polledProject(namespace);
  const editor = () => (state.rows ? reviewStep(state) : textStep(state, namespace));
  return [
    crumbs(['Workloads', link('workloads')], [namespace, link('project', namespace)]),
    top(`Edit ${namespace}`, []),
    mismatchNote(namespace, value),
    state.base ? editor() : whenAnswered({ value, error }, 'the project', show),
  ];
}

/**
 * @param {Record<string, unknown>} state
 * @param {string} namespace
 * @param {Origin} origin
 */
async function begin(state, namespace, { name, home, ignore }) {
  const base = await readSource(namespace);
  const defaults = { ...base, project: name, home: home ?? '', ignore: ignore.join(' ') };
  // A draft is compared with the source that it began with, so that the review notices updates since then.
  const draftBase = { text: state.baseText ?? base.text, variables: state.baseVariables ?? base.variables };
  Object.assign(state, { ...defaults, ...state }, { base: draftBase });
}

/** @param {import('./drafts.js').State} state */
function toDraft(state) {
  // Until the source has been loaded, the state holds only the restored draft.
  const base = state.base ?? { text: state.baseText, variables: state.baseVariables };
  const hasVariables = state.variables !== base.variables;
  if (state.text === base.text && !hasVariables) return undefined;
  const { fields, secrets } = formDraft(state, hasVariables);
  return { fields: { ...fields, baseText: base.text }, secrets: secrets && { ...secrets, baseVariables: base.variables } };
}

/**
 * @param {any} state
 * @param {string} namespace
 */
function textStep(state, namespace) {
  const onreview = working(state, async () => {
    const { text, variables } = state;
    state.kept = await readSource(namespace);
    state.lines = { text: compare(state.kept.text, text), variables: compare(state.kept.variables, variables) };
    state.plan = await composePlan({ text, isEdit: true, ...composeOptions(state) });
    state.rows = await preview(state.plan);
  });
  const discard = working(state, async () => {
    const base = await readSource(namespace);
    Object.assign(state, base, { base, version: state.version + 1, isRestored: false });
  });
  const cancel = () => {
    discardDraft(state.draftPage);
    location.hash = link('project', namespace);
  };
  return step(
    'Compose file',
    draftNotice(state, discard),
    textField('Compose file', state, { rows: 18 }),
    outcome(state),
    labelled('Variables (.env)', textField('Variables (.env)', state, { name: 'variables', rows: 5 })),
    projectFields(state),
    h('div.buttons.below', {}, button('Review', onreview, 'button.main'), button('Cancel', cancel)),
  );
}

/** @param {any} state */
function reviewStep(state) {
  const { base, kept, lines } = state;
  const part = (/** @type {string} */ title, /** @type {string[][]} */ changed, /** @type {boolean} */ isOpen) =>
    changed.some(([sign]) => sign !== ' ') && foldable(title, h('b', {}, title), () => difference(changed), isOpen);
  const overwrites = 'Someone else has updated the project since you began. This replaces their file and variables.';
  const intro = [
    !isEqual(base, kept) && notes([overwrites], 'bad'),
    // Variables may be passwords, so they are shown only to whoever opens them.
    h('div.source', {}, part('Compose file', lines.text, true), part('Variables', lines.variables, false)),
  ];
  return previewStep(state, { title: 'Review', verb: 'Update', done: 'Updated', intro });
}
