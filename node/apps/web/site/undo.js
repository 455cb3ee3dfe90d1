// Shows what an operation changed, and undoes it after a preview.

import { request } from './api.js';
import { ask, tell, tellProgress } from './dialogs.js';
import { h } from './dom.js';
import { may } from './facts.js';
import { resourceOfKind } from './kinds.js';
import { disclosure, notes } from './parts.js';
import { startTask } from './resumable.js';
import { age, bytes, count, listed, moment, named, shortened } from './words.js';

const UNDO_PATH = '/skein/v1/undo';
/** A preview may wait for other nodes and for registries. */
const UNDO_TIMEOUT_MS = 600_000;
/** How many objects, fields of each, and characters of a value are shown. */
const CHANGES_LIMIT = 50;
const FIELDS_LIMIT = 30;
const VALUE_CHARS_LIMIT = 400;
/** Of how many kinds and namespaces the rights are asked before an undo is offered. The API checks the others. */
const RIGHTS_LIMIT = 8;
/** The right that it takes to reverse a change. */
const REVERSED_BY = { created: 'delete', changed: 'update', deleted: 'create' };
const TO_DO = { created: 'Creates', changed: 'Changes', deleted: 'Deletes' };
const DONE = { created: 'Created', changed: 'Changed', deleted: 'Deleted' };
/** The annotations by which a Compose project knows what it has written. They would bury what the user changed. */
const BOOKKEEPING = /"compose\.skein\.dev\/(hash|summary)"\]$/;
/** The annotation with the program that a service's image stood for. */
const PROGRAM = /^.*"image\.compose\.skein\.dev\/(.+)"\]$/;

let isUndoing = false;

export function mayUndo(changes) {
  const distinct = Map.groupBy(changes, ({ action, kind, namespace }) => `${action} ${kind} ${namespace}`);
  const rights = [...distinct.values()].slice(0, RIGHTS_LIMIT).map(([{ action, kind, namespace }]) => {
    const resource = resourceOfKind(kind);
    // A custom resource may have gone with its definition, which the same undo brings back.
    return resource ? may(REVERSED_BY[action], resource, namespace ?? '') : null;
  });
  return rights.includes(true) && rights.every(right => right || right === null);
}

/** Objects with their changed fields. */
export function changeList(changes, verbs = DONE) {
  const value = (tag, sign, text) =>
    typeof text === 'string' && h(tag, {}, `${sign} ${shortened(text, VALUE_CHARS_LIMIT)}`);
  const field = ({ path, from, to }) =>
    [h('span', {}, path.replace(PROGRAM, 'the image of $1')), value('del', '-', from), value('ins', '+', to)];
  const rest = (all, limit, noun) => all.length > limit && `and ${count(all.length - limit, `more ${noun}`)}`;
  const row = change => {
    const fields = (change.fields ?? []).filter(({ path }) => !BOOKKEEPING.test(path));
    const lines = [fields.slice(0, FIELDS_LIMIT).map(field), rest(fields, FIELDS_LIMIT, 'field')];
    const title = [`${verbs[change.action]} `, h('b', {}, named(change))];
    return h('li', {}, title, fields.length > 0 && h('pre.diff', {}, lines));
  };
  const more = rest(changes, CHANGES_LIMIT, 'object');
  return h('ul.changes', {}, changes.slice(0, CHANGES_LIMIT).map(row), more && h('li.soft', {}, more));
}

/** The steps of a plan: the node's sentences about services and volumes, with the objects folded away below them. */
export function stepList({ steps, outcomes }) {
  const lines = outcomes ?? [];
  if (!steps.length) return false;
  const objects = changeList(steps, TO_DO);
  if (!lines.length) return objects;
  const more = lines.length - CHANGES_LIMIT;
  const items = [lines.slice(0, CHANGES_LIMIT).map(line => h('li', {}, line)), more > 0 && h('li.soft', {}, `and ${more} more`)];
  return [h('ul.outcomes', {}, items), disclosure(count(steps.length, 'Kubernetes object'), objects)];
}

const post = body => request(UNDO_PATH, { method: 'POST', body, timeoutMs: UNDO_TIMEOUT_MS });

/** `verb` is that of the button that was pressed. */
export async function undo(id, verb = 'Undo') {
  if (isUndoing) return;
  isUndoing = true;
  try {
    const plan = await post({ id, dryRun: true });
    const planWithData = plan.snapshots?.length > 0 && (await post({ id, dryRun: true, withData: true }));
    const agreed = await agree(plan, planWithData, verb);
    if (!agreed) return;
    await startTask('undo', runUndo, { body: { id, ...agreed }, verb, knownWarnings: plan.warnings });
  } catch (error) {
    tell(error.message, { failed: true });
  } finally {
    isUndoing = false;
  }
}

