// The list of machines, with their load and what they run.

import { h, icon } from './dom.js';
import { drill } from './drill.js';
import { inviteButton } from './invite.js';
import { nodeHint } from './own-node.js';
import { dots, empty, filter, rows, section, soft, top } from './parts.js';
import { reach } from './reach.js';
import { link, linkTo } from './routes.js';
import { allPods, cluster } from './status.js';
import { troubles } from './troubles.js';
import { upgradeProgress } from './upgrade.js';
import { machineGauges } from './usage.js';
import { witness } from './witness.js';
import { age, byName, byState, count } from './words.js';

/** How many workloads a machine's row names; its own page has all. */
const CHIPS_LIMIT = 10;
/** The kinds of troubles that are about machines, and may name no single one. */
const MACHINE_TROUBLES = new Set([
  ...['unreachable', 'noMajority', 'membership', 'clone', 'daemonRestart', 'upgrade', 'stateLimit', 'stateMemory'],
  ...['link', 'duplicateAddress', 'soleRelay', 'witness'],
]);

/** The node's word for a machine, with how long it has been gone. A node of 0.6 reports no state. */
export function machineState({ state = 'done', word = 'state not reported', since }) {
  return { state, word: state === 'gone' && since ? `${word} for ${age(since)}` : word };
}

/** A machine's site, unless the cluster has only one. */
export function siteOf({ site }) {
  return cluster.status.machines.some(other => other.site && other.site !== site) && site;
}

/** How the machine that answers reaches one at another site. */
export function linkOf(machine) {
  const { path, roundTripMs } = machine;
  return path && (siteOf(machine) || path !== 'direct') && `${path}, ${roundTripMs} ms`;
}

export function machinesPage() {
  const { field, fits } = filter('Filter machines');
  const shown = cluster.status.machines.filter(machine => fits(machine.name));
  const upgrade = upgradeProgress({ hasEnded: false });
  const list = shown.length ? machineList(shown) : empty('No machine matches', 'Try fewer letters.');
  return [
    top('Machines', [], field, inviteButton()),
    troubles(({ about, kind }) => about?.kind === 'Node' || MACHINE_TROUBLES.has(kind)),
    upgrade,
    // An upgrade lists the machines too.
    upgrade ? section('Load and workloads', list) : list,
    nodeHint('To invite a machine or run a drill'),
    cluster.status.machines.length > 1 && reach(),
    witness(),
    drill(),
    upgradeProgress({ hasEnded: true }),
  ];
}

export function machineList(machines) {
  const gauges = machineGauges();
  const pods = Map.groupBy(allPods().filter(pod => pod.state !== 'done'), pod => pod.machine);
  const sorted = machines.toSorted(byName);
  return rows('ul.machines', sorted, machine => row(machine, pods.get(machine.name) ?? [], gauges));
}

function row(machine, pods, gauges) {
  const { name, reachable, role } = machine;
  const { state, word } = machineState(machine);
  const leads = reachable && cluster.status.leader?.name === name;
  const marks = [leads && 'leads', state !== 'ok' && word, role === 'observer' && role];
  const notes = [...marks, siteOf(machine), linkOf(machine)].filter(Boolean);
  return h(
    `li.machine.${state}`,
    { key: name },
    h('div.name', {}, h('a', { href: link('machine', name) }, name), soft(leads && icon('bird'), notes.join(', '))),
    h('div.load', {}, reachable && gauges(name)),
    h('ul.chips', {}, chips(machine, pods)),
  );
}

function chips(machine, pods) {
  if (!pods.length) {
    return machine.reachable && h('li.soft', {}, machine.pods ? count(machine.pods, 'pod') : 'No pods');
  }
  const groups = [...Map.groupBy(pods.toSorted(byState), pod => pod.workload)];
  const more = groups.length - CHIPS_LIMIT;
  return [
    groups.slice(0, CHIPS_LIMIT).map(chip),
    more > 0 && h('li', {}, h('a.chip.more', { href: link('machine', machine.name) }, `and ${more} more`)),
  ];
}

function chip([{ about, project }, pods]) {
  const words = [...Map.groupBy(pods, pod => pod.word)].map(([word, same]) => `${same.length} ${word}`).join(', ');
  const name = project ? `${project}/${about.name}` : about.name;
  const label = `${project ? name : `${name} in ${about.namespace}`}: ${words}`;
  const attributes = { href: linkTo(about), 'aria-label': label, title: label };
  return h('li', { key: about.path }, h('a.chip', attributes, h('span', {}, name), dots(pods)));
}
