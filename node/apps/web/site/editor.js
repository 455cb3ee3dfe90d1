// Edits one object as YAML, or a Secret's values in fields: write, review the difference, save.
//
// Nobody's edit is overwritten unseen. Each save names the version that it was compared with, and an object that differs
// from the one that the edit began with leads to a view of both edits. A change of its status does not count.

import { readIfThere, request } from './api.js';
import { tell } from './dialogs.js';
import { compare, difference, isEqual, merge } from './diff.js';
import { h } from './dom.js';
import { draftNotice, outcome, step, textField, working } from './form.js';
import { button, foldable, notes } from './parts.js';
import { dataFromValues, secretFields, valuesFromData } from './secret-fields.js';
import { listed } from './words.js';
import { LAST_APPLIED, isSecret, parse, print, readable, withoutManagedState } from './yaml.js';

/** How often a save is tried while the object's version keeps changing under it. */
const TRIES_LIMIT = 4;
const CONFLICT = 409;

/** Begins an edit. `state.base` is set until it ends. */
export async function beginEdit(state, object) {
  const base = withoutManagedState(object);
  const form = await formOf(base);
  Object.assign(state, { base, baseText: form.text, ...form, version: state.version + 1 });
  Object.assign(state, { isRestored: false, review: undefined, meeting: undefined });
}

/** Resolves to the `text` and the `values` that the editor shows of an object. YAML would change a value that is typed without quotes. */
async function formOf(object) {
  const { data, ...rest } = object;
  const [text] = await print(isSecret(object) ? rest : object);
  return { text, values: isSecret(object) ? valuesFromData(data) : undefined };
}

/** Resolves to the object that the editor's form describes. */
async function objectOf({ text, values }) {
  const { objects = [] } = await parse(text);
  if (objects.length !== 1) throw new Error('The text must be one object. To add others, use Deploy.');
  const [object] = objects;
  if (!values) return object;
  if ('data' in object || 'stringData' in object) throw new Error("Enter a Secret's values in the fields, not in the YAML.");
  return { ...object, data: dataFromValues(values) };
}

export function toDraft({ base, baseText, text, values }) {
  if (!base) return undefined;
  const hasNewValues = values && !isEqual(values.map(({ key, base64 }) => [key, base64]), Object.entries(base.data));
  if (text === baseText && !hasNewValues) return undefined;
  const form = { base, baseText, text, values };
  return values ? { secrets: form } : { fields: form };
}

const printReadable = (...objects) => print(...objects.map(readable));

/** Sends the edit, or fills `state.meeting` and resolves to undefined if someone else has changed the object. */
async function submit(state, path, mine, isDry) {
  for (let tries = 1; ; tries++) {
    const current = await readIfThere(path);
    if (!current) throw new Error('It was deleted meanwhile. Copy your text, or bring it back from the trash.');
    const theirs = withoutManagedState(current);
    if (!isEqual(theirs, state.base)) return meet(state, mine, theirs);
    const { uid, resourceVersion, annotations } = current.metadata;
    const body = { ...mine, metadata: { ...mine.metadata, uid, resourceVersion }, status: current.status };
    const applied = annotations?.[LAST_APPLIED];
    if (applied) body.metadata.annotations = { [LAST_APPLIED]: applied, ...body.metadata.annotations };
    const warnings = [];
    const query = `?fieldManager=skein-ui&fieldValidation=Strict${isDry ? '&dryRun=All' : ''}`;
    try {
      const saved = await request(path + query, { method: 'PUT', body, onwarning: text => warnings.push(text) });
      return { saved, warnings };
    } catch (error) {
      if (error.status !== CONFLICT || tries === TRIES_LIMIT) throw error;
    }
  }
}

async function meet(state, mine, theirs) {
  const clashes = [];
  const both = merge(state.base, mine, theirs, clashes);
  const [base, own, other] = await printReadable(state.base, mine, theirs);
  state.meeting = { theirs, form: await formOf(both), clashes, own: compare(base, own), other: compare(base, other) };
  state.review = undefined;
}

async function review(state, path) {
  const mine = await objectOf(state);
  const tried = await submit(state, path, mine, true);
  if (!tried) return;
  const lines = compare(...(await printReadable(state.base, withoutManagedState(tried.saved))));
  state.review = { mine, lines, warnings: tried.warnings };
}

async function save(state, path) {
  const done = await submit(state, path, state.review.mine, false);
  if (!done) return;
  const warnings = done.warnings.map(warning => `Warning: ${warning}`);
  tell([`${done.saved.metadata.name} is saved.`, ...warnings].join(' '), { stays: warnings.length > 0 });
  state.base = undefined;
}

/** The editor of the object at `path`. */
export function editor(state, path) {
  const set = fields => working(state, () => Object.assign(state, fields));
  const buttons = (...all) => [outcome(state), h('div.buttons.below', {}, all)];
  if (state.meeting) {
    const { theirs, form, clashes, own, other } = state.meeting;
    const keepBoth = working(state, () => {
      Object.assign(state, { base: theirs, ...form, version: state.version + 1, meeting: undefined });
      return review(state, path);
    });
    const side = (title, lines) => h('div', {}, h('h3', {}, title), difference(lines));
    const clash = `You both changed ${listed(clashes)}. If you continue, your value replaces theirs.`;
    return step(
      'Someone else has changed it meanwhile',
      h('p.soft', {}, 'Nothing is saved yet.'),
      h('div.pair', {}, side('Their change', other), side('Your change', own)),
      notes(clashes.length ? [clash] : []),
      buttons(button('Add mine to theirs', keepBoth, 'button.main'), button('Discard mine', set({ base: undefined }))),
    );
  }
  if (state.review) {
    const { lines, warnings } = state.review;
    const differs = lines.some(([sign]) => sign !== ' ');
    return step(
      'Review',
      differs ? difference(lines) : h('p.soft', {}, 'This changes nothing.'),
      notes(warnings),
      buttons(
        differs && button('Save', working(state, () => save(state, path)), 'button.main'),
        button('Back', set({ review: undefined })),
      ),
    );
  }
  const next = button('Review', working(state, () => review(state, path)), 'button.main');
  const cancel = set({ base: undefined });
  const fields = state.values ? secretForm(state) : textField('YAML', state);
  return step('Edit', draftNotice(state, cancel), fields, buttons(next, button('Cancel', cancel)));
}

function secretForm(state) {
  const yaml = foldable('metadata', 'Labels and annotations', () => textField('YAML', state, { rows: 10 }), state.text !== state.baseText);
  return [secretFields(state), h('div.options', {}, yaml)];
}
