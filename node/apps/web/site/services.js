// The page of Services and Ingresses: where each answers, and whether pods are ready behind it.

import { h } from './dom.js';
import { empty, filter, rows, section, soft, stateWord, top, whenLoaded } from './parts.js';
import { INGRESSES, SERVICES } from './resources.js';
import { yamlLink } from './routes.js';
import { cluster } from './status.js';
import { troubles } from './troubles.js';
import { watched, watchedWidely } from './watch.js';
import { byMetadata, listed, named } from './words.js';

/** How many ports of a Service, and how many routes of an Ingress, are shown; the others are counted. */
const LINES_LIMIT = 20;
/** A host that can be linked to: a DNS name or an IPv4 address, without a wildcard. */
const PLAIN_HOST = /^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$/i;
/** Ports that usually serve the web. Others get a link only if their name or `appProtocol` says so. */
const WEB_PORTS = { 80: 'http', 443: 'https', 3000: 'http', 8000: 'http', 8080: 'http', 8443: 'https' };

const addressesOf = ({ status }) => (status?.loadBalancer?.ingress ?? []).map(entry => entry.ip ?? entry.hostname);
const lanNameOf = ({ metadata }) => metadata.annotations?.['skein.dev/lan-name'];

export function servicesPage(initialFilter) {
  const [services, ingresses] = [watchedWidely(SERVICES), watchedWidely(INGRESSES)];
  const verdictOf = verdicts();
  const { field, fits, text } = filter('Filter services', initialFilter);
  const matches = object => {
    const hosts = (object.spec?.rules ?? []).map(rule => rule.host);
    return fits(object.metadata.name, object.metadata.namespace, lanNameOf(object), ...hosts);
  };
  const part = (title, list, name, row, hint) => {
    const shown = list.items.filter(matches).sort(byMetadata);
    const none = empty(`No ${title}`, text ? 'None matches the filter.' : hint);
    const show = () => (shown.length ? rows(name, shown, object => row(object, verdictOf)) : none);
    return section(title, whenLoaded(list, title, show));
  };
  return [
    top('Services', [], field),
    troubles(({ about }) => about?.kind === 'Service' || about?.kind === 'Ingress'),
    part('Ingresses', ingresses, 'ul.entries.ingresses', ingressRow, 'An Ingress gives a Service a host and a path.'),
    part('Services', services, 'ul.entries.services', serviceRow, 'kubectl expose gives a workload an address.'),
  ];
}

/** The section with the Services that select pods with these labels, and the Ingresses that lead to those. */
export function addresses(namespace, labels) {
  const services = watched(SERVICES, namespace);
  const selects = ({ spec }) => {
    const wanted = Object.entries(spec.selector ?? {});
    return wanted.length > 0 && wanted.every(([key, value]) => labels[key] === value);
  };
  const own = services.items.filter(selects).sort(byMetadata);
  if (!own.length) return false;
  const isOwn = backend => own.some(({ metadata }) => metadata.name === backend?.service?.name);
  const ingresses = watched(INGRESSES, namespace).items.filter(({ spec = {} }) => {
    const paths = (spec.rules ?? []).flatMap(rule => rule.http?.paths ?? []);
    return isOwn(spec.defaultBackend) || paths.some(path => isOwn(path.backend));
  });
  const verdictOf = verdicts();
  const row = object => (own.includes(object) ? serviceRow(object, verdictOf) : ingressRow(object, verdictOf, isOwn));
  return section('Address', rows('ul.entries.addresses', [...ingresses.sort(byMetadata), ...own], row));
}

/** A function from the kind and the metadata of a Service or an Ingress to what the node says of it, if anything. */
function verdicts() {
  const { services = [], ingresses = [] } = cluster.status;
  const byName = new Map([...services, ...ingresses].map(verdict => [named(verdict.about), verdict]));
  return (kind, { namespace, name }) => byName.get(named({ kind, namespace, name }));
}

