// The steps of users with fewer rights, or none.

import assert from 'node:assert/strict';

import { until } from './lab.mjs';
import { APPS, MARKUP } from './objects.mjs';

/** The buttons that change nothing. */
const HARMLESS = /^(Look from .+|Show \d+ more|Warnings|All)$/;

/** Each page, and what shows that it is complete for a user who sees the namespace shop. */
const PAGES = [
  ['workload/Deployment/shop/web', '.log p', MARKUP],
  ['pod/shop/db-0', '.why li', 'h1'],
  ['workloads', '.workloads li', 'in shop'],
  ['machines', '.sides', 'h1, h2, h3, h4 and h5 reach all machines.'],
  ['machine/h2', '.pods li', 'cart'],
  ['services', '.services li', '2 of 2 endpoints ready'],
  ['volumes', '.volumes li', 'copies are whole'],
  ['events', '.events li', MARKUP],
  ['', '.trouble', 'mailer'],
];

/** Goes through all pages, and returns the buttons that would change something. */
async function tour(visitor) {
  const { page } = visitor;
  // Buttons appear only after the API has answered for their rights.
  const reviews = new Set();
  page.on('request', sent => sent.url().includes('accessreviews') && reviews.add(sent));
  for (const end of ['requestfinished', 'requestfailed']) page.on(end, sent => reviews.delete(sent));
  const buttons = new Set();
  for (const [path, selector, text] of PAGES) {
    await visitor.go(path);
    await visitor.sees(selector, text);
    await until('all rights are known', () => reviews.size === 0);
    await page.evaluate(async () => (await import('./drawing.js')).draw());
    for (const name of await visitor.find('main button').allTextContents()) buttons.add(name);
  }
  return [...buttons].filter(name => !HARMLESS.test(name)).sort();
}

export async function viewer({ visit, viewLink }) {
  const visitor = await visit(viewLink);
  assert.deepEqual(await tour(visitor), []);
  await visitor.look('view');
  await visitor.go('workload/Deployment/shop/web');
  await visitor.sees('.top', 'Read-only');
  await visitor.close();
}

export async function namespaced({ visit, namespaceLink, api }) {
  const visitor = await visit(namespaceLink);
  assert.deepEqual(await tour(visitor), ['Delete', 'Open terminal', 'Restart', 'Scale']);
  await visitor.press('Restart', visitor.find('.trouble', 'mailer'));
  await visitor.answer('Restart');
  await visitor.sees('.note', 'mailer is restarting');
  const { spec } = await api.get(`${APPS}/deployments/mailer`);
  assert.ok(spec.template.metadata.annotations['kubectl.kubernetes.io/restartedAt']);
  await visitor.close();
}

export async function signedOut({ visit, adminLink }) {
  const visitor = await visit(new URL('/ui/', adminLink).href);
  const { page } = visitor;
  await visitor.sees('main', 'signed out', 'skein ui');
  visitor.expectedStatus = 401;
  await page.goto(adminLink);
  await visitor.sees('main', 'signed out', 'used before');
  await visitor.look('signed-out');
  await page.evaluate(() => localStorage.setItem('skein.sign-in', '{"key":"outdated"}'));
  await page.reload();
  await visitor.sees('main', 'signed out', 'has ended');
  await visitor.close();
}
