// Edits a Secret's values in fields, byte for byte. A value stays in base64, and changes only when its own field does.

import { h } from './dom.js';
import { draw } from './drawing.js';
import { working } from './form.js';
import { button, labelled, soft } from './parts.js';
import { count } from './words.js';
import { decoded } from './yaml.js';

/**
 * @typedef {{ id: string, key: string, base64: string, lineBreak?: string }} SecretValue A new `id` replaces the fields.
 *   `lineBreak` is undefined if a text field cannot hold the value.
 * @typedef {{ values: SecretValue[] }} SecretState
 * @typedef {{ target: HTMLInputElement }} FieldEvent
 */

/** The API's limit for a whole Secret. */
const FILE_BYTES_LIMIT = 1 << 20;
const ROWS_LIMIT = 12;
const TYPING = { autocomplete: 'off', autocapitalize: 'off', autocorrect: 'off', spellcheck: 'false' };

/** @param {Uint8Array} bytes */
const toBase64 = bytes => btoa(Array.from(bytes, byte => String.fromCharCode(byte)).join(''));

/** @param {string} base64 */
const fromBase64 = base64 => Uint8Array.from(atob(base64), char => char.charCodeAt(0));

/**
 * A text field turns every line break into LF. That can be reversed only if the value has one kind of line break.
 * @param {string | undefined} text
 */
function lineBreakOf(text) {
  if (text === undefined) return undefined;
  if (!text.includes('\r')) return '\n';
  return /[\r\n]/.test(text.replaceAll('\r\n', '')) ? undefined : '\r\n';
}

/** @type {(key: string, base64: string) => SecretValue} */
const secretValue = (key, base64) => ({ id: crypto.randomUUID(), key, base64, lineBreak: lineBreakOf(decoded(base64)) });

/** @param {Record<string, string>} data */
export const valuesFromData = data => Object.entries(data).map(([key, base64]) => secretValue(key, base64));

/**
 * The `data` of a Secret. A row with neither key nor value is left out.
 * @param {SecretValue[]} values
 */
export function dataFromValues(values) {
  const data = new Map();
  for (const { key, base64 } of values.filter(({ key, base64 }) => key || base64)) {
    if (!key) throw new Error('A value has no key.');
    if (data.has(key)) throw new Error(`Two values have the key ${key}.`);
    data.set(key, base64);
  }
  return Object.fromEntries(data);
}

/** @param {SecretState} state */
export function secretFields(state) {
  const add = () => {
    state.values.push(secretValue('', ''));
    draw();
    /** @type {HTMLElement | null} */ (document.querySelector('.secret-values > li:last-child input'))?.focus();
  };
  return [
    h('ul.secret-values', {}, state.values.map(value => valueRow(state, value))),
    h('div.buttons.below', {}, button('Add a key', add)),
  ];
}

/**
 * @param {SecretState} state
 * @param {SecretValue} value
 */
function valueRow(state, value) {
  const name = value.key || 'the new key';
  const rename = (/** @type {FieldEvent} */ { target }) => {
    value.key = target.value.trim();
    draw();
  };
  const remove = () => {
    state.values = state.values.filter(other => other !== value);
    draw();
  };
  const removeButton = h('button.plain', { type: 'button', 'aria-label': `Remove ${name}`, onpress: remove }, 'Remove');
  return h(
    'li',
    { key: value.id },
    labelled('Key', h('input', { value: value.key, oninput: rename, ...TYPING })),
    value.lineBreak ? labelled('Value', valueField(value, name)) : h('p.field', {}, h('span', {}, 'Value'), 'Only a file can replace it.'),
    h('div.buttons', {}, soft(describe(value)), h('div.buttons', {}, fileButton(state, value, name), removeButton)),
  );
}

/**
 * @param {SecretValue} value
 * @param {string} name
 */
function valueField(value, name) {
  const text = new TextDecoder('utf-8', { ignoreBOM: true }).decode(fromBase64(value.base64)).replaceAll('\r\n', '\n');
  const oninput = (/** @type {FieldEvent} */ { target }) => {
    value.base64 = toBase64(new TextEncoder().encode(target.value.replaceAll('\n', value.lineBreak ?? '\n')));
    draw();
  };
  const rows = Math.min(text.split('\n').length, ROWS_LIMIT);
  return h('textarea.text', { 'aria-label': `Value of ${name}`, rows, wrap: 'off', oninput, ...TYPING }, text);
}

/**
 * @param {SecretState} state
 * @param {SecretValue} value
 * @param {string} name
 */
function fileButton(state, value, name) {
  const load = async (/** @type {File} */ file) => {
    if (file.size > FILE_BYTES_LIMIT) throw new Error(`${file.name} has more than 1 MiB, which is the most that a Secret holds.`);
    Object.assign(value, secretValue(value.key || file.name, toBase64(new Uint8Array(await file.arrayBuffer()))));
  };
  const oninput = (/** @type {FieldEvent} */ { target }) => {
    const file = target.files?.[0];
    if (file) working(state, () => load(file))();
  };
  return h('label.button.file', {}, 'From a file', h('input.unseen', { type: 'file', 'aria-label': `File for ${name}`, oninput }));
}

/**
 * What a field does not show, and what makes a password fail.
 * @param {SecretValue} value
 */
function describe({ base64, lineBreak }) {
  const bytes = atob(base64);
  const facts = [count(bytes.length, 'byte')];
  if (!lineBreak) facts.push(decoded(base64) === undefined ? 'binary' : 'mixed line breaks');
  if (lineBreak === '\r\n') facts.push('CRLF');
  if (lineBreak && bytes.endsWith('\n')) facts.push('ends with a line break');
  if (lineBreak && bytes.endsWith(' ')) facts.push('ends with a space');
  return facts.join(', ');
}
