// The trash: what was deleted and can be brought back, and until when.

import { request } from './api.js';
import { ask, attempt } from './dialogs.js';
import { h } from './dom.js';
import { mayPost, polled } from './facts.js';
import { button, crumbs, empty, filter, foldable, notes, rows, soft, top, whenAnswered } from './parts.js';
import { link } from './routes.js';
import { mayUndo, undo } from './undo.js';
import { bytes, count, listed, moment, named } from './words.js';

const TRASH_LIFE_MS = 2000;
const EMPTY_PATH = '/skein/v1/empty-trash';

export function trashPage() {
  const answer = polled('/skein/v1/trash', TRASH_LIFE_MS);
  const { field, fits, text } = filter('Filter the trash');
  const show = ({ items, projects = [] }) => {
    const ofProjects = projects.map(project => ({ ...project, objects: project.items.map(index => items[index]) }));
    const others = items.filter(item => !item.project && !item.isSuperseded);
    const matches = entry => fits(entry.user, entry.contents, ...(entry.objects ?? [entry]).map(named));
    const shown = [...ofProjects, ...others].filter(matches).sort((a, b) => b.deletedMs - a.deletedMs);
    const row = entry => (entry.objects ? projectRow(entry) : objectRow(entry));
    const none = text ? empty('Nothing matches', 'Try fewer letters.') : empty('The trash is empty', '');
    return shown.length ? rows('ol.timeline.trash', shown, row) : none;
  };
  const isOffered = answer.value?.items.length > 0 && mayPost(EMPTY_PATH);
  return [
    crumbs(['History', link('history')]),
    top('Trash', [], field, isOffered && button('Empty the trash', emptyTrash)),
    whenAnswered(answer, 'the trash', show),
  ];
}

const about = ({ user, untilMs }) => soft(`${user ? `deleted by ${user}, ` : ''}kept until ${moment(untilMs)}`);
const mayReturn = objects => mayUndo(objects.map(object => ({ ...object, action: 'deleted' })));

/** How long a claim's data is kept, and the button that brings back only that. */
function dataLines(item, subject, label) {
  const { uid, data } = item;
  if (!data) return false;
  const kept = soft(`${subject}, ${bytes(data.bytes)} on ${listed(data.machines)}, is kept until ${moment(data.untilMs)}.`);
  return [kept, uid && mayReturn([item]) && button(label, () => undo(uid), 'button.plain')];
}

function objectRow(item) {
  const { operation, deletedMs, missing } = item;
  const data = dataLines(item, 'Its data', 'Bring back only this volume');
  return h(
    'li',
    { key: `${operation} ${named(item)}` },
    h('time', {}, moment(deletedMs)),
    h('div.name', {}, h('b', {}, named(item)), about(item), data, missing && notes([missing])),
    mayReturn([item]) && operation && button('Bring back', () => undo(operation)),
  );
}

function projectRow(project) {
  const { namespace, operation, deletedMs, contents, isUpdate, objects } = project;
  const key = `${operation} project ${namespace}`;
  const data = objects.map(item => dataLines(item, `The volume “${item.name}”`, `Bring back only “${item.name}”`));
  const missing = notes(objects.filter(item => item.missing).map(item => `${named(item)}: ${item.missing}`));
  const list = () => h('ul.soft', {}, objects.map(item => h('li', {}, named(item))));
  const folded = foldable(key, soft(count(objects.length, 'Kubernetes object')), list);
  return h(
    'li',
    { key },
    h('time', {}, moment(deletedMs)),
    h('div.name', {}, h('b', {}, `Project ${namespace}`), h('span', {}, contents), about(project), data, missing, folded),
    mayReturn(objects) && button(isUpdate ? 'Undo the update' : 'Bring back', () => undo(operation)),
  );
}

async function emptyTrash() {
  const lines = ['Deleted objects and the data of deleted volumes are gone for good. This cannot be undone.'];
  if (!(await ask({ title: 'Empty the trash?', lines, yes: 'Empty', harmful: true }))) return;
  await attempt(onwarning => request(EMPTY_PATH, { method: 'POST', body: {}, onwarning }), 'The trash is emptied.');
}
