// A terminal in a pod: connects to a shell, and passes on keys, pasted text, scrolling and its size.

import { connect } from './api.js';
import { embed, h } from './dom.js';
import { changed, draw, hold } from './drawing.js';
import { allowed } from './facts.js';
import { pasted, sequenceOf } from './keys.js';
import { button, pageState, section } from './parts.js';
import { PODS, objectPath, sub } from './resources.js';
import { paint } from './screen.js';
import { cluster } from './status.js';

const SHELL = 'export TERM=xterm-256color; if command -v bash >/dev/null; then exec bash; else exec sh; fi';
const ROWS = 24;
/** The emulator's bounds on the width, and on the lines that it keeps. */
const COLUMNS_LIMIT = 500;
const SCROLL_LIMIT = 1000;
const FEWEST_COLUMNS = 20;
/** How long a width must last before it counts, since narrowing cuts the ends of lines for good. */
const RESIZE_SETTLE_MS = 500;
/** Longer input is sent in pieces of this many characters. */
const INPUT_PIECES = /.{1,4096}/gsu;
/** How many messages wait for the connection; further ones are dropped. */
const WAITING_LIMIT = 256;
/** Stays in the text field, since a phone's keyboard reports Backspace only if there is something to delete. */
const FILLER = ' ';
/** Keys that a phone's keyboard lacks. */
const EXTRA_KEYS = [
  ['Esc', { key: 'Escape' }],
  ['Tab', { key: 'Tab' }],
  ['Ctrl+C', { key: 'c', ctrlKey: true }],
  ['Up', { key: 'ArrowUp' }],
  ['Down', { key: 'ArrowDown' }],
];
const HINT = 'To leave the terminal, press Shift+Tab, or Escape and then Tab. Shift+PageUp scrolls back.';

/** Over a WebSocket the API asks for both rights. */
export const mayOpenTerminal = namespace =>
  ['create', 'get'].map(verb => allowed(verb, sub(PODS, 'exec'), namespace)).every(Boolean);

/**
 * The section that offers a terminal in each running container, to those who may have one. With `first` it begins with
 * one open in that `container`, anew for each `opened`. `pod` is undefined if it is gone; an open terminal then stays.
 */
export function terminalSection(pod, first) {
  const initial = { container: first?.container, opened: first?.opened ?? 0 };
  const state = pageState(`terminal ${initial.opened}`, initial);
  /** The pod as it was when the terminal opened. */
  state.pod ??= pod;
  if (!state.pod || !mayOpenTerminal(state.pod.metadata.namespace)) return false;
  const choose = container => () => {
    Object.assign(state, { pod, container, opened: state.opened + 1 });
    draw();
    document.querySelector('.terminal textarea, .openers button')?.focus();
  };
  const running = cluster.silence ? [] : (pod?.status.containerStatuses ?? []).filter(({ state }) => state?.running);
  const opener = ({ name }) => button(running.length > 1 ? `Open terminal in ${name}` : 'Open terminal', choose(name));
  if (!state.container) return !first && running.length > 0 && section('Terminal', h('div.buttons.openers', {}, running.map(opener)));
  const { metadata } = state.pod;
  const terminal = hold(`terminal ${metadata.uid} ${state.opened}`, signal => new Terminal(metadata, state.container, signal));
  const extraKeys = EXTRA_KEYS.map(([text, key]) => button(text, () => terminal.press(key), 'button.extra'));
  const ending = terminal.ending && [terminal.ending.replace(/(?<!\.)$/, '.'), containerChange(state.pod, pod, state.container)].join(' ');
  return section(
    'Terminal',
    embed(terminal.element),
    h('p.line', { id: 'terminal-hint', role: 'status' }, ending ?? HINT),
    h('div.buttons.openers', {}, ending ? running.map(opener) : extraKeys, button('Close terminal', choose(undefined))),
  );
}

/** What has happened to a container between two states of its pod; empty if nothing. */
function containerChange(before, now, container) {
  const isGone = now?.metadata.uid !== before.metadata.uid || now.metadata.deletionTimestamp;
  if (isGone) return `Its pod ${before.metadata.name} was stopped or replaced.`;
  const [earlier, current] = [before, now].map(({ status }) => status.containerStatuses?.find(({ name }) => name === container));
  if (current?.restartCount > earlier?.restartCount) return `Its container ${container} has restarted.`;
  return current?.state?.running ? '' : `Its container ${container} has stopped.`;
}

class Terminal {
  /** Why the shell has ended; undefined while it runs. */
  ending;
  #screen = h('div.screen');
  /** One character, to measure. */
  #cell = h('span.cell', { 'aria-hidden': 'true' }, '0');
  #field;
  #socket;
  #waiting = [];
  #columns = 0;
  #modes = { scroll: 0 };
  #lastKey = '';

