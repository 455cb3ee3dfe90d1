// Maps objects to the addresses of their pages, and back.

const WORKLOAD_KINDS = new Set(['Deployment', 'StatefulSet', 'DaemonSet', 'Job', 'CronJob', 'ReplicaSet', 'ReplicationController']);

export const link = (...steps) => `#/${steps.map(encodeURIComponent).join('/')}`;

export const isWorkload = kind => WORKLOAD_KINDS.has(kind);

/** The page with an object's YAML. */
export const yamlLink = ({ kind, namespace = '', name }) => link('object', kind, namespace, name);

/** The page with an object's history. */
export const historyLink = ({ kind, namespace = '', name }) => link('history', kind, namespace, name);

/** The page that shows an object; undefined for kinds without one. */
export function linkTo({ kind, namespace = '', name = '' }) {
  if (isWorkload(kind)) return link('workload', kind, namespace, name);
  if (kind === 'Pod') return link('pod', namespace, name);
  if (kind === 'Node') return link('machine', name);
  if (kind === 'Service' || kind === 'Ingress') return link('services', name);
  if (kind === 'PersistentVolumeClaim') return link('volumes', name);
  return undefined;
}

/** The steps of the current address. */
export const route = () => location.hash.replace(/^#\/?/, '').split('/').map(decoded);

function decoded(step) {
  try {
    return decodeURIComponent(step);
  } catch {
    return step;
  }
}
