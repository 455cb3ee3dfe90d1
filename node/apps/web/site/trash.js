// The trash: what was deleted and can be brought back, and until when.

import { request } from './api.js';
import { ask, attempt } from './dialogs.js';
import { h } from './dom.js';
import { mayPost, polled } from './facts.js';
import { button, crumbs, empty, filter, notes, rows, soft, top, whenAnswered } from './parts.js';
import { link } from './routes.js';
import { mayUndo, undo } from './undo.js';
import { bytes, listed, moment, named } from './words.js';

const TRASH_LIFE_MS = 2000;
const EMPTY_PATH = '/skein/v1/empty-trash';

export function trashPage() {
  const answer = polled('/skein/v1/trash', TRASH_LIFE_MS);
  const { field, fits, text } = filter('Filter the trash');
  const show = ({ items }) => {
    const shown = items.filter(item => fits(named(item), item.user)).sort((a, b) => b.deletedMs - a.deletedMs);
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

function row(item) {
  const { operation, uid, user, deletedMs, untilMs, data, missing } = item;
  const kept =
    data && `Its data, ${bytes(data.bytes)} on ${listed(data.machines)}, is kept until ${moment(data.untilMs)}.`;
  const about = soft(`${user ? `deleted by ${user}, ` : ''}kept until ${moment(untilMs)}`);
  const mayReturn = mayUndo([{ ...item, action: 'deleted' }]);
  const alone = mayReturn && data && uid && button('Bring back only this volume', () => undo(uid), 'button.plain');
  return h(
    'li',
    { key: `${operation} ${named(item)}` },
    h('time', {}, moment(deletedMs)),
    h('div.name', {}, h('b', {}, named(item)), about, kept && soft(kept), alone, missing && notes([missing])),
    mayReturn && operation && button('Bring back', () => undo(operation)),
  );
}

async function emptyTrash() {
  const lines = ['Deleted objects and the data of deleted volumes are gone for good. This cannot be undone.'];
  if (!(await ask({ title: 'Empty the trash?', lines, yes: 'Empty', harmful: true }))) return;
  await attempt(onwarning => request(EMPTY_PATH, { method: 'POST', body: {}, onwarning }), 'The trash is emptied.');
}
