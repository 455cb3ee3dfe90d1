// Reads how much CPU time and memory machines and pods use.

import { COMBINED_NAMESPACES_LIMIT, allowed, polled } from './facts.js';
import { gauge } from './parts.js';
import { NODES, NODE_METRICS, POD_METRICS, listPath } from './resources.js';
import { watched } from './watch.js';
import { amount, bytes, percent } from './words.js';

/** Each request makes the machine ask all others, so it is not repeated often. */
const METRICS_LIFE_MS = 6000;

function metrics(resource, namespace) {
  if (Array.isArray(namespace)) return namespace.slice(0, COMBINED_NAMESPACES_LIMIT).flatMap(one => metrics(resource, one));
  if (namespace === undefined || !allowed('list', resource, namespace)) return [];
  return polled(listPath(resource, namespace), METRICS_LIFE_MS).value?.items ?? [];
}

/** A function from a machine's name to its gauges. Who may not read Nodes gets amounts in place of shares. */
export function machineGauges() {
  const used = new Map(metrics(NODE_METRICS, '').map(({ metadata, usage }) => [metadata.name, usage]));
  const nodes = new Map(watched(NODES, '').items.map(({ metadata, status }) => [metadata.name, status?.allocatable]));
  return name => {
    const one = (label, what, format) => {
      const [use, all] = [amount(used.get(name)[what]), amount(nodes.get(name)?.[what])];
      return all ? gauge(label, percent(Math.min(1, use / all)), use / all) : gauge(label, format(use));
    };
    return used.has(name) && [one('CPU', 'cpu', cores => `${cores.toFixed(2)} cores`), one('Memory', 'memory', bytes)];
  };
}

/** A function from a pod's namespace and name, and optionally a container's, to its use in words, for the pods of a namespace or of all. */
export function podUsage(namespace) {
  const items = metrics(POD_METRICS, namespace);
  const used = new Map(items.map(({ metadata, containers }) => [`${metadata.namespace}/${metadata.name}`, containers]));
  return (namespace, name, container = '') => {
    const containers = used.get(`${namespace}/${name}`)?.filter(one => !container || one.name === container);
    const sum = what => containers.reduce((sum, { usage }) => sum + amount(usage[what]), 0);
    return containers?.length ? `${percent(sum('cpu'))} CPU, ${bytes(sum('memory'))}` : '';
  };
}
