// Compares texts by line, and merges two edits of one object.

import { h } from './dom.js';
import { count } from './words.js';

/** How many equal lines are shown around a change. */
const CONTEXT_LINES = 3;
/** The most pairs of lines that are compared. Beyond that, all between the first and last change shows as replaced. */
const PAIRS_LIMIT = 4_000_000;
/** How many lines of a difference are shown. */
const SHOWN_LIMIT = 2000;
const TAGS = { '+': 'ins', '-': 'del', ' ': 'span' };

const linesOf = text => (text ? text.replace(/\n$/, '').split('\n') : []);
const signed = sign => line => [sign, line];

/** Pairs of a sign and a line, that lead from one text to the other. */
export function compare(before, after) {
  const [a, b] = [linesOf(before), linesOf(after)];
  const shorter = Math.min(a.length, b.length);
  let [head, tail] = [0, 0];
  while (head < shorter && a[head] === b[head]) head++;
  while (head + tail < shorter && a.at(-1 - tail) === b.at(-1 - tail)) tail++;
  const middle = align(a.slice(head, a.length - tail), b.slice(head, b.length - tail));
  return [...a.slice(0, head).map(signed(' ')), ...middle, ...a.slice(a.length - tail).map(signed(' '))];
}

/** By the longest common subsequence. */
function align(a, b) {
  if (a.length * b.length > PAIRS_LIMIT) return [...a.map(signed('-')), ...b.map(signed('+'))];
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  const lines = [];
  for (let i = 0, j = 0; i < a.length || j < b.length; ) {
    if (a[i] === b[j]) {
      lines.push([' ', a[i++]]);
      j++;
    } else if (j === b.length || (i < a.length && common[i + 1][j] >= common[i][j + 1])) lines.push(['-', a[i++]]);
    else lines.push(['+', b[j++]]);
  }
  return lines;
}

/** Shows what `compare` found. */
export function difference(lines) {
  const isNearChange = index =>
    lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some(([sign]) => sign !== ' ');
  const shown = [...lines.keys()].filter(isNearChange);
  const row = (index, turn) => {
    const [sign, line] = lines[index];
    return [turn > 0 && shown[turn - 1] < index - 1 && h('span.soft', {}, '  ⋯'), h(TAGS[sign], {}, `${sign} ${line}`)];
  };
  const more = shown.length - SHOWN_LIMIT;
  const rest = more > 0 && h('span.soft', {}, `and ${count(more, 'more line')}`);
  return h('pre.diff', {}, shown.slice(0, SHOWN_LIMIT).map(row), rest);
}

const isMap = value => typeof value === 'object' && value !== null && !Array.isArray(value);
const keysOf = (...maps) => [...new Set(maps.flatMap(Object.keys))];
const at = (map, key) => (Object.hasOwn(map, key) ? map[key] : undefined);

export function isEqual(a, b) {
  if (Array.isArray(a) && Array.isArray(b)) return a.length === b.length && a.every((one, i) => isEqual(one, b[i]));
  return isMap(a) && isMap(b) ? keysOf(a, b).every(key => isEqual(at(a, key), at(b, key))) : a === b;
}

/** A list whose items have distinct names, such as containers, as a map; else undefined. */
function byName(list = []) {
  if (!Array.isArray(list) || !list.every(item => typeof item?.name === 'string')) return undefined;
  const map = new Map(list.map(item => [item.name, item]));
  return map.size === list.length ? map : undefined;
}

/** Both edits of `base`. Where they differ `mine` stands, and the field's path is added to `clashes`. */
export function merge(base, mine, theirs, clashes, path = '') {
  if (isEqual(mine, base)) return theirs;
  if (isEqual(theirs, base) || isEqual(mine, theirs)) return mine;
  if (isMap(mine) && isMap(theirs)) {
    const maps = [isMap(base) ? base : {}, mine, theirs];
    const field = key => [key, merge(...maps.map(map => at(map, key)), clashes, path ? `${path}.${key}` : key)];
    return Object.fromEntries(keysOf(mine, theirs).map(field).filter(([, value]) => value !== undefined));
  }
  const lists = [base, mine, theirs].map(byName);
  if (mine && theirs && lists.every(Boolean)) {
    const item = name => merge(...lists.map(list => list.get(name)), clashes, `${path}[${name}]`);
    return [...new Set([...lists[1].keys(), ...lists[2].keys()])].map(item).filter(Boolean);
  }
  clashes.push(path);
  return mine;
}
