// Keeps lists of objects up to date by watches, for as long as a page shows them.

import { readIfThere, stream } from './api.js';
import { changed, hold, sleep } from './drawing.js';
import { COMBINED_NAMESPACES_LIMIT, fact, polled, review, widestNamespace } from './facts.js';
import { listPath, objectPath } from './resources.js';
import { session } from './session.js';

/** How many objects a list keeps; further ones are left out, and the list is marked as `cut`. */
const OBJECTS_LIMIT = 20_000;
/** A watch that ends is started again for as long as it is shown, after a pause that doubles between these. */
const FIRST_PAUSE_MS = 500;
const LONGEST_PAUSE_MS = 8000;
/** The watch begins with what exists and marks the end of that, which saves a list request. */
const QUERY = 'watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true';
/** How often objects are read again for a user who may not watch them. */
const POLL_MS = 3000;
const INITIAL_END = 'k8s.io/initial-events-end';

/**
 * The objects of a namespace, of an array of them, or of all for '': `{ items, loaded, forbidden, cut, error }`.
 * `name` narrows it to one object.
 */
export function watched(resource, namespace, name) {
  if (namespace === undefined) return { items: [], loaded: false };
  if (Array.isArray(namespace)) return combined(namespace, one => watched(resource, one, name));
  const mayWatch = review('watch', resource, namespace);
  if (mayWatch.value) return watchedList(resource, namespace, name);
  if (mayWatch.value === undefined) return { items: [], loaded: false, error: mayWatch.error };
  // A namespace counts as inside itself, so a role in it can grant reading it.
  const scope = resource.plural === 'namespaces' && !resource.group ? name : namespace;
  const mayRead = name ? review('get', resource, scope, name) : review('list', resource, namespace);
  if (mayRead.value) return name ? polledObject(resource, namespace, name) : polledList(resource, namespace);
  const forbidden = mayRead.value === false;
  return { items: [], loaded: forbidden, forbidden, error: mayRead.error };
}

/** The objects of the chosen namespace, or of all in which the user may list them. */
export function watchedWidely(resource) {
  const namespace = widestNamespace('list', resource);
  if (namespace === undefined) return { items: [], loaded: false, error: review('list', resource).error };
  return watched(resource, namespace);
}

/** One list from those of several namespaces. It is forbidden only if all of them are. */
function combined(namespaces, listOf) {
  const lists = namespaces.slice(0, COMBINED_NAMESPACES_LIMIT).map(listOf);
  const hasMoreNamespaces = namespaces.length > lists.length;
  return {
    items: lists.flatMap(list => list.items),
    loaded: lists.every(list => list.loaded),
    forbidden: !hasMoreNamespaces && lists.every(list => list.forbidden),
    cut: lists.some(list => list.cut),
    error: lists.find(list => list.error)?.error,
    hasMoreNamespaces,
  };
}

function polledList(resource, namespace) {
  const { value, error } = polled(`${listPath(resource, namespace)}?limit=${OBJECTS_LIMIT}`, POLL_MS);
  return { items: value?.items ?? [], loaded: Boolean(value), cut: Boolean(value?.metadata.continue), error };
}

function polledObject(resource, namespace, name) {
  const path = objectPath(resource, { namespace, name });
  const load = async () => [await readIfThere(path)].filter(Boolean);
  const { value, error } = fact(`${session.machine} object ${path}`, load, POLL_MS);
  return { items: value ?? [], loaded: Boolean(value), error };
}

function watchedList(resource, namespace, name) {
  const selector = name ? `&fieldSelector=${encodeURIComponent(`metadata.name=${name}`)}` : '';
  const path = `${listPath(resource, namespace)}?${QUERY}${selector}`;
  const { objects, ...rest } = hold(`watch ${session.machine} ${path}`, signal => {
    const list = { objects: new Map(), loaded: false };
    follow(path, list, signal);
    return list;
  });
  return { items: [...objects.values()], ...rest };
}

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