export async function runUndo({ body, verb, knownWarnings }, sendOnce) {
  tellProgress(verb === 'Undo' ? 'Undoing…' : 'Rolling back…');
  try {
    const { done, whole, missing, warnings, pending = [] } = await sendOnce('undo', UNDO_PATH, body);
    if (!done) throw new Error(['Nothing was undone.', ...missing].join(' '));
    if (pending.length > 0) throw new Error(`The earlier state is not back: ${pending.join('; ')}.`);
    const extent = whole === false ? ' in part' : body.withData ? ', with its data' : '';
    const unseen = warnings.filter(warning => !knownWarnings.includes(warning));
    tell([`It is ${verb === 'Undo' ? 'undone' : 'rolled back'}${extent}.`, ...unseen].join(' '), { stays: unseen.length > 0 });
  } catch (error) {
    tell(error.message, { failed: true });
  }
}

export function volumeLine({ namespace, name, bytes: size, fate }) {
  return `The current volume of ${namespace}/${name}${typeof size === 'number' ? `, ${bytes(size)},` : ''} ${fate}.`;
}

function snapshotLine({ namespace, name, takenMs, bytes: size }) {
  const snapshot = `its snapshot from ${age(takenMs)} ago, ${bytes(size)}`;
  return `${namespace}/${name} returns to ${snapshot}, without what was written since.`;
}

const dataLine = note => `Data: ${note}.`;

const part = (title, texts, state) => texts.length > 0 && [h('h3', {}, title), notes(texts, state)];

/** What an undo with data does beyond the plain one, and the text of its button if any snapshot can return. */
function dataOffer(plain, verb, { snapshots, volumes, missing, restarts, leftAlone, dataNotes }) {
  const returning = snapshots.filter(({ returns }) => returns);
  const obstacles = missing.filter(text => !plain.missing.includes(text));
  if (!returning.length) return { content: part('The data cannot be restored', obstacles, 'bad') };
  const displaced = volumes.filter(({ uid }) => !plain.volumes.some(other => other.uid === uid));
  const content = [
    h('h3', {}, 'If you also restore the data'),
    h('p', {}, 'Choose this if the newer version has migrated the data.'),
    notes([...returning.map(snapshotLine), ...displaced.map(volumeLine), ...(dataNotes ?? []).map(dataLine)]),
    part('Left unchanged', leftAlone.filter(text => !plain.leftAlone.includes(text)), 'busy'),
    restarts.length > 0 && h('p.soft', {}, `That restarts ${listed(restarts.map(named))}.`),
    part('Data that cannot be restored', obstacles, 'bad'),
  ];
  return { content, further: `${verb}${missing.length > 0 ? ' the rest' : ''} with data` };
}

/** Resolves to the options of the undo, or to undefined if the user does not want it. */
async function agree(plan, planWithData, verb) {
  const { operation, steps, leftAlone, missing, warnings, volumes = [], restarts = [], dataNotes } = plan;
  const partial = missing.length > 0;
  const { content: data, further } = planWithData ? dataOffer(plan, verb, planWithData) : {};
  const content = h(
    'div.wide',
    {},
    stepList(plan),
    part('Cannot be restored', missing, 'bad'),
    part('Volumes that it deletes', volumes.map(volumeLine), 'bad'),
    part('Pods that it restarts', restarts.map(named), 'busy'),
    part('Left unchanged', leftAlone, 'busy'),
    // The second button replaces the advice to use that flag.
    notes(warnings.filter(warning => !(further && warning.endsWith('--with-data')))),
    // A long question is scrolled to its buttons, so this must stand next to them.
    data,
  );
  const nothing = further ? 'Only the data is left to restore.' : 'There is nothing left to undo.';
  const lines = [
    `By ${operation.user} at ${moment(operation.timeMs)}: ${operation.summary}.`,
    !steps.length && nothing,
    // With two buttons, these would read as if they held for both.
    ...(further ? [] : (dataNotes ?? []).map(dataLine)),
  ];
  const yes = steps.length > 0 && `${verb}${partial ? ' the rest' : ''}${further ? ', keep the data' : ''}`;
  const harmful = partial || volumes.length > 0 || steps.some(({ action }) => action === 'deleted');
  const title = `${verb} ${(verb !== 'Undo' && operation.project?.namespace) || 'this'}?`;
  const answer = await ask({ title, lines, content, yes, further, harmful });
  if (further && answer === further) return { withData: true, partial: planWithData.missing.length > 0, version: planWithData.version };
  return answer && { partial, version: plan.version };
}
