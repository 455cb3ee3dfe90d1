// Asks before a change, and says what came of it.

import { h, morph } from './dom.js';
import { button, notes } from './parts.js';

/** How long a success is shown. Failures and warnings stay until they are closed. */
const NOTICE_MS = 6000;
/** The most that a number field takes, unless it starts higher: a guard against a slipped digit. */
const NUMBER_LIMIT = 500;

const notice = document.getElementById('notice');
const dialog = document.getElementById('ask');
let noticeTimer = 0;

export const dismiss = () => notice.replaceChildren();

/** Shows a message in place of the last one. */
export function tell(text, { failed = false, isBusy = false, stays = failed || isBusy } = {}) {
  const bar = isBusy && h('progress', { 'aria-label': 'In progress' });
  const parts = [h('div', {}, h('p', {}, text), bar), button('Close', dismiss, 'button.plain')];
  // Morphing keeps the bar's animation running.
  morph(notice, h('div', { id: 'notice', role: 'status' }, h(failed ? 'div.note.failed' : 'div.note', {}, parts)));
  clearTimeout(noticeTimer);
  if (!stays) noticeTimer = setTimeout(dismiss, NOTICE_MS);
}

/** Shows the current step of an operation, until the next message replaces it. */
export const tellProgress = text => tell(text, { isBusy: true });

/** Runs `change(onwarning)` and tells the outcome. `success` is a text, or makes one of the response. Resolves to whether it worked. */
export async function attempt(change, success) {
  const warnings = [];
  try {
    const response = await change(warning => warnings.push(`Warning: ${warning}`));
    tell([typeof success === 'function' ? success(response) : success, ...warnings].join(' '), { stays: warnings.length > 0 });
    return true;
  } catch (error) {
    tell(error.message, { failed: true });
    return false;
  }
}

/**
 * Asks one question. Resolves to `true`, or to the chosen number if `number` is given; to undefined if cancelled.
 * `content` is shown below the lines, and its fields must be valid. Without `yes` there is nothing to agree to.
 * A `harmful` one begins with the focus on Cancel. `further` is the text of a second answer that goes further, and is
 * what that resolves to. With `onsubmit`, the dialog stays open with all that was typed until that function has succeeded, and shows its
 * errors. The question then resolves to its result.
 */
export function ask({ title, lines, yes, further, harmful = false, number, content, onsubmit = undefined }) {
  let answer;
  const closeWith = value => {
    // The user may have cancelled meanwhile, and opened another dialog.
    if (!dialog.open || !body.isConnected) return;
    answer = value;
    dialog.close();
  };
  const status = h('div', { role: 'status' });
  const submit = submitter(onsubmit, status, closeWith);
  const accept = () => {
    if (![...dialog.querySelectorAll('input')].every(input => input.reportValidity())) return;
    if (onsubmit) submit();
    else closeWith(field ? field.valueAsNumber : true);
  };
  const field = number !== undefined && numberField(number);
  const cancel = button(yes || further ? 'Cancel' : 'Close', () => dialog.close());
  const confirm = yes && button(yes, accept, harmful ? 'button.harmful' : 'button.main');
  const body = h('div', {}, lines.filter(Boolean).map(line => h('p', {}, line)), field && stepper(field), content, onsubmit && status);
  const buttons = h('div.buttons', {}, cancel, confirm, further && button(further, () => closeWith(further), 'button.harmful'));
  dialog.replaceChildren(h('h2', { id: 'ask-title' }, title), body, buttons);
  dialog.showModal();
  const first = [...dialog.querySelectorAll('input')].find(input => !input.closest('[hidden]'));
  (first ?? (harmful || further || !yes ? cancel : confirm)).focus();
  first?.select();
  dialog.onkeydown = event => {
    if (event.key !== 'Enter' || event.isComposing || !event.target.matches('input')) return;
    // Otherwise the same key presses the button that gets the focus back.
    event.preventDefault();
    accept();
  };
  return new Promise(resolve => {
    dialog.onclose = () => resolve(answer);
  });
}

/** A function that runs `work` unless that is running already, and shows in `status` that it runs or why it has failed. */
function submitter(work, status, onsuccess) {
  let isRunning = false;
  return async () => {
    if (isRunning) return;
    isRunning = true;
    status.replaceChildren(h('p', {}, 'Working…'));
    try {
      onsuccess(await work());
    } catch (error) {
      status.replaceChildren(failure(error));
    }
    isRunning = false;
  };
}

export function messageOf(error) {
  const message = error instanceof Error ? error.message : String(error);
  return message.endsWith('.') ? message : `${message}.`;
}

export const failure = error => h('div.failure', {}, notes([messageOf(error)], 'bad'));

function numberField(value) {
  const range = { min: 0, max: Math.max(NUMBER_LIMIT, value), required: true };
  return h('input', { type: 'number', inputmode: 'numeric', 'aria-label': 'How many', value, ...range });
}

function stepper(field) {
  const step = (text, label, onpress) => h('button', { type: 'button', 'aria-label': label, onpress }, text);
  const fewer = step('−', 'One fewer', () => field.stepDown());
  return h('div.stepper', {}, fewer, field, step('+', 'One more', () => field.stepUp()));
}
