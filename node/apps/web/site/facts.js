// Caches answers that a page asks for while it is drawn, the user's rights among them.

import { read, request } from './api.js';
import { changed } from './drawing.js';
import { session } from './session.js';
import { cluster } from './status.js';

/** How many answers are kept; beyond that the one that was needed longest ago is dropped. */
const FACTS_LIMIT = 500;
const RETRY_MS = 3000;
const RIGHTS_LIFE_MS = 60_000;

const facts = new Map();

/** `{ value, error }` of the last `load`, which is repeated once that is older than `lifeMs`. */
export function fact(key, load, lifeMs) {
  const entry = facts.get(key) ?? { staleAt: 0 };
  facts.delete(key);
  facts.set(key, entry);
  if (facts.size > FACTS_LIMIT) facts.delete(facts.keys().next().value);
  if (Date.now() < entry.staleAt || cluster.silence || document.hidden) return entry;
  entry.staleAt = Infinity;
  load()
    .then(value => Object.assign(entry, { value, error: undefined, staleAt: Date.now() + lifeMs }))
    .catch(error => Object.assign(entry, { error, staleAt: Date.now() + RETRY_MS }))
    .then(changed);
  return entry;
}

/** Has each answer loaded again when it is next needed, since an action may have changed it. */
export function expireFacts() {
  for (const entry of facts.values()) if (entry.staleAt !== Infinity) entry.staleAt = 0;
}

/** `{ value, error }` of a path at the current machine; both are undefined at first. */
export const polled = (path, lifeMs) => fact(`${session.machine} ${path}`, () => read(path), lifeMs);

/** Whether the user has a right, in a namespace or in all; undefined until that is known. */
export function allowed(verb, { group, plural, subresource = undefined }, namespace = '') {
  return reviewed({ resourceAttributes: { verb, group, resource: plural, subresource, namespace } });
}

/** Whether to offer a change that is a POST to one of skein's own paths. */
export const mayPost = path => !cluster.silence && reviewed({ nonResourceAttributes: { verb: 'post', path } });

function reviewed(spec) {
  const body = { apiVersion: 'authorization.k8s.io/v1', kind: 'SelfSubjectAccessReview', spec };
  const review = () => request('/apis/authorization.k8s.io/v1/selfsubjectaccessreviews', { method: 'POST', body });
  return fact(JSON.stringify(spec), review, RIGHTS_LIFE_MS).value?.status.allowed;
}

/** Whether to offer a change: the user has the right, and the machine answers. */
export const may = (verb, resource, namespace) => !cluster.silence && allowed(verb, resource, namespace);

/** The widest place to ask in: all namespaces ('') if allowed, else the user's own; undefined until that is known. */
export function widestNamespace(verb, resource) {
  const everywhere = allowed(verb, resource);
  if (everywhere === undefined) return undefined;
  return everywhere ? '' : session.namespace || 'default';
}
