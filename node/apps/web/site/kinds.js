// Finds out which kinds of objects the cluster has, its custom ones too.

import { readIfThere, request } from './api.js';
import { fact } from './facts.js';
import { listPath } from './resources.js';

const KINDS_LIFE_MS = 30_000;
/** How many objects `listMetadata` returns. It says so if there are more. */
const METADATA_LIMIT = 5000;
const METADATA_ONLY = 'application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1, application/json';
/** What the API takes as a group and version; anything else must not get into a path. */
const API_VERSION = /^([a-z0-9][a-z0-9.-]*\/)?[a-z0-9]+$/;

const rootOf = apiVersion => (apiVersion.includes('/') ? `/apis/${apiVersion}` : `/api/${apiVersion}`);

function resourcesOf({ groupVersion, resources }) {
  const [version, group = ''] = groupVersion.split('/').reverse();
  return resources
    .filter(({ name }) => !name.includes('/'))
    .map(({ name, kind, namespaced, verbs }) => ({ group, plural: name, version, kind, namespaced, verbs }));
}

async function discover() {
  const { groups } = await request('/apis');
  // The server of an APIService may be down, and must not hide the other kinds.
  const ofGroup = ({ preferredVersion }) => request(rootOf(preferredVersion.groupVersion)).then(resourcesOf, () => []);
  const lists = await Promise.all([request('/api/v1').then(resourcesOf), ...groups.map(ofGroup)]);
  const kinds = new Map();
  for (const resource of lists.flat().filter(({ verbs }) => verbs.includes('watch'))) {
    kinds.set(kinds.has(resource.kind) ? `${resource.kind}.${resource.group}` : resource.kind, resource);
  }
  return kinds;
}

/** `{ value, error }`. The value maps names to resources: `Kind`, or `Kind.group` if another group has that kind too. */
export const kinds = () => fact('kinds', discover, KINDS_LIFE_MS);

/** The resource of `Kind` or `Kind.group`; undefined if there is none, or while that is not known. */
export function resourceOfKind(name = '') {
  const [kind, ...group] = name.split('.');
  const all = kinds().value;
  const plain = all?.get(kind);
  return all?.get(name) ?? (plain?.group === group.join('.') ? plain : undefined);
}

/** Resolves to `{ items, isTruncated }` with only the objects' metadata, so that no Secret's values reach the browser. */
export async function listMetadata(resource, namespace) {
  const { items, metadata } = await request(`${listPath(resource, namespace)}?limit=${METADATA_LIMIT}`, { accept: METADATA_ONLY });
  return { items: (items ?? []).map(item => item.metadata), isTruncated: Boolean(metadata?.continue) };
}

/** Resolves to the resource of an object in a manifest, or to undefined if the cluster does not serve it. */
export async function resourceOfObject({ apiVersion, kind }) {
  const list = API_VERSION.test(apiVersion) && (await readIfThere(rootOf(apiVersion)));
  return list ? resourcesOf(list).find(resource => resource.kind === kind) : undefined;
}