/** A link, made from its parts so that no text of a user can change its scheme or host; else the plain address. */
export function webLink(scheme, host, port, path = '') {
  const origin = `${scheme}://${host}${port ? `:${port}` : ''}`;
  if (!PLAIN_HOST.test(host) || !URL.canParse(origin)) return `${origin}${path}`;
  const url = new URL(origin);
  url.pathname = path;
  return h('a.outside', { href: url.href, target: '_blank', rel: 'noreferrer' }, `${url.origin}${path}`);
}

function entry({ metadata }, kind, state, lines) {
  const more = lines.length - LINES_LIMIT;
  const href = yamlLink({ ...metadata, kind: kind === 'Ingress' ? kind : 'Service' });
  return h(
    'li',
    { key: metadata.uid },
    h('div.name', {}, h('h3', {}, h('a', { href }, metadata.name)), soft(`${kind} in ${metadata.namespace}`)),
    h('div.lines', {}, state, lines.slice(0, LINES_LIMIT), more > 0 && h('p.soft', {}, `and ${more} more`)),
  );
}

function serviceRow(service, verdictOf) {
  const { metadata, spec } = service;
  const addresses = [...addressesOf(service), ...(spec.externalIPs ?? [])];
  const lanName = spec.type === 'LoadBalancer' && lanNameOf(service);
  const host = lanName ? `${lanName}.local` : addresses[0];
  const state = verdictOf('Service', metadata);
  const inside = spec.externalName ?? (spec.clusterIP === 'None' ? 'headless' : spec.clusterIP);
  return entry(service, spec.type ?? 'ClusterIP', state && h('p', {}, stateWord(state)), [
    state?.isBlocked && h('p', {}, stateWord({ state: 'bad', word: 'visitors do not get through' })),
    h('p', {}, soft('In the cluster '), `${metadata.name}.${metadata.namespace}`, inside && ` (${inside})`),
    addresses.length > 0 && h('p', {}, soft('From outside '), listed(addresses)),
    ...(spec.ports ?? []).map(port => portLine(port, host)),
  ]);
}

function portLine({ name, port, targetPort = port, nodePort, protocol = 'TCP', appProtocol }, host) {
  const scheme = protocol === 'TCP' && (/^https?/.exec(appProtocol ?? name ?? '')?.[0] ?? WEB_PORTS[port]);
  const text = `${port}/${protocol} to ${targetPort}${nodePort ? `, node port ${nodePort}` : ''}`;
  return h('p', {}, soft('Port '), text, host && [', at ', scheme ? webLink(scheme, host, port) : `${host}:${port}`]);
}

function ingressRow(ingress, verdictOf, isShown = () => true) {
  const { metadata, spec = {} } = ingress;
  const addresses = addressesOf(ingress);
  const covers = (pattern, host) => pattern === host || pattern === host?.replace(/^[^.]+/, '*');
  const hasTls = host => spec.tls?.some(({ hosts }) => !hosts?.length || hosts.some(one => covers(one, host)));
  const backends = new Map(Object.entries(verdictOf('Ingress', metadata)?.backends ?? {}));
  const line = (from, { service } = {}) => {
    const state = backends.get(service?.name ?? '');
    const to = service ? `${service.name}:${service.port?.number ?? service.port?.name}` : 'no Service';
    return h('p.route', {}, h('span', {}, from, soft(' to '), to), state && stateWord(state));
  };
  const routes = (spec.rules ?? []).flatMap(({ host, http }) =>
    (http?.paths ?? []).filter(({ backend }) => isShown(backend)).map(({ path = '/', backend }) =>
      line(webLink(hasTls(host) ? 'https' : 'http', host || addresses[0] || '*', undefined, path), backend),
    ),
  );
  return entry(ingress, 'Ingress', false, [
    ...routes,
    spec.defaultBackend && isShown(spec.defaultBackend) && line('Anything else', spec.defaultBackend),
    addresses.length > 0 && h('p', {}, soft('Served at '), listed(addresses)),
    h('p', {}, h('a.outside', { href: yamlLink({ ...metadata, kind: 'Ingress' }) }, 'Requests, errors and latency')),
  ]);
}
