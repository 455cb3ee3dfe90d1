// The steps of users with fewer rights, or none.

import assert from 'node:assert/strict';

import { IS_LONG, until } from './lab.mjs';
import { APPS, MARKUP } from './objects.mjs';

/** The buttons that change nothing. */
const HARMLESS = /^(Look from .+|Show \d+ more|Warnings|All|Save logs|Time range)$/;

/** Each page, and what shows that it is complete for a user who sees the namespace shop. */
const PAGES = [
  ['workload/Deployment/shop/web', '.log p', MARKUP],
  ['pod/shop/db-0', '.why li', 'h1'],
  ['workloads', '.workloads li', 'in shop'],
  ['machines', '.sides', 'h1, h2, h3, h4 and h5 reach all machines.'],
  ['machines', '.drill li', 'shop/data-db-0'],
  ['machine/h2', '.pods li', 'cart'],
  ['services', '.services li', '2 of 2 endpoints ready'],
  ['volumes', '.volumes li', 'replicas are in sync'],
  ['events', '.events li', MARKUP],
  ['', '.trouble', 'mailer'],
];

/** The pages on which others can deploy, edit and undo. */
const WORK_PAGES = [
  ['deploy', '.empty', 'You may not deploy'],
  ['objects/Deployment', '.objects li', 'blog'],
  ['object/Deployment/desk/blog', '.yaml', 'image: bb:1'],
  ['object/Secret/desk/keys', '.empty', 'Ask an administrator for a role that allows it.'],
  ['users', '.users li', 'view everywhere'],
  ['workload/Deployment/desk/blog', '.facts dd', 'Secret keys'],
  ['history', '.timeline li', 'blog'],
  ['trash', '.trash li', 'texts'],
  ['volume/shop/uploads', '.graphs', 'Disk'],
  ['machines', '.drill li', 'would stop'],
];

/** Goes through pages, and returns the buttons that would change something. `atEach` is awaited on each. */
async function tour(visitor, pages = PAGES, atEach = undefined) {
  const { page } = visitor;
  // Buttons appear only after the API has answered for their rights.
  const reviews = new Set();
  page.on('request', sent => sent.url().includes('accessreviews') && reviews.add(sent));
  for (const end of ['requestfinished', 'requestfailed']) page.on(end, sent => reviews.delete(sent));
  const buttons = new Set();
  for (const [path, selector, text] of pages) {
    await visitor.go(path);
    await visitor.sees(selector, text);
    await until('all rights are known', () => reviews.size === 0);
    await page.evaluate(async () => (await import('./drawing.js')).draw());
    for (const name of await visitor.find('main button:not(.fold)').allTextContents()) buttons.add(name);
    await atEach?.(path);
  }
  return [...buttons].filter(name => !HARMLESS.test(name)).sort();
}

export async function viewer(test) {
  const visitor = await test.visit(test.viewLink);
  test.viewing = visitor;
  assert.deepEqual(await tour(visitor), []);
  await visitor.look('view');
  await visitor.go('workload/Deployment/shop/web');
  await visitor.sees('.top', 'Read-only');
  await visitor.go('objects');
}

export async function namespaced({ visit, namespaceLink, api }) {
  const visitor = await visit(namespaceLink);
  assert.deepEqual(await tour(visitor), ['Change image', 'Convert shop/data-db-0', 'Delete', 'Open terminal', 'Restart', 'Scale']);
  await visitor.press('Restart', visitor.find('.trouble', 'mailer'));
  await visitor.answer('Restart');
  await visitor.sees('.note', 'mailer is restarting');
  const { spec } = await api.get(`${APPS}/deployments/mailer`);
  assert.ok(spec.template.metadata.annotations['kubectl.kubernetes.io/restartedAt']);
  await visitor.close();
}

/** The viewer's link works once, so this is the browser of the step `viewer`. */
export async function viewerAtWork({ viewing }) {
  for (const width of IS_LONG ? [1280, 390] : [1280]) {
    await viewing.keepWidth(width);
    const look = path => viewing.look(`view-${path.split('/').slice(0, 2).join('-')}`);
    assert.deepEqual(await tour(viewing, WORK_PAGES, look), []);
  }
  await viewing.close();
}

export async function phoneSignsIn(test) {
  const phone = await test.visit(test.phoneLink);
  test.phone = phone;
  await phone.keepWidth(390);
  await phone.sees('.leave');
  await phone.sees('.machine', 'h2');
  const { exp, iat } = JSON.parse(Buffer.from((await phone.key()).split('.')[1], 'base64url'));
  assert.equal(exp - iat, 30 * 24 * 3600);
  assert.deepEqual(await phone.page.context().cookies(), []);
  await phone.go('objects');

  const second = await test.visit(new URL('/ui/', test.phoneLink).href);
  await second.sees('main', 'Log in', 'skein user password');
  second.expectedStatus = 401;
  await second.page.goto(test.phoneLink);
  await second.sees('main', 'Log in', 'used before');
  await second.close();
}

export async function phoneIsRevoked({ phone, admin }) {
  await phone.go('users');
  await phone.sees('.users li', 'edit in shop');
  await phone.look('phone-users');
  await admin.go('users');
  await admin.sees('.users li', 'phone:');
  await admin.look('users');
  phone.expectedStatus = 401;
  await admin.press('Sign this phone out');
  await admin.answer('Sign out');
  await phone.sees('main', 'Log in', 'revoked');
  await phone.close();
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
