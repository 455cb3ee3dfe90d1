// Translates keys and pasted text into what xterm would send.

const ESC = '\x1b';
const CURSOR_KEYS = { ArrowUp: 'A', ArrowDown: 'B', ArrowRight: 'C', ArrowLeft: 'D', Home: 'H', End: 'F' };
const FIRST_FUNCTION_KEYS = { F1: 'P', F2: 'Q', F3: 'R', F4: 'S' };
const NUMBERED_KEYS = {
  ...{ Insert: 2, Delete: 3, PageUp: 5, PageDown: 6 },
  ...{ F5: 15, F6: 17, F7: 18, F8: 19, F9: 20, F10: 21, F11: 23, F12: 24 },
};
const PLAIN_KEYS = { Enter: '\r', Tab: '\t', Escape: ESC, Backspace: '\x7f' };
const CONTROL_KEYS = { ' ': '\0', '/': '\x1f', '?': '\x7f', Backspace: '\b' };

/** The sequence for a key event; undefined for plain text, and for keys that belong to the browser. */
export function sequenceOf({ key, ctrlKey = false, altKey = false, shiftKey = false, metaKey }, applicationCursor) {
  const isPaste = (ctrlKey && key.toLowerCase() === 'v') || (shiftKey && key === 'Insert');
  if (metaKey || isPaste) return undefined;
  const modifiers = 1 + shiftKey + 2 * altKey + 4 * ctrlKey;
  const letter = CURSOR_KEYS[key] ?? FIRST_FUNCTION_KEYS[key];
  if (letter && modifiers > 1) return `${ESC}[1;${modifiers}${letter}`;
  if (letter) return `${ESC}${applicationCursor || key in FIRST_FUNCTION_KEYS ? 'O' : '['}${letter}`;
  if (key in NUMBERED_KEYS) return `${ESC}[${NUMBERED_KEYS[key]}${modifiers > 1 ? `;${modifiers}` : ''}~`;
  // Windows reports AltGr, which types text, as both.
  if (ctrlKey && altKey) return undefined;
  if (ctrlKey) return controlSequence(key, shiftKey);
  if (key in PLAIN_KEYS) return (altKey ? ESC : '') + PLAIN_KEYS[key];
  // On a Mac the same key types signs such as @ and |.
  return altKey && /^[a-z0-9.]$/i.test(key) ? ESC + key : undefined;
}

function controlSequence(key, shiftKey) {
  if (shiftKey && /^[a-z]$/i.test(key)) return undefined;
  if (/^[a-z@[\\\]^_]$/i.test(key)) return String.fromCharCode(key.charCodeAt(0) & 0x1f);
  return CONTROL_KEYS[key] ?? PLAIN_KEYS[key];
}

/** What to send for pasted text. It loses its escapes, which could otherwise end the bracket and run as keys. */
export function pasted(text, isBracketed) {
  const plain = text.replaceAll(ESC, '').replace(/\r?\n/g, '\r');
  return isBracketed ? `${ESC}[200~${plain}${ESC}[201~` : plain;
}
