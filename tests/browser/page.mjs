// Drives the page in Chromium against the lab's five hosts: node page.mjs OUT_DIR ADMIN_LINK VIEW_LINK NAMESPACE_LINK

import { mkdirSync } from 'node:fs';

import { Visitor, launch } from './browser.mjs';
import * as changes from './changes.mjs';
import * as faults from './faults.mjs';
import { apiOf, endFaults } from './lab.mjs';
import { createObjects } from './objects.mjs';
import * as pages from './pages.mjs';
import * as terminal from './terminal.mjs';
import * as users from './users.mjs';

/** After this many failed steps the others are skipped, since each may wait a minute. */
const FAILURES_LIMIT = 3;

const STEPS = [
  ['Now shows what is wrong, and its buttons lead there', pages.now],
  ['workloads of every kind are listed, with joint logs', pages.workloads],
  ['machines are listed with their own views', pages.machines],
  ['Services and Ingresses have their addresses and endpoints', pages.services],
  ['volumes say where their data is', pages.volumes],
  ['events are shown as text', pages.events],
  ['search, the theme and the skip button work', pages.frame],
  ['the terminal runs commands and shows colour', terminal.terminal],
  ['view may look and not change', users.viewer],
  ['a user of one namespace sees and changes it', users.namespaced],
  ['a used code and a wrong key are refused', users.signedOut],
  ['a Deployment is scaled, rolled back and restarted', changes.deployment],
  ['a pod and a Job are deleted', changes.deletion],
  ['a machine is cordoned, drained and uncordoned', changes.drain],
  ['a partition appears and heals', faults.partition],
  ['merge conflicts are settled by buttons', faults.merges],
  ['another machine is offered when one is silent', faults.silence],
];

/** Runs the steps, and returns how many failed. */
async function runSteps(test) {
  let failures = 0;
  for (const [title, step] of STEPS) {
    const began = Date.now();
    try {
      await step(test);
      console.log(`ok: ${title} (${Math.round((Date.now() - began) / 1000)} s)`);
    } catch (error) {
      console.log(`FAILED: ${title}\n${error.stack}`.replaceAll('\n', '\n    '));
      await test.admin.screenshot(`failed-${step.name}`);
      await test.admin.page.keyboard.press('Escape');
      if (++failures === FAILURES_LIMIT) break;
    }
  }
  return failures;
}

const [outDir, adminLink, viewLink, namespaceLink] = process.argv.slice(2);
if (!namespaceLink) {
  console.error('usage: node page.mjs OUT_DIR ADMIN_LINK VIEW_LINK NAMESPACE_LINK');
  process.exit(2);
}
mkdirSync(outDir, { recursive: true });
const browser = await launch();
try {
  const problems = new Set();
  const visit = link => Visitor.open(browser, link, outDir, problems);
  const admin = await visit(adminLink);
  await admin.sees('.user', 'as ');
  const api = apiOf(admin.origin, await admin.key());
  await createObjects(api);
  const failures = await runSteps({ admin, api, visit, adminLink, viewLink, namespaceLink });
  for (const problem of problems) console.log(`PROBLEM: ${problem}`);
  process.exitCode = failures + problems.size > 0 ? 1 : 0;
} finally {
  await browser.close();
  endFaults();
}
