// The parts of a workload's page that say what it keeps and how it is set up.

import { h } from './dom.js';
import { allowed } from './facts.js';
import { facts, rows, section, soft } from './parts.js';
import { CLAIMS, CONFIG_MAPS, PODS, SECRETS } from './resources.js';
import { yamlLink } from './routes.js';
import { claimRows } from './volumes.js';
import { watched } from './watch.js';
import { byMetadata, shortened } from './words.js';

/** How many settings are shown, and how many characters of each. */
const SETTINGS_LIMIT = 100;
const VALUE_CHARS_LIMIT = 300;

/** The section with the claims that any of these pods and pod templates use. */
export function volumes(namespace, pods) {
  const names = pods.flatMap(({ spec }) => spec.volumes ?? []).map(one => one.persistentVolumeClaim?.claimName);
  if (!names.some(Boolean)) return false;
  const claims = watched(CLAIMS, namespace).items.filter(({ metadata }) => names.includes(metadata.name));
  const row = claimRows(watched(PODS, namespace).items, 'h3', namespace);
  return claims.length > 0 && section('Volumes', rows('ul.entries.volumes', claims.sort(byMetadata), row));
}

/** The section with a pod's variables, and the ConfigMaps and Secrets that it reads. */
export function settings(namespace, { containers = [], volumes = [] }) {
  const store = (kind, resource, name) => {
    const href = allowed('watch', resource, namespace) && yamlLink({ kind, namespace, name });
    return [soft(`${kind} `), h(href ? 'a.outside' : 'span', { href }, name)];
  };
  const source = (configMap, secret) =>
    (configMap && store('ConfigMap', CONFIG_MAPS, configMap.name)) ||
    (secret && store('Secret', SECRETS, secret.name ?? secret.secretName));
  const variable = ({ name, value = '', valueFrom }) => {
    if (!valueFrom) return [name, h('code', {}, shortened(value, VALUE_CHARS_LIMIT) || '""')];
    const { configMapKeyRef, secretKeyRef, fieldRef, resourceFieldRef } = valueFrom;
    const key = (configMapKeyRef ?? secretKeyRef)?.key ?? fieldRef?.fieldPath ?? resourceFieldRef?.resource;
    return [name, [key, soft(' of '), source(configMapKeyRef, secretKeyRef) ?? soft('the pod')]];
  };
  const files = ({ name, mountPath }) => {
    const volume = volumes.find(volume => volume.name === name) ?? {};
    return (volume.projected?.sources ?? [volume]).map(one => [mountPath, source(one.configMap, one.secret)]);
  };
  const ofContainer = ({ name, env = [], envFrom = [], volumeMounts = [] }) =>
    [
      ...env.map(variable),
      ...envFrom.map(one => ['Variables from', source(one.configMapRef, one.secretRef)]),
      ...volumeMounts.flatMap(files),
    ].map(([term, value]) => [containers.length > 1 ? `${name}: ${term}` : term, value]);
  const all = containers.flatMap(ofContainer).filter(([, value]) => value);
  const more = all.length > SETTINGS_LIMIT && h('p.line', {}, `The YAML has ${all.length - SETTINGS_LIMIT} more.`);
  return all.length > 0 && section('Settings', facts(all.slice(0, SETTINGS_LIMIT)), more);
}
