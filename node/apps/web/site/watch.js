// Keeps lists of objects up to date by watches, for as long as a page shows them.

import { stream } from './api.js';
import { changed, hold, sleep } from './drawing.js';
import { allowed, widestNamespace } from './facts.js';
import { listPath } from './resources.js';
import { session } from './session.js';

/** How many objects a list keeps; further ones are left out, and the list is marked as `cut`. */
const OBJECTS_LIMIT = 20_000;
/** A watch that ends is started again for as long as it is shown, after a pause that doubles between these. */
const FIRST_PAUSE_MS = 500;
const LONGEST_PAUSE_MS = 8000;
/** The watch begins with what exists and marks the end of that, which saves a list request. */
const QUERY = 'watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true';
const INITIAL_END = 'k8s.io/initial-events-end';

/**
 * The objects of a namespace, or of all for '': `{ items, loaded, forbidden, cut, error }`.
 * `name` narrows it to one object.
 */
export function watched(resource, namespace, name) {
  const right = namespace === undefined ? undefined : allowed('watch', resource, namespace);
  if (!right) return { items: [], loaded: right === false, forbidden: right === false };
  const selector = name ? `&fieldSelector=${encodeURIComponent(`metadata.name=${name}`)}` : '';
  const path = `${listPath(resource, namespace)}?${QUERY}${selector}`;
  const { objects, ...rest } = hold(`watch ${session.machine} ${path}`, signal => {
    const list = { objects: new Map(), loaded: false };
    follow(path, list, signal);
    return list;
  });
  return { items: [...objects.values()], ...rest };
}

/** The objects of all namespaces, or of the user's own where that is all that is allowed. */
export const watchedWidely = resource => watched(resource, widestNamespace('watch', resource));

async function follow(path, list, signal) {
  let pauseMs = FIRST_PAUSE_MS;
  while (!signal.aborted) {
    // The old objects stay on the page until the new ones are complete.
    const objects = new Map();
    const online = line => {
      const { type, object } = JSON.parse(line);
      const { uid, annotations } = object.metadata ?? {};
      if (type === 'ERROR') return;
      if (type === 'BOOKMARK') {
        if (!annotations?.[INITIAL_END]) return;
        Object.assign(list, { objects, loaded: true, error: undefined });
        pauseMs = FIRST_PAUSE_MS;
      } else if (type === 'DELETED') objects.delete(uid);
      else if (objects.size < OBJECTS_LIMIT || objects.has(uid)) objects.set(uid, object);
      list.cut = objects.size >= OBJECTS_LIMIT;
      changed();
    };
    await stream(path, online, signal).catch(error => {
      list.error = error;
      changed();
    });
    await sleep(pauseMs);
    pauseMs = Math.min(pauseMs * 2, LONGEST_PAUSE_MS);
  }
}
