// What the pages on which one writes share: the text field, and work that takes a moment and may fail.

import { h } from './dom.js';
import { draw } from './drawing.js';
import { notes } from './parts.js';

/** A field for `state[name]`. Whoever else sets that also raises `state.version`, which replaces the field. */
export function textField(label, state, { name = 'text', rows = 22, placeholder } = {}) {
  const oninput = ({ target }) => {
    state[name] = target.value;
  };
  const typing = { autocomplete: 'off', autocapitalize: 'off', autocorrect: 'off', spellcheck: 'false', wrap: 'off' };
  const attributes = { key: `${name} ${state.version}`, 'aria-label': label, rows, placeholder, oninput, ...typing };
  return h('textarea.text', attributes, state[name]);
}

/** A button's action. It runs alone, and leaves its error in `state.error`. */
export const working = (state, work) => async () => {
  if (state.isBusy) return;
  Object.assign(state, { isBusy: true, error: undefined });
  draw();
  try {
    await work();
  } catch (error) {
    state.error = error.message;
  }
  state.isBusy = false;
  draw();
  // The pressed button may be gone, and the focus with it.
  document.querySelector(state.error ? '.failure' : 'main .step')?.focus();
};

/** Says that work goes on, or why it failed. */
export function outcome({ isBusy, error }) {
  if (isBusy) return h('p.loading', { role: 'status' }, 'Working…');
  return error && h('div.failure', { role: 'alert', tabindex: -1 }, notes(error.split('\n'), 'bad'));
}

/** One step of such a page. It gets the focus when work has led to it. */
export const step = (title, ...inside) =>
  h('section', { key: title }, h('h2.step', { tabindex: -1 }, title), inside);
