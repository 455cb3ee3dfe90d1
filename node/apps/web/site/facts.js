// Caches answers that a page asks for while it is drawn, the user's rights among them.

import { access, boundNamespaces, chosenNamespace } from './access.js';
import { read, request } from './api.js';
import { changed } from './drawing.js';
import { session } from './session.js';
import { cluster } from './status.js';

/** How many answers are kept; beyond that the one that was needed longest ago is dropped. */
const FACTS_LIMIT = 500;
const RETRY_MS = 3000;
const RIGHTS_LIFE_MS = 60_000;
/** How many of a user's namespaces one list combines. Each takes a watch. The list says so if there are more. */
export const COMBINED_NAMESPACES_LIMIT = 12;

const facts = new Map();
let knownRoles = '';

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

/** Has everything loaded again if the user's namespaces or roles have changed, so that new rights show at once. */
export function followRoles() {
  const roles = JSON.stringify([access.hasRole, access.mayDeployEverywhere, access.namespaces]);
  if (roles !== knownRoles) expireFacts();
  knownRoles = roles;
}

/** `{ value, error }` of a path at the current machine; both are undefined at first. */
export const polled = (path, lifeMs) => fact(`${session.machine} ${path}`, () => read(path), lifeMs);

/** `{ value, error }` of whether the user has a right, in a namespace or in all. `name` narrows it to one object. */
export function review(verb, { group, plural, subresource = undefined }, namespace = '', name = '') {
  return reviewed({ resourceAttributes: { verb, group, resource: plural, subresource, namespace, name: name || undefined } });
}

/** Whether the user has a right; undefined until that is known. */
export const allowed = (verb, resource, namespace = '', name = '') => review(verb, resource, namespace, name).value;

/** Whether to offer a change that is a POST to one of skein's own paths. */
export const mayPost = path => !cluster.silence && reviewed({ nonResourceAttributes: { verb: 'post', path } }).value;

function reviewed(spec) {
  const body = { apiVersion: 'authorization.k8s.io/v1', kind: 'SelfSubjectAccessReview', spec };
  const send = () => request('/apis/authorization.k8s.io/v1/selfsubjectaccessreviews', { method: 'POST', body, isRepeatable: true });
  return fact(JSON.stringify(spec), async () => (await send()).status.allowed, RIGHTS_LIFE_MS);
}

/** Whether to offer a change: the user has the right, and the machine answers. */
export const may = (verb, resource, namespace = '', name = '') => !cluster.silence && allowed(verb, resource, namespace, name);

/**
 * Where a list looks: in the chosen namespace, else in all ('') if allowed, else in an array of the user's namespaces.
 * Undefined until that is known.
 */
export const widestNamespace = (verb, resource) => chosenNamespace() || permittedNamespaces(verb, resource);

/** The same, whichever namespace is chosen. */
export function permittedNamespaces(verb, resource) {
  const everywhere = allowed(verb, resource);
  if (everywhere === undefined) return undefined;
  return everywhere ? '' : boundNamespaces();
}