  constructor(metadata, container, signal) {
    const typing = { autocomplete: 'off', autocapitalize: 'off', autocorrect: 'off', spellcheck: 'false' };
    const labels = { 'aria-label': `Terminal in ${metadata.name}`, 'aria-describedby': 'terminal-hint' };
    this.#field = h('textarea', { rows: 1, wrap: 'off', ...typing, ...labels });
    this.element = h('div.terminal', { vars: { rows: ROWS } }, this.#screen, this.#cell, this.#field);
    this.#listenToField();
    this.#listenToPointer();
    const query = new URLSearchParams({ container, stdin: true, stdout: true, tty: true });
    for (const word of ['sh', '-c', SHELL]) query.append('command', word);
    this.#connect(`${objectPath(PODS, metadata)}/exec?${query}`, signal);
    let settling;
    const observer = new ResizeObserver(() => {
      clearTimeout(settling);
      settling = setTimeout(() => this.#resize(), RESIZE_SETTLE_MS);
    });
    observer.observe(this.#screen);
    signal.addEventListener('abort', () => observer.disconnect());
  }

  /** Types a key that is given like a key event. */
  press(key) {
    this.#type(sequenceOf(key, this.#modes.applicationCursor));
    this.#field.focus();
  }

  async #connect(path, signal) {
    const { socket, closed } = connect(path, 'skein.terminal', signal);
    this.#socket = socket;
    socket.onopen = () => {
      this.#resize();
      for (const message of this.#waiting.splice(0)) this.#send(message);
    };
    socket.onmessage = ({ data }) => this.#update(JSON.parse(data));
    const ended = reason => (reason ? `The shell has ended: ${reason}` : 'The shell has ended.');
    this.ending = await closed.then(ended, error => error.message);
    this.#field.readOnly = true;
    changed();
  }

  #update(update) {
    const { cursor, applicationCursor, bracketedPaste, scroll = 0 } = update;
    this.#modes = { applicationCursor, bracketedPaste, scroll };
    paint(this.#screen, update);
    if (!cursor) return;
    // An input method shows its suggestions beside the text field.
    this.#field.style.setProperty('--row', cursor[0]);
    this.#field.style.setProperty('--column', cursor[1]);
  }

  #send(message) {
    if (this.#socket.readyState === WebSocket.OPEN) this.#socket.send(JSON.stringify(message));
    else if (this.#waiting.length < WAITING_LIMIT) this.#waiting.push(message);
  }

  #resize() {
    if (this.#socket.readyState !== WebSocket.OPEN || !this.#screen.clientWidth) return;
    const fitting = Math.floor(this.#screen.clientWidth / this.#cell.getBoundingClientRect().width) || 0;
    const columns = Math.max(FEWEST_COLUMNS, Math.min(COLUMNS_LIMIT, fitting));
    if (columns !== this.#columns) this.#send({ size: [columns, ROWS] });
    this.#columns = columns;
  }

  #type(text) {
    this.#scrollBy(-SCROLL_LIMIT);
    for (const input of text.match(INPUT_PIECES) ?? []) this.#send({ input });
  }

  #scrollBy(linesBack) {
    const scroll = Math.max(0, Math.min(SCROLL_LIMIT, this.#modes.scroll + linesBack));
    if (scroll !== this.#modes.scroll) this.#send({ scroll });
    this.#modes.scroll = scroll;
  }

  #listenToField() {
    const field = this.#field;
    const takeText = () => {
      const { value } = field;
      field.value = FILLER;
      field.classList.remove('composing');
      const text = value.startsWith(FILLER) ? value.slice(FILLER.length) : value || '\x7f';
      if (text) this.#type(text.replaceAll('\n', '\r'));
    };
    field.value = FILLER;
    field.addEventListener('keydown', event => this.#onKey(event));
    field.addEventListener('input', event => event.isComposing || takeText());
    field.addEventListener('compositionstart', () => field.classList.add('composing'));
    field.addEventListener('compositionend', takeText);
    field.addEventListener('paste', event => {
      event.preventDefault();
      this.#type(pasted(event.clipboardData.getData('text/plain'), this.#modes.bracketedPaste));
    });
  }

  #onKey(event) {
    const { key, shiftKey } = event;
    const leaves = key === 'Tab' && (shiftKey || this.#lastKey === 'Escape');
    this.#lastKey = key;
    if (leaves || event.isComposing || this.ending) return;
    const pages = shiftKey && { PageUp: 1, PageDown: -1 }[key];
    const sequence = sequenceOf(event, this.#modes.applicationCursor);
    if (sequence === undefined) return;
    event.preventDefault();
    // The page's own shortcuts do not apply here.
    event.stopPropagation();
    if (pages) this.#scrollBy(pages * (ROWS - 1));
    else this.#type(sequence);
  }

  #listenToPointer() {
    let restPx = 0;
    let touchY = 0;
    const scroll = (event, backPx) => {
      // At the live end, scrolling further down moves the page.
      if (this.ending || (backPx < 0 && !this.#modes.scroll)) return;
      event.preventDefault();
      const linePx = this.#cell.getBoundingClientRect().height;
      restPx += backPx;
      this.#scrollBy(Math.trunc(restPx / linePx));
      restPx %= linePx;
    };
    const listen = (type, listener) => this.element.addEventListener(type, listener, { passive: false });
    // Taking the focus would drop a selection that the user wants to copy.
    listen('click', () => getSelection().isCollapsed && this.#field.focus());
    listen('wheel', event => scroll(event, -event.deltaY));
    listen('touchstart', event => (touchY = event.touches[0].clientY));
    listen('touchmove', event => {
      scroll(event, event.touches[0].clientY - touchY);
      touchY = event.touches[0].clientY;
    });
  }
}
