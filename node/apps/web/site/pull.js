// Has the cluster get an image, as `skein image pull` does.

import { encoded, request } from './api.js';

/** How long one image may take. */
const PULL_TIMEOUT_MS = 3_600_000;

/** @typedef {{ program?: string, fetched?: string, volumes?: string[], ports?: string[] }} Pulled */

/**
 * @param {string} namespace
 * @param {string} image
 * @param {'Always' | 'IfNotPresent' | 'Never'} policy
 * @returns {Promise<Pulled>}
 */
export async function pull(namespace, image, policy) {
  if (!/^[a-z0-9][\w.\-/:@]*$/i.test(image) || image.includes('..')) throw new Error(`${image} is no image's name.`);
  const path = `/v2/_skein/images/${image}${encoded`?namespace=${namespace}&policy=${policy}`}`;
  // The lines before the last are progress.
  const parse = (/** @type {string} */ text) => JSON.parse(text.trimEnd().split('\n').at(-1) ?? '');
  const { done, error, program, fetched, volumes, ports } = await request(path, { method: 'POST', timeoutMs: PULL_TIMEOUT_MS, parse });
  if (!done) throw new Error(`${image} cannot be pulled: ${error ?? 'the answer ended early'}`);
  return { program, fetched, volumes, ports };
}
