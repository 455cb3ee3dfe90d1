// Names the API's resources, and builds their paths.

import { encoded } from './api.js';

const resource = (group, plural, version = 'v1') => ({ group, plural, version });

export const CLAIMS = resource('', 'persistentvolumeclaims');
export const CONFIG_MAPS = resource('', 'configmaps');
export const DEPLOYMENTS = resource('apps', 'deployments');
export const ENDPOINT_SLICES = resource('discovery.k8s.io', 'endpointslices');
export const EVENTS = resource('', 'events');
export const INGRESSES = resource('networking.k8s.io', 'ingresses');
export const NODE_METRICS = resource('metrics.k8s.io', 'nodes', 'v1beta1');
export const NODES = resource('', 'nodes');
export const POD_METRICS = resource('metrics.k8s.io', 'pods', 'v1beta1');
export const PODS = resource('', 'pods');
export const REPLICA_SETS = resource('apps', 'replicasets');
export const SECRETS = resource('', 'secrets');
export const SERVICES = resource('', 'services');
export const VOLUMES = resource('', 'persistentvolumes');

/** A subresource, for asking about rights. */
export const sub = (resource, subresource) => ({ ...resource, subresource });

/** The resource of an object that the status mentions. */
export function resourceOf({ path }) {
  const steps = path.split('/');
  return steps[1] === 'api' ? resource('', steps.at(-2), steps[2]) : resource(steps[2], steps.at(-2), steps[3]);
}

/** The path of a list; of all namespaces if none is given. */
export function listPath({ group, plural, version }, namespace) {
  const root = group ? `/apis/${group}/${version}` : `/api/${version}`;
  return `${root}${namespace ? encoded`/namespaces/${namespace}` : ''}/${plural}`;
}

export const objectPath = (resource, { namespace, name }) => listPath(resource, namespace) + encoded`/${name}`;

/** The path of an object that the status mentions. */
export const pathOf = about => objectPath(resourceOf(about), about);
