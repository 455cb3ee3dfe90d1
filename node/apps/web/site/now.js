// The home page: the cluster's problems, its projects, and what each machine runs.

import { mayDeploy } from './deploy.js';
import { h } from './dom.js';
import { flight } from './flight.js';
import { inviteButton } from './invite.js';
import { machineList } from './machines.js';
import { isAdministrator, nodeHint } from './own-node.js';
import { linkButton, section } from './parts.js';
import { projectList } from './project-list.js';
import { reach } from './reach.js';
import { link } from './routes.js';
import { cluster } from './status.js';
import { troubles } from './troubles.js';
import { upgradeProgress } from './upgrade.js';
import { clock } from './words.js';

const step = (title, text, ...buttons) => section(title, h('p.soft', {}, text), h('div.buttons.next', {}, buttons));

export function nowPage() {
  const { status, silence, answeredAt } = cluster;
  const { headline, summary, backup, machines, workloads } = status;
  const uncopied = (status.uncopied_images ?? []).map(name => `The image ${name} is on one machine, until it is replicated.`);
  const isSplit = machines.some(machine => !machine.reachable);
  const asOf = silence && h('p', {}, `As of ${clock(answeredAt)}`);
  const words = [asOf, h('h1', {}, headline), h('p', {}, [summary, backup, ...uncopied].filter(Boolean).join(' '))];
  return [
    h('header.sky', {}, h('div.words', {}, words), flight(status)),
    // A partition comes first, since it causes most troubles that come with it.
    isSplit && reach(),
    troubles(() => true, isSplit),
    upgradeProgress({ hasEnded: false }),
    projectList(),
    workloads.length === 0 && mayDeploy() && startSomething(),
    machines.length === 1 && isAdministrator() && addMachine(),
    machines.length > 0 && section('Machines', machineList(machines)),
    isAdministrator() && precautions(backup),
  ];
}

function startSomething() {
  const deploy = h('a.button.main', { href: link('deploy') }, 'Deploy a Compose file');
  return step('Start something', 'Paste a Compose file or a manifest. You see what it does before anything runs.', deploy);
}

function addMachine() {
  const text = 'With a second one, applications and their data can survive the loss of a machine.';
  return [step('Add a machine', text, inviteButton()), nodeHint('To invite a machine')];
}

function precautions(backup) {
  const backups = linkButton(backup ? 'Backups' : 'Set up backups', link('backups'));
  const text = 'Backups restore lost data, and notifications alert you while the dashboard is closed.';
  return step('In case something fails', text, backups, linkButton('Notifications', link('notifications')));
}
