// Redeploys a Compose project's stored source: to start a project that is down, or to give it a virtual IP as `up --address` does.

import { encoded, request } from './api.js';
import { tell, tellProgress } from './dialogs.js';
import { planSummary } from './deploy.js';
import { h } from './dom.js';
import { notes } from './parts.js';
import { carryOut, composePlan, preview } from './plan.js';
import { report } from './project-actions.js';
import { readSource } from './project-edit.js';
import { confirm, field, messageOf, prepare, until } from './task.js';

const ADDRESS_TIMEOUT_MS = 30_000;

/**
 * @param {string} namespace
 * @param {import('./project.js').Origin} origin
 */
export async function startProject(namespace, origin) {
  const planned = await prepare(`Start ${namespace}`, () => planRedeploy(namespace, origin));
  if (!planned) return;
  const { plan, rows } = planned;
  const content = h('div.wide', {}, planSummary(rows), notes(plan.warnings));
  if (!(await confirm({ title: `Start ${namespace}?`, lines: ['This deploys its stored Compose file.'], content, yes: 'Start' }))) return;
  try {
    report(`Started ${namespace}.`, await carryOut(plan, tellProgress));
  } catch (error) {
    tell(messageOf(error), { failed: true });
  }
}

/**
 * @param {string} namespace
 * @param {import('./project.js').Origin} origin
 * @param {string} [address]
 */
async function planRedeploy(namespace, { name, home, ignore }, address = '') {
  const plan = await composePlan({ ...(await readSource(namespace)), isEdit: true, project: name, home: home ?? '', ignore, address });
  /** @type {{ name: string, error?: string }[]} */
  const rows = await preview(plan);
  const rejected = rows.find(({ error }) => error);
  if (rejected) throw new Error(rejected.error);
  return { plan, rows };
}

/**
 * @param {string} namespace
 * @param {import('./project.js').Origin} origin
 */
export async function setVirtualIp(namespace, origin) {
  const title = `Virtual IP of ${namespace}`;
  const { input, row } = field('Free IPv4 address on the LAN, or “none”', { required: true, placeholder: '192.168.1.240' });
  const lines = ['A virtual IP moves to another machine when one fails. Choose an address outside of your router’s DHCP range.'];
  if (!(await confirm({ title, lines, content: row, yes: 'Preview' }))) return;
  const address = input.value.trim();
  const planned = await prepare(title, () => planRedeploy(namespace, origin, address));
  if (!planned) return;
  const { plan, rows } = planned;
  const outcome = address === 'none' ? `${namespace} has no virtual IP of its own.` : `${namespace} has the virtual IP ${address}.`;
  if (!plan.steps.length) return tell('The project already has that setting.');
  // Like any `up`, this also starts stopped services, so the user must see the plan.
  const content = h('div.wide', {}, planSummary(rows), notes(plan.warnings));
  const change = address === 'none' ? 'This releases its virtual IP.' : `Its published ports will be served at ${address}.`;
  if (!(await confirm({ title, lines: [change], content, yes: 'Apply' }))) return;
  try {
    const warnings = await carryOut(plan, tellProgress);
    if (address !== 'none') await awaitAddress(namespace, address);
    report(outcome, warnings);
  } catch (error) {
    tell(messageOf(error), { failed: true });
  }
}

/**
 * Resolves once a Service reports the address.
 * @param {string} namespace
 * @param {string} address
 */
function awaitAddress(namespace, address) {
  tellProgress(`Waiting for a machine to serve ${address}…`);
  const deadline = Date.now() + ADDRESS_TIMEOUT_MS;
  return until(async () => {
    /** @type {{ items: { status?: { loadBalancer?: { ingress?: { ip?: string }[] } } }[] }} */
    const { items } = await request(encoded`/api/v1/namespaces/${namespace}/services`);
    const isServed = items.some(({ status }) => status?.loadBalancer?.ingress?.some(({ ip }) => ip === address));
    if (isServed || Date.now() < deadline) return isServed;
    throw new Error(`${address} is set, but nothing is served there yet. Check the problems of ${namespace}, and that it publishes a port.`);
  });
}
