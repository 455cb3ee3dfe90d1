// Shows events, one row for each object that something happened to.

import { h } from './dom.js';
import { draw } from './drawing.js';
import { empty, filter, pageState, rows, section, soft, top, whenLoaded } from './parts.js';
import { EVENTS } from './resources.js';
import { linkTo } from './routes.js';
import { watched, watchedWidely } from './watch.js';
import { clock, count, shortened } from './words.js';

/** How many of an object's messages are shown, the newest, and how many characters of each. */
const MESSAGES_LIMIT = 4;
const MESSAGE_CHARS_LIMIT = 600;
/** How many rows the page of an object shows before "Show more". */
const ABOUT_LIMIT = 8;

const timeOf = event => event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;
const objectOf = event => event.involvedObject ?? {};

export function eventsPage() {
  const list = watchedWidely(EVENTS);
  const { field, fits, text } = filter('Filter events');
  const state = pageState('events', { onlyWarnings: true });
  const choice = (label, onlyWarnings) => {
    const onpress = () => {
      state.onlyWarnings = onlyWarnings;
      draw();
    };
    return h('button', { type: 'button', 'aria-pressed': `${state.onlyWarnings === onlyWarnings}`, onpress }, label);
  };
  const choices = [choice('Warnings', true), choice('All', false)];
  const shown = list.items
    .filter(event => !state.onlyWarnings || event.type === 'Warning')
    .filter(event => fits(objectOf(event).name, event.metadata.namespace, event.reason, event.message));
  const none = empty(state.onlyWarnings ? 'No warnings' : 'No events', text ? 'None matches the filter.' : '');
  return [
    top('Events', [], field, h('div.choices', { role: 'group', 'aria-label': 'Which events' }, choices)),
    whenLoaded(list, 'events', () => (shown.length ? eventList(shown) : none)),
  ];
}

/** The section with a namespace's events about the objects for which `fits` holds. */
export function eventsAbout(namespace, fits) {
  const found = watched(EVENTS, namespace).items.filter(event => fits(objectOf(event)));
  return found.length > 0 && section('Events', eventList(found, ABOUT_LIMIT));
}

function eventList(events, limit) {
  const newestFirst = events.toSorted((a, b) => Date.parse(timeOf(b)) - Date.parse(timeOf(a)));
  const groups = Map.groupBy(newestFirst, event => {
    const { kind, namespace, name } = objectOf(event);
    return `${kind}/${namespace}/${name}`;
  });
  return rows('ol.events', [...groups], row, limit);
}

function row([key, events]) {
  const [object, time] = [objectOf(events[0]), timeOf(events[0])];
  const href = linkTo(object);
  const omitted = events.length - MESSAGES_LIMIT;
  const more = omitted > 0 && h('p.soft', {}, `and ${count(omitted, 'earlier event')}`);
  const place = [object.kind, object.namespace].filter(Boolean).join(' in ');
  return h(
    'li',
    { key },
    h('time', { datetime: time, title: time }, clock(time)),
    h('div.name', {}, h(href ? 'a' : 'span', { href }, object.name || 'unnamed'), soft(place)),
    h('div.messages', {}, events.slice(0, MESSAGES_LIMIT).reverse().map(message), more),
  );
}

function message({ type, reason, message = '', count: times }) {
  const isWarning = type === 'Warning';
  return h(
    'p',
    {},
    h(isWarning ? 'b.warning' : 'span.soft', {}, isWarning && h('span.unseen', {}, 'Warning: '), reason),
    ` ${shortened(message, MESSAGE_CHARS_LIMIT)}`,
    times > 1 && soft(` (${times} times)`),
  );
}
