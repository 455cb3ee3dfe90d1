// Checks, salvages and gives up volumes, as `skein volume` does: each annotates the claim, and follows how the cluster answers.

import { patch } from './actions.js';
import { newOperation } from './api.js';
import { conditionOf, readClaim } from './convert.js';
import { h } from './dom.js';
import { CLAIMS, objectPath } from './resources.js';
import { confirm, follow, prepare, progress, until } from './task.js';

/** @typedef {import('./convert.js').Place} Place */

const ABANDON = 'skein.dev/abandon-lost-data';
/** How long the cluster may take to begin. */
const BEGIN_TIMEOUT_MS = 30_000;
const CHECK = { annotation: 'skein.dev/check', prefix: '', condition: 'Checked' };
const SALVAGE = { annotation: 'skein.dev/salvage', prefix: '', condition: 'Salvaged' };
const RELEASE = { ...SALVAGE, prefix: 'release-' };

/** @type {(place: Place, annotations: Record<string, string | null>, operation: string) => Promise<unknown>} */
const annotate = (place, annotations, operation) =>
  patch(objectPath(CLAIMS, place), 'merge', { metadata: { annotations } }, { operation });

/**
 * @param {Place} place
 * @param {{ verb: string, line: string, harmful?: boolean }} question
 * @param {typeof CHECK} request
 */
async function repair(place, { verb, line, harmful }, { annotation, prefix, condition }) {
  const title = `${verb} ${place.name}`;
  if (!(await confirm({ title: `${title}?`, lines: [line], yes: verb, harmful }))) return;
  await follow(title, async show => {
    const operation = newOperation();
    const endMs = Date.now() + BEGIN_TIMEOUT_MS;
    await annotate(place, { [annotation]: `${prefix}${Date.now()}` }, operation);
    const { status, reason, message = '' } = await until(async () => {
      const answer = conditionOf(await readClaim(place), condition);
      if (!answer) throw new Error('The request was withdrawn.');
      show(h('p', {}, answer.message));
      return (answer.status !== 'Unknown' || (answer.reason === 'Requested' && Date.now() > endMs)) && answer;
    });
    await annotate(place, { [annotation]: null }, operation);
    if (status !== 'True') throw new Error(status === 'Unknown' ? `It does not begin: ${message}` : message);
    const isHeld = reason === 'Held';
    return { text: message, isWarning: isHeld, details: isHeld && h('p', {}, 'Its pods wait. The home page says what to fix first.') };
  });
}

/** @param {Place} place */
export const check = place => repair(place, { verb: 'Check', line: 'All its replicas are read, and repaired from each other.' }, CHECK);

/** @param {Place} place */
export function salvage(place) {
  const line =
    'Its pods are restarted. Blocks that no replica can repair are taken as they are, so files may have wrong bytes, and repairing ' +
    'the file system may remove some. The volume is copied first, and that copy is kept.';
  return repair(place, { verb: 'Salvage', line, harmful: true }, SALVAGE);
}

/** @param {Place} place */
export const release = place => repair(place, { verb: 'Release', line: 'Its pods start on the salvaged files, as they are now.' }, RELEASE);

/** @param {Place} place */
export async function abandon(place) {
  const title = `Abandon the data of ${place.name}`;
  const before = await prepare(title, async () => {
    const claim = await readClaim(place);
    if (claim.status?.phase !== 'Lost') throw new Error('It is not lost, and nothing was changed.');
    return claim;
  });
  const lines = ['Its pods get an empty volume. Do this only if the data is gone for good, and no backup has it.'];
  if (!before || !(await confirm({ title: `${title}?`, lines, yes: 'Abandon', harmful: true }))) return;
  await follow(title, async show => {
    await annotate(place, { [ABANDON]: before.metadata.uid }, newOperation());
    const waiting = progress(show, BEGIN_TIMEOUT_MS);
    await until(async () => {
      const { metadata, status } = await readClaim(place);
      if (status?.phase !== 'Lost') return true;
      if (!metadata.annotations?.[ABANDON]) throw new Error(`It cannot be emptied in place: ${status.conditions?.[0]?.message}`);
      return waiting('The request is stored, and the leader has not acted on it.');
    });
    return { text: `The data of ${place.name} is abandoned. Its pods get an empty volume.` };
  });
}
