// Lists what is deleted together with a namespace or a CustomResourceDefinition, before the user confirms.

import { deleteObject } from './actions.js';
import { h } from './dom.js';
import { kinds, listMetadata } from './kinds.js';
import { messageOf, prepare } from './task.js';
import { listed } from './words.js';

/**
 * @typedef {{ kind: string, group: string, plural: string, version: string, namespaced: boolean }} Resource
 * @typedef {{ name: string, namespace?: string, ownerReferences?: unknown[] }} Metadata
 * @typedef {{ kind: string, namespace: string, name: string, path: string }} ObjectRef
 */

/** The cluster derives these from other objects. */
const DERIVED_KINDS = new Set(['Event', 'Endpoints', 'EndpointSlice']);
/** The cluster puts these into every namespace. */
const BUILT_IN_OBJECTS = new Set(['ConfigMap kube-root-ca.crt', 'ServiceAccount default']);
const CLAIM_KIND = 'PersistentVolumeClaim';

/** @param {ObjectRef} object */
export const hasContents = ({ kind }) => kind === 'Namespace' || kind === 'CustomResourceDefinition';

/**
 * Asks, deletes, and goes to the page `next`.
 * @param {ObjectRef} object
 * @param {string} next
 */
export async function deleteWithContents(object, next) {
  const lines = await prepare(`Delete ${object.name}?`, () => contentLines(object));
  if (!lines) return;
  await deleteObject(object, next, [lines.length ? 'These are deleted with it:' : 'Nothing else is deleted with it.', ...lines]);
}

/** @param {ObjectRef} object */
async function contentLines({ kind, name }) {
  /** @type {Resource[]} */
  const all = [...kinds().value.values()];
  const isNamespace = kind === 'Namespace';
  const resources = isNamespace
    ? all.filter(resource => resource.namespaced && !DERIVED_KINDS.has(resource.kind))
    : all.filter(({ plural, group }) => `${plural}.${group}` === name);
  // Data matters most.
  resources.sort((a, b) => Number(b.kind === CLAIM_KIND) - Number(a.kind === CLAIM_KIND) || a.kind.localeCompare(b.kind));
  const lines = await Promise.all(resources.map(resource => kindLine(resource, isNamespace ? name : '')));
  return lines.filter(Boolean);
}

/**
 * @param {Resource} resource
 * @param {string} namespace Empty for all.
 */
async function kindLine(resource, namespace) {
  const title = h('b', {}, resource.kind === CLAIM_KIND ? 'Volumes' : resource.kind);
  try {
    /** @type {{ items: Metadata[], isTruncated: boolean }} */
    const { items, isTruncated } = await listMetadata(resource, namespace);
    // An owner, such as a Deployment, stands for its pods.
    const standsAlone = (/** @type {Metadata} */ item) =>
      !item.ownerReferences?.length && !BUILT_IN_OBJECTS.has(`${resource.kind} ${item.name}`);
    const shown = !namespace || resource.kind === CLAIM_KIND ? items : items.filter(standsAlone);
    const names = shown.map(item => (namespace || !item.namespace ? item.name : `${item.namespace}/${item.name}`));
    return (names.length > 0 || isTruncated) && [title, ` ${listed(names)}`, isTruncated && ' (and more that were not counted)'];
  } catch (error) {
    return [title, ` cannot be listed: ${messageOf(error)}`];
  }
}
