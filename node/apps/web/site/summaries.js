// Lists what a Compose plan changes, as services and volumes instead of API objects.

import { isWorkload } from './routes.js';
import { listed } from './words.js';

/**
 * @typedef {{ verb: string, object: any, previous?: any }} PlanRow
 * @typedef {{ verb: string, name: string, detail: string }} PlanLine
 */

/** The Secret with a project's record and source. */
export const RECORD = 'compose';
export const CLAIM_KIND = 'PersistentVolumeClaim';

/** @param {any} workload */
const imagesOf = workload => listed([...new Set(workload?.spec?.template?.spec?.containers?.map((/** @type {any} */ one) => one.image))]);

/**
 * The services and volumes that a Compose plan changes.
 * @param {PlanRow[]} rows
 * @returns {PlanLine[]}
 */
export function describePlan(rows) {
  /** @type {Map<string, PlanLine>} */
  const services = new Map();
  /** @type {PlanLine[]} */
  const volumes = [];
  for (const { verb, object, previous } of rows.filter(({ verb }) => verb !== 'unchanged')) {
    const { name } = object.metadata;
    if (object.kind === CLAIM_KIND) {
      const size = object.spec?.resources?.requests?.storage;
      volumes.push({ verb, name, detail: size ? `volume of up to ${size}` : 'volume' });
    } else if (isWorkload(object.kind)) {
      const [from, to] = [imagesOf(previous), imagesOf(object)];
      const detail = ['service', from && to && from !== to ? `${from} → ${to}` : to].filter(Boolean).join(', ');
      services.set(name, { verb: services.has(name) ? 'change' : verb, name, detail });
    }
  }
  return [...services.values(), ...volumes];
}
