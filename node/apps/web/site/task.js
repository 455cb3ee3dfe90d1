// The dialogs of an action that takes a while: getting its plan, agreeing to that, and following it to its end.

import { Failure, isUnanswered } from './api.js';
import { ask, failure, messageOf, tell } from './dialogs.js';
import { h, morph } from './dom.js';
import { changed, sleep } from './drawing.js';
import { expireFacts } from './facts.js';
import { labelled, notes } from './parts.js';

/**
 * @typedef {(...content: unknown[]) => void} Show Replaces what the dialog says.
 * @typedef {{ text: string, details?: unknown, isWarning?: boolean }} Outcome
 * @typedef {{ title: string, lines: unknown[], yes?: string, harmful?: boolean, content?: unknown }} Question
 */

export { messageOf };

const POLL_MS = 500;
/** For how long a machine may be silent while an action is followed. A daemon restarts in less. */
const SILENCE_LIMIT_MS = 20_000;

/**
 * Resolves to whether the user agrees.
 * @param {Question} question
 */
export const confirm = async question => Boolean(await ask(/** @type {Parameters<typeof ask>[0]} */ (question)));

/**
 * Asks for a form, which stays open until `onsubmit` has succeeded. Resolves to the result of that, or to undefined if the user cancels.
 * @template T
 * @param {Question} question
 * @param {() => Promise<T>} onsubmit
 * @returns {Promise<T | undefined>}
 */
export const fillIn = (question, onsubmit) => ask(/** @type {any} */ ({ ...question, onsubmit }));

/**
 * A labelled input, with its `row` and the `input` itself.
 * @param {string} label
 * @param {Record<string, unknown>} [attributes]
 */
export function field(label, attributes) {
  const typing = { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' };
  const input = /** @type {HTMLInputElement} */ (h('input', { ...typing, ...attributes }));
  return { input, row: labelled(label, input) };
}

/**
 * Reads a field and empties it: a closed dialog stays in the document.
 * @param {{ input: HTMLInputElement }} secret
 */
export function takeSecret({ input }) {
  const { value } = input;
  input.value = '';
  return value;
}

/** @param {string} title */
function open(title) {
  const frame = (/** @type {unknown[]} */ content) => h('div.task.wide', { role: 'status' }, content);
  const place = frame([h('p', {}, 'Working…')]);
  const dialog = {
    isOpen: true,
    /** @type {Show} */
    show: (...content) => morph(place, frame(content)),
    closed: confirm({ title, lines: [], content: place }).then(() => {
      dialog.isOpen = false;
    }),
  };
  return dialog;
}

/**
 * Resolves to what `work` finds out without changing anything. Undefined: the user has left, or has been shown why it failed.
 * @template T
 * @param {string} title
 * @param {() => Promise<T>} work
 * @returns {Promise<T | undefined>}
 */
export async function prepare(title, work) {
  const dialog = open(title);
  try {
    const found = await work();
    if (!dialog.isOpen) return undefined;
    /** @type {HTMLDialogElement} */ (document.getElementById('ask')).close();
    await dialog.closed;
    return found;
  } catch (error) {
    dialog.show(failure(error));
    return undefined;
  }
}

/**
 * Shows an action's progress and its outcome. If the user closes the dialog, it goes on, and its outcome comes as a notice.
 * @param {string} title
 * @param {(show: Show) => Promise<Outcome>} work
 */
export async function follow(title, work) {
  const dialog = open(title);
  try {
    const { text, details, isWarning = false } = await work(dialog.show);
    dialog.show(h('div.outcome', {}, notes([text], isWarning ? 'busy' : 'ok')), details);
    if (!dialog.isOpen) tell(text, { stays: true });
  } catch (error) {
    dialog.show(failure(error));
    if (!dialog.isOpen) tell(`${title}: ${messageOf(error)}`, { failed: true });
  }
  expireFacts();
  changed();
}

/**
 * Resolves to the first truthy result of `look`, which throws once there is no point in waiting.
 * @template T
 * @param {() => Promise<T | false | undefined>} look
 * @returns {Promise<T>}
 */
export async function until(look) {
  for (let answeredAt = Date.now(); ; await sleep(POLL_MS)) {
    try {
      const found = await look();
      if (found) return found;
      answeredAt = Date.now();
    } catch (error) {
      if (!(error instanceof Failure && isUnanswered(error))) throw error;
      if (Date.now() - answeredAt < SILENCE_LIMIT_MS) continue;
      throw new Error(`The connection was lost, so the end is not known. ${error.message}`, { cause: error });
    }
  }
}

/**
 * A function that throws once it has been given the same text for too long, and otherwise shows it.
 * @param {Show} show
 * @param {number} limitMs
 */
export function progress(show, limitMs) {
  let last = { text: '', sinceMs: Date.now() };
  return (/** @type {string} */ text) => {
    if (text !== last.text) last = { text, sinceMs: Date.now() };
    if (Date.now() - last.sinceMs > limitMs) throw new Error(`Nothing has happened for ${limitMs / 1000} s: ${text}`);
    show(h('p', {}, text));
    return undefined;
  };
}
