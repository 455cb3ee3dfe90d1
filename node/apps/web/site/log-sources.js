// Finds the logs of an object: those of its present containers, and those of containers that were replaced or stopped.

import { read } from './api.js';
import { fact } from './facts.js';
import { PODS, objectPath } from './resources.js';
import { session } from './session.js';
import { moment } from './words.js';

/**
 * @typedef {{ kind: string, namespace: string, name: string, path: string }} LogOwner
 * @typedef {{ name: string, container: string, stage: string, lastLines: string[] }} LogService
 * @typedef {{ sinceMs?: number, untilMs?: number }} TimeRange
 * @typedef {{ name: string, restartCount: number, state?: { running?: { startedAt: string }, terminated?: object },
 *   lastState?: { terminated?: object } }} ContainerStatus
 * @typedef {{ metadata: { uid: string, namespace: string, name: string },
 *   status: { initContainerStatuses?: ContainerStatus[], containerStatuses?: ContainerStatus[] } }} LogPod
 * @typedef {{ pod: string, container: string, attempt: number, hasOwner: boolean, path: string }} IndexedLog
 * @typedef {{ container: string, machine: string, fromMs: number, toMs: number, reason: string }} MissingLines
 * @typedef {{ logs: IndexedLog[], missing: MissingLines[], warnings: string[] }} LogIndex
 *
 * @typedef {object} LogSource
 * @property {string} key
 * @property {string} pod
 * @property {string} container
 * @property {number} attempt
 * @property {string} label
 * @property {string} path With the start of a query.
 * @property {string[]} [lines] The whole log, which then has no path.
 * @property {boolean} [isRunning]
 * @property {string} [run] While this stays the same, a container that does not run writes nothing new.
 */

/** Each request makes every node ask its engine. A change of the containers requests the index again anyway. */
const INDEX_LIFE_MS = 300_000;

/**
 * The `current` containers, the running ones first, and the `earlier` ones, the latest first. `warnings` say what may be missing.
 * @param {LogOwner} owner
 * @param {LogPod[]} pods
 * @param {LogService[] | undefined} services Only of a Compose project.
 * @param {TimeRange} range
 */
export function logSources(owner, pods, services, range) {
  const current = pods.flatMap(containersOf).sort((a, b) => Number(b.isRunning) - Number(a.isRunning) || a.pod.localeCompare(b.pod));
  const hasRange = range.sinceMs !== undefined || range.untilMs !== undefined;
  const stopped = (services ?? []).filter(service => service.stage === 'stopped' && !hasLog(service, current));
  const { logs, warnings, isLoading } =
    hasRange || stopped.length > 0
      ? earlierLogs(owner, hasRange ? services : stopped, range, current)
      : { logs: [], warnings: [], isLoading: false };
  const kept = stopped.filter(service => !isLoading && service.lastLines.length > 0 && !hasLog(service, logs));
  const keptWarnings = kept.map(({ name, lastLines }) => `${name} is stopped, and only its last ${lastLines.length} lines are available.`);
  const earlier = [...logs.reverse(), ...kept.map(keptSource)];
  setLabels([...current, ...earlier], owner, Boolean(services));
  return { current, earlier, warnings: [...warnings, ...keptWarnings], isLoading };
}

/** @type {(service: LogService, sources: LogSource[]) => boolean} */
const hasLog = ({ container }, sources) => sources.some(source => source.container === container);

/**
 * The containers of a pod that have a log.
 * @param {LogPod} pod
 * @returns {LogSource[]}
 */
function containersOf({ metadata, status }) {
  return [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])]
    .filter(({ state, lastState }) => state?.running || state?.terminated || lastState?.terminated)
    .map(({ name, state, restartCount }) => ({
      key: `${metadata.uid} ${name}`,
      pod: metadata.name,
      container: name,
      attempt: restartCount,
      label: '',
      path: `${objectPath(PODS, metadata)}/log?${new URLSearchParams({ container: name })}`,
      isRunning: Boolean(state?.running),
      run: `${restartCount} ${Object.keys(state ?? {})}`,
    }));
}

/** @type {(service: LogService) => LogSource} */
const keptSource = ({ container, lastLines }) =>
  ({ key: `kept ${container}`, pod: '', container, attempt: 0, label: '', path: '', lines: lastLines });

/**
 * @param {LogOwner} owner
 * @param {LogService[] | undefined} services
 * @param {TimeRange} range
 * @param {LogSource[]} current
 * @returns {{ logs: LogSource[], warnings: string[], isLoading: boolean }}
 */
function earlierLogs({ kind, namespace, name }, services, range, current) {
  const query = new URLSearchParams({ namespace });
  if (services) query.set('containers', services.map(({ container }) => container).join(','));
  else query.set('object', `${kind.toLowerCase()}/${name}`);
  for (const [bound, ms] of Object.entries(range)) if (ms !== undefined) query.set(bound, `${ms}`);
  const path = `/skein/v1/log-index?${query}`;
  const containers = current.map(({ key, attempt }) => `${key} ${attempt}`).sort();
  /** @type {{ value?: LogIndex, error?: Error }} */
  const { value, error } = fact(`${session.machine} ${path} ${containers}`, () => read(path), INDEX_LIFE_MS);
  if (!value) return { logs: [], warnings: error ? [`Earlier containers are left out: ${error.message}`] : [], isLoading: !error };
  const isCurrent = (/** @type {IndexedLog} */ log) =>
    current.some(({ pod, container, attempt }) => pod === log.pod && container === log.container && attempt === log.attempt);
  // The pods of `compose run` have a service's container, but no owner.
  const logs = value.logs.filter(log => !isCurrent(log) && (log.hasOwner || !services));
  const warnings = [...value.missing.map(describeGap), ...value.warnings.map(warning => `Lines may be missing: ${warning}.`)];
  return { logs: logs.map(log => ({ ...log, key: log.path, label: '' })), warnings, isLoading: false };
}

/** @param {MissingLines} gap */
function describeGap({ container, machine, fromMs, toMs, reason }) {
  const from = fromMs ? ` from ${moment(fromMs)}` : '';
  return `Lines of ${container} on ${machine}${from} until ${moment(toMs)} may be missing: ${reason}.`;
}

/**
 * Gives each container of each pod a label that no other has.
 * @param {LogSource[]} sources
 * @param {LogOwner} owner
 * @param {boolean} isProject
 */
function setLabels(sources, owner, isProject) {
  const suffix = (/** @type {string} */ pod) => pod.slice(pod.lastIndexOf('-') + 1);
  /** @type {Map<string, Set<string>>} */
  const podsByContainer = new Map();
  for (const { pod, container } of sources) podsByContainer.set(container, (podsByContainer.get(container) ?? new Set()).add(pod));
  const hasDistinctSuffixes = [...podsByContainer.values()].every(pods => new Set([...pods].map(suffix)).size === pods.size);
  for (const source of sources) {
    const { pod, container } = source;
    const podLabel = hasDistinctSuffixes ? suffix(pod) : pod;
    const parts = isProject
      ? [container, podsByContainer.get(container)?.size !== 1 && podLabel]
      : [owner.kind !== 'Pod' && podLabel, podsByContainer.size > 1 && container];
    source.label = parts.filter(Boolean).join(isProject ? '-' : '/');
  }
}
