// Objects as the text that a user reads and edits. A machine does the parsing and printing, so both agree with kubectl's.

import { request } from './api.js';

export const LAST_APPLIED = 'kubectl.kubernetes.io/last-applied-configuration';
const SET_BY_CLUSTER = ['uid', 'resourceVersion', 'generation', 'creationTimestamp', 'managedFields'];
/** Control characters that text does not have. */
const BINARY = /[\0-\x08\x0b\x0c\x0e-\x1f]/;

/** Resolves to `{ objects }`, or to `{ compose: true }` for a Compose file. */
export const parse = text => request('/skein/v1/page/parse', { method: 'POST', body: { text } });

/** Resolves to the YAML of each object; an absent one has none. */
export async function print(...objects) {
  const body = { objects: objects.map(object => object ?? null) };
  return (await request('/skein/v1/page/print', { method: 'POST', body })).texts;
}

export const isSecret = ({ apiVersion, kind }) => apiVersion === 'v1' && kind === 'Secret';

/** An object without what the cluster keeps up to date, and with a Secret's text decoded. */
export const editable = object => readable(withoutManagedState(object));

/** An object without what the cluster keeps up to date. A Secret always has `data`. */
export function withoutManagedState(object) {
  const { status, ...rest } = structuredClone(object);
  for (const field of SET_BY_CLUSTER) delete rest.metadata[field];
  delete rest.metadata.annotations?.[LAST_APPLIED];
  if (!Object.keys(rest.metadata.annotations ?? {}).length) delete rest.metadata.annotations;
  if (isSecret(rest)) rest.data ??= {};
  return rest;
}

/** An object with a Secret's text decoded. */
export function readable(object) {
  if (!isSecret(object)) return object;
  const { data, ...rest } = object;
  const values = Object.entries(data ?? {}).map(([key, base64]) => ({ key, base64, text: decoded(base64) }));
  for (const [field, some] of Map.groupBy(values, ({ text }) => (text === undefined ? 'data' : 'stringData'))) {
    rest[field] = Object.fromEntries(some.map(({ key, base64, text }) => [key, text ?? base64]));
  }
  return rest;
}

/** A Secret's value as text; undefined if it is none. */
export function decoded(base64) {
  try {
    const bytes = Uint8Array.from(atob(base64), char => char.charCodeAt(0));
    const text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes);
    return BINARY.test(text) ? undefined : text;
  } catch {
    return undefined;
  }
}
