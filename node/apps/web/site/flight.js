// Draws the machines as a flight of geese: the leader is in front, and unreachable machines have fallen behind.

import { h, icon } from './dom.js';
import { link } from './routes.js';

/** Beyond this many machines the birds are small and have no names. */
const NAMED_LIMIT = 9;
/** How many birds fly, and how many trail; the list of machines has the others. */
const FLYING_LIMIT = 41;
const TRAILING_LIMIT = 18;

/** Names from front to back. It outlives a drawing, so that a new leader swaps places and nobody else moves. */
let order = [];

function arrange(names, leader) {
  const [present, placed] = [new Set(names), new Set(order)];
  order = [...order.filter(name => present.has(name)), ...names.filter(name => !placed.has(name))];
  const front = order.indexOf(leader);
  if (front > 0) [order[0], order[front]] = [order[front], order[0]];
  return front >= 0;
}

export function flight({ machines, leader }) {
  const small = machines.length > NAMED_LIMIT;
  const trailing = machines.filter(machine => !machine.reachable).slice(0, TRAILING_LIMIT);
  const hasLeader = arrange(machines.filter(machine => machine.reachable).map(({ name }) => name), leader?.name);
  // The front stays empty while nobody leads.
  const first = hasLeader ? 0 : 1;
  const flying = order.slice(0, FLYING_LIMIT);
  const columns = Math.max(1, Math.ceil((flying.length - 1 + first) / 2));
  const step = Math.min(21, (trailing.length ? 54 : 78) / columns);
  const rise = Math.min(16, 32 / columns);
  const places = new Map();
  flying.forEach((name, index) => {
    const column = Math.ceil((index + first) / 2);
    places.set(name, [88 - column * step, 49 + ((index + first) % 2 ? -1 : 1) * column * rise]);
  });
  const high = small ? 6 : 3;
  const wide = Math.ceil(trailing.length / high);
  trailing.forEach(({ name }, index) => {
    places.set(name, [9 + Math.floor(index / high) * (24 / wide), 18 + (index % high) * (88 / high)]);
  });
  // In the machines' own order, since an element that is moved does not glide.
  const birds = machines
    .filter(({ name }) => places.has(name))
    .map(machine => bird(machine, machine.name === leader?.name, places.get(machine.name), small));
  return h(small ? 'div.flight.small' : 'div.flight', { role: 'group', 'aria-label': 'Machines' }, birds);
}

function bird({ name, reachable }, leads, [x, y], small) {
  const word = !reachable ? 'unreachable' : leads && 'leads';
  const attributes = {
    key: name,
    href: link('machine', name),
    vars: { x: `${x.toFixed(1)}%`, y: `${y.toFixed(1)}%` },
    'aria-label': word ? `${name}, ${word}` : name,
    title: small && name,
  };
  return h(word ? `a.bird.${word}` : 'a.bird', attributes, icon('bird'), !small && h('span', {}, name));
}
