// The services of a Compose project, each with its buttons, and below them their logs and a terminal.

import { crashLink } from './crash.js';
import { h } from './dom.js';
import { draw } from './drawing.js';
import { allowed } from './facts.js';
import { logs } from './logs.js';
import { button, empty, pageState, rows, section, soft, stateWord } from './parts.js';
import { mayAct, switchServices } from './project-actions.js';
import { PODS, sub } from './resources.js';
import { link } from './routes.js';
import { webLink } from './services.js';
import { mayOpenTerminal, terminalSection } from './terminal.js';
import { podUsage } from './usage.js';
import { watched } from './watch.js';
import { age, listed } from './words.js';

/**
 * @typedef {import('./project.js').Service} Service
 * @typedef {import('./log-sources.js').LogPod & { metadata: { labels?: Record<string, string> } }} Pod
 * @typedef {{ logsOf?: string, terminal?: { pod: string, container: string, opened: number } }} Chosen
 */

/** An address as `skein compose up` prints it: scheme, host, port, path, and a remark. One with `/udp` has no scheme. */
const ADDRESS = /^(?:(https?):\/\/)?([^:/ ]+)(?::(\d+))?(\/\S*)?( .*)?$/;
const WORKLOAD_LABEL = 'compose.skein.dev/workload';

/** @param {Service} service */
export const isOff = ({ stage }) => ['stopped', 'completed', 'failed'].includes(stage);

/**
 * @param {string} namespace
 * @param {Service[]} services
 */
export function serviceSections(namespace, services) {
  if (!services.length) return section('Services', empty('No services', 'The project is down.'));
  /** @type {Chosen} */
  const chosen = pageState('services', {});
  /** @type {Pod[]} */
  const pods = watched(PODS, namespace, '').items;
  const usageOf = podUsage(namespace);
  const row = (/** @type {Service} */ service) => {
    const usage = service.running.map(({ pod, container }) => usageOf(namespace, pod, container)).filter(Boolean);
    return serviceRow(namespace, service, [uptime(service, pods), usage.join('; ')], buttons(namespace, service, chosen));
  };
  const terminalPod = pods.find(({ metadata }) => metadata.name === chosen.terminal?.pod);
  return [
    section('Services', rows('ul.entries.members', services, row)),
    chosen.terminal && terminalSection(terminalPod, chosen.terminal),
    projectLogs(namespace, services, pods, chosen),
  ];
}

/**
 * Of the container that started last.
 * @param {Service} service
 * @param {Pod[]} pods
 */
function uptime({ running }, pods) {
  const starts = running.flatMap(({ pod, container }) => {
    const statuses = pods.find(({ metadata }) => metadata.name === pod)?.status?.containerStatuses;
    return statuses?.find(({ name }) => name === container)?.state?.running?.startedAt ?? [];
  });
  return starts.length > 0 ? `up ${age(starts.sort().at(-1))}` : '';
}

/**
 * @param {string} namespace
 * @param {Service} service
 * @param {string[]} figures
 * @param {unknown[]} controls
 */
function serviceRow(namespace, service, figures, controls) {
  const { name, image, kind, workload, machines, addresses, healthCheck } = service;
  const title = h('h3', {}, h('a', { href: link('workload', kind, namespace, workload) }, name));
  const facts = [machines.length > 0 && `on ${listed(machines)}`, ...figures].filter(Boolean);
  const state = h('p.route', {}, stateWord(service), facts.map(text => soft(text)));
  const check = healthCheck && [soft('Last failed health check:'), h('pre.probe', {}, healthCheck)];
  const lines = h('div.lines', {}, state, check, addresses.map(address), h('div.buttons.small', {}, controls));
  return h('li', { key: name }, h('div.name', {}, title, soft(image)), lines);
}

/**
 * @param {string} namespace
 * @param {Service} service
 * @param {Chosen} chosen
 */
function buttons(namespace, service, chosen) {
  const { name, running, kind, workload } = service;
  const showLogs = () => {
    chosen.logsOf = name;
    draw();
    document.getElementById('logs')?.scrollIntoView({ block: 'nearest' });
  };
  const openTerminal = () => {
    chosen.terminal = { ...running[0], opened: Date.now() };
    draw();
    /** @type {HTMLElement | null} */ (document.querySelector('.terminal textarea'))?.focus();
  };
  const act = (/** @type {string} */ text, /** @type {import('./project-actions.js').Verb} */ verb) =>
    button(text, () => switchServices(verb, namespace, name));
  return [
    allowed('get', sub(PODS, 'log'), namespace) && button('Logs', showLogs),
    crashLink(namespace, kind, workload),
    running.length > 0 && mayOpenTerminal(namespace) && button('Terminal', openTerminal),
    mayAct(namespace) && (isOff(service) ? act('Start', 'start') : [act('Restart', 'restart'), act('Stop', 'stop')]),
  ];
}

/**
 * @param {string} namespace
 * @param {Service[]} services
 * @param {Pod[]} pods
 * @param {Chosen} chosen
 */
function projectLogs(namespace, services, pods, chosen) {
  const one = services.find(({ name }) => name === chosen.logsOf);
  const workloads = (one ? [one] : services).map(({ workload }) => workload);
  const own = pods.filter(({ metadata }) => workloads.includes(metadata.labels?.[WORKLOAD_LABEL] ?? ''));
  const about = { kind: 'Compose project', namespace, name: one?.name ?? namespace, path: `${namespace}/${one?.name ?? ''}` };
  const showAll = () => {
    chosen.logsOf = undefined;
    draw();
  };
  const narrowed = one && h('p.line', {}, `These are the logs of ${one.name}.`, button('Show all services', showAll, 'button.plain'));
  return [logs(about, own, one ? [one] : services), narrowed];
}

/**
 * Any TCP port may serve the web, so each gets a link.
 * @param {string} text
 */
export function addressLink(text) {
  const [, scheme, host, port, path] = ADDRESS.exec(text) ?? [];
  return !host || (!scheme && path) ? text : webLink(scheme ?? 'http', host, port, path);
}

/** @param {string} text */
function address(text) {
  const [target, remark] = [addressLink(text), ADDRESS.exec(text)?.[5]];
  return h('p', {}, target, target !== text && remark && soft(remark));
}
