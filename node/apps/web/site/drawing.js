// Schedules drawing, and keeps connections open for just as long as the drawn page uses them.

/** The shortest time between two drawings that the cluster causes. */
const DRAW_PAUSE_MS = 200;

const held = new Map();
let used = new Set();
let drawPage = () => {};
let due = 0;

/** Sets the function that draws everything. */
export function drawWith(page) {
  drawPage = page;
}

/** Draws at once, and aborts whatever this drawing did not `hold`. */
export function draw() {
  clearTimeout(due);
  due = 0;
  used = new Set();
  drawPage();
  for (const [key, { stop }] of held) {
    if (used.has(key)) continue;
    stop.abort();
    held.delete(key);
  }
}

/** Draws soon. */
export function changed() {
  due ||= setTimeout(draw, DRAW_PAUSE_MS);
}

/** What `make(signal)` returned when `key` was first drawn. The signal aborts once a drawing goes without the key. */
export function hold(key, make) {
  used.add(key);
  if (!held.has(key)) {
    const stop = new AbortController();
    held.set(key, { stop, value: make(stop.signal) });
  }
  return held.get(key).value;
}

export const sleep = ms => new Promise(done => setTimeout(done, ms));
