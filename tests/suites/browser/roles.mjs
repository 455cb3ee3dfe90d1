// Logs in by password with each kind of role, in Chromium on a laptop: node roles.mjs OUT_DIR ORIGIN PASSWORD

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect } from 'node:http2';

import { Visitor, launch } from './browser.mjs';
import { endFaults, run, until } from './lab.mjs';
import { editSecret, readLogs, readStoppedLog, seeIngress, seeTerminalEnd } from './roles-editor.mjs';
import { longLists, manyContainers, manyNamespaces } from './roles-limits.mjs';
import { HIDDEN, createObjects, kubectl } from './roles-objects.mjs';
import { tour } from './roles-tour.mjs';

const [outDir, origin, password] = process.argv.slice(2);
/** Each entry is one run of `skein user password`. max gets a Role that allows only reading and updating ConfigMaps. */
const PASSWORDS = [
  'ann --admin',
  'vera --role view',
  'bob --role edit --namespace shop',
  'cleo --role edit --namespace shop',
  'cleo --role edit --namespace blog',
  'max --role texts --namespace shop',
  'dora',
];
const COMPOSE_FILE = `services:
  web:
    image: bb:1
    pull_policy: never
    restart: always
    stop_grace_period: 1s
    deploy: {replicas: 2}
    command: [sh, -c, 'seq 1100 | sed "s/^/line /"; exec sleep 3600']
  db:
    image: bb:1
    pull_policy: never
    restart: always
    stop_grace_period: 1s
    volumes: ['data:/data']
    command: [sh, -c, 'echo db is up; exec sleep 3600']
volumes: {data: {}}
`;

const field = (user, label) => user.page.getByLabel(label, { exact: true });

async function enter(user, name) {
  await field(user, 'User name').fill(name);
  await field(user, 'Password').fill(password);
  await user.page.keyboard.press('Enter');
  await user.sees('.user', `as ${name}`);
}

async function logIn(visit, name) {
  const user = await visit(origin);
  await enter(user, name);
  return user;
}

async function deploy(user, text, namespace) {
  await user.navigate('Workloads');
  await user.press('Deploy');
  await user.find('.drop textarea').fill(text);
  if (namespace) await field(user, 'Namespace').selectOption(namespace);
  await user.look('roles-deploy');
  // The preview looks up objects that do not exist yet.
  user.expectedStatus = 404;
  await user.press('Preview');
  await user.press('Deploy');
  await user.sees('.note', 'Deployed');
  user.expectedStatus = undefined;
}

/** The results of a search, once one of them has the text `awaited`. The search stays open. */
async function search(user, text, awaited) {
  await user.page.keyboard.press('Control+k');
  await field(user, 'Search by name').fill(text);
  await user.sees('#search :is([role=option], p)', awaited);
  return user.find('[role=option] small').allTextContents();
}

/**
 * Requests a file without credentials, and takes none of it until the node ends the connection for its age.
 * Resolves to the error code of that end, and the file.
 */
async function outlastConnection() {
  const session = connect(origin, { rejectUnauthorized: false, settings: { initialWindowSize: 0 } });
  const response = session.request({ ':path': '/ui/main.js' }).setEncoding('utf8');
  const [[code], chunks] = await Promise.all([
    once(session, 'goaway').finally(() => session.settings({ initialWindowSize: 65_535 })),
    response.toArray(),
  ]);
  return { code, text: chunks.join('') };
}

async function editor(test) {
  const bob = await test.logIn('bob');
  test.bob = bob;
  await deploy(bob, COMPOSE_FILE);
  await bob.sees('.members li', 'web', 'running');
  await bob.sees('.members li', 'db', 'running');
  test.pod = (await kubectl('-n shop get pods -o name')).match(/db-\S+/)[0];
  assert.deepEqual(await tour(bob, test.pod, { hides: [HIDDEN, 'blog'] }), ['backups', 'notifications']);
  assert.equal(await field(bob, 'Namespace').locator('option').count(), 1);
  assert.deepEqual(await search(bob, 'texts', 'ConfigMap'), ['ConfigMap in shop']);
  await bob.page.keyboard.press('Escape');

  await kubectl('-n shop create job import --image bb:1 -- echo imported');
  await bob.go('workload/Job/shop/import');
  await bob.sees('.log p', 'imported');
  await bob.press('Delete');
  // A log may be requested while its pod goes.
  bob.expectedStatus = 404;
  await bob.answer('Delete');
  await bob.sees('h1', 'Workloads');
}

async function viewer(test) {
  const vera = await test.logIn('vera');
  const denied = await tour(vera, test.pod, { isReadOnly: true });
  assert.deepEqual(denied, ['backups', 'deploy', 'edit-project', 'images', 'notifications', 'object/Secret']);
  await vera.go('images');
  await field(vera, 'Namespace').selectOption('shop');
  await vera.seesNo('.empty', 'Choose a namespace');
  await vera.close();
}

async function twoNamespaces(test) {
  const cleo = await test.logIn('cleo');
  assert.deepEqual(await tour(cleo, test.pod, { hides: [HIDDEN] }), ['backups', 'images', 'notifications']);
  await deploy(cleo, '{apiVersion: v1, kind: ConfigMap, metadata: {name: posts}}', 'shop');
  await kubectl('-n shop get configmap posts');
  await cleo.go('objects');
  for (const namespace of ['shop', 'blog']) await cleo.sees('.objects li', 'texts', namespace);
  assert.deepEqual(await field(cleo, 'Namespace').locator('option').allTextContents(), ['All namespaces', 'blog', 'shop']);
  await cleo.look('roles-chooser');
  await field(cleo, 'Namespace').selectOption('blog');
  await cleo.seesNo('.objects li', 'shop');
  await cleo.navigate('Workloads');
  await cleo.sees('.empty', 'No workloads');
  await cleo.page.reload();
  await cleo.press('Deploy');
  assert.equal(await field(cleo, 'Namespace').inputValue(), 'blog');
  await cleo.navigate('Workloads');
  await search(cleo, 'shop', 'Namespace');
  await cleo.find('[role=option]', 'Namespace').click();
  await cleo.sees('.workloads li', 'shop');
  assert.equal(await field(cleo, 'Namespace').inputValue(), 'shop');
  await cleo.close();
}

async function customRole(test) {
  const max = await test.logIn('max');
  await max.sees('h1', 'You may not see this page');
  await max.navigate('Objects');
  await max.find('.objects a', 'texts').click();
  await max.press('Edit');
  await max.find('textarea').fill((await max.find('textarea').inputValue()).replace('colour: red', 'colour: blue'));
  await max.press('Review');
  await max.press('Save');
  await max.sees('.yaml', 'colour: blue');
  await max.close();
}

/** dora logs in in the tab in which bob has left a draft. */
async function withoutRole(test) {
  const { bob: tab } = test;
  await tab.go('object/ConfigMap/shop/texts');
  await tab.press('Edit');
  await tab.find('textarea').fill('# Only for bob.');
  tab.expectedStatus = 401;
  const sessions = JSON.parse(await run('skein user sessions -o json')).items;
  await run(`skein revoke ${sessions.find(({ user }) => user === 'bob').name}`);
  await tab.sees('main', 'Log in');
  tab.expectedStatus = undefined;
  await enter(tab, 'dora');
  await tab.sees('h1', 'You have no role');
  assert.ok(!(await tab.stored()).includes('Only for bob'));
  await tab.look('roles-none');
  const denied = await tour(tab, test.pod, { hides: [HIDDEN, 'shop', 'blog'], isReadOnly: true });
  assert.ok(denied.length > 20 && !denied.includes('users'), `${denied}`);
  await tab.go('users');
  await tab.sees('.users li', 'dora', 'no role', 'This browser');

  await tab.go('objects');
  await kubectl('-n blog create rolebinding dora --clusterrole view --user dora');
  await tab.sees('.objects li', 'texts', 'blog');
  await kubectl('-n blog delete rolebinding dora');
  // A request may be on its way.
  tab.expectedStatus = 403;
  await tab.sees('h1', 'You have no role');
  await tab.page.setViewportSize({ width: 360, height: 800 });
  const leave = tab.find('.leave');
  assert.equal(await leave.evaluate(button => button.scrollHeight), (await tab.find('.search').boundingBox()).height - 2);
  assert.ok(await tab.page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
  tab.expectedStatus = [401, 403];
  await leave.click();
  await tab.sees('main', 'Log in');
  await until('dora has no session', async () => !(await run('skein user sessions')).includes('dora'));
  await tab.close();
}

async function signOutInOtherTab(test) {
  const tab = await test.logIn('cleo');
  await tab.go('object/ConfigMap/blog/texts');
  await tab.press('Edit');
  await tab.find('textarea').fill('# Only for cleo.');
  await tab.navigate('Events');
  await until('the draft is stored', async () => (await tab.stored()).includes('Only for cleo'));
  tab.expectedStatus = 401;
  const other = await tab.page.context().newPage();
  await other.goto(origin);
  await other.locator('.leave').click();
  await tab.page.bringToFront();
  await tab.sees('main', 'Log in');
  await enter(tab, 'vera');
  await tab.go('object/ConfigMap/blog/texts');
  await tab.sees('.yaml', 'colour: red');
  assert.ok(!(await tab.stored()).includes('Only for cleo'));
  await tab.close();
}

async function administrator(test) {
  const ann = await test.logIn('ann');
  assert.deepEqual(await tour(ann, test.pod, {}), []);
  await ann.go('users');
  await ann.sees('.users li', 'dora', 'no role', 'Password');
  await ann.look('roles-users');
  assert.match(await run('skein user ls'), /^dora +password +- +-$/m);
  assert.deepEqual(await search(ann, 'keys', 'Secret'), ['Secret in shop']);
  await field(ann, 'Search by name').fill('e');
  await ann.sees('#search p', /These are 9 of \d+/);
  await ann.look('roles-search');
  await field(ann, 'Search by name').fill('trash');
  await ann.page.keyboard.press('Enter');
  await ann.sees('h1', 'Trash');

  await ann.go('object/Namespace//shop');
  await ann.press('Delete');
  const lines = [/Volumes data$/, /Deployment db and web$/, /Secret .*keys/, /ConfigMap posts and texts$/];
  for (const line of lines) await ann.sees('#ask p', line);
  await ann.look('roles-delete-namespace');
  await ann.answer('Delete');
  await ann.sees('.note', 'shop');
  await until('shop is gone', async () => !(await kubectl('get namespaces')).includes('shop'));
  await ann.close();
}

async function missingFile({ visit, expiry }) {
  // The console reports the missing file.
  const user = await visit(origin, new Set());
  let failuresLeft = 1;
  await user.page.route('**/words.js', route => (failuresLeft-- > 0 ? route.abort() : route.fallback()));
  await user.sees('h1', 'Log in');
  await user.page.reload({ waitUntil: 'commit' });
  await until('the page has loaded again by itself', () => failuresLeft < 0);
  await user.sees('h1', 'Log in');
  failuresLeft = 1;
  await user.page.reload();
  await user.sees('#load-failure', 'could not be loaded');
  await user.screenshot('roles-load-failure');
  await user.press('Reload', user.find('#load-failure'));
  await user.sees('h1', 'Log in');
  await user.close();
  const { code, text } = await expiry;
  assert.equal(code, 0);
  assert.match(text, /pollStatus\(\);\n$/);
}

const STEPS = [
  ["a namespace's editor deploys into it, and sees nothing else", editor],
  ['a Secret is edited in fields, byte for byte', editSecret],
  ['a log says what it leaves out, and is read by time', readLogs],
  ['a terminal says why it has ended', seeTerminalEnd],
  ["a stopped service's log is searched and saved", readStoppedLog],
  ['an Ingress says that its Service is missing, and has the graphs of its own hosts', seeIngress],
  ["a user without a role is told so, and does not get the last user's draft", withoutRole],
  ['a viewer sees every namespace, and changes nothing', viewer],
  ['a user of two namespaces sees both, or chooses one', twoNamespaces],
  ['a role without pods edits what it allows', customRole],
  ['a draft does not pass to the next user after a sign-out in another tab', signOutInOtherTab],
  ['a history, a search, a list and what a namespace holds say that they are cut short', longLists],
  ['a log says which containers it leaves out', manyContainers],
  ['a user of many namespaces is told that some are left out', manyNamespaces],
  ['an administrator sees all users, and what a namespace holds before deleting it', administrator],
  ['no file is lost when a connection expires, and a page that lacks one says so', missingFile],
];

const browser = await launch();
try {
  const problems = new Set();
  const visitors = [];
  const visit = async (link, ownProblems = problems) => {
    visitors.push(await Visitor.open(browser, link, outDir, ownProblems));
    return visitors.at(-1);
  };
  // It takes 30 s, so it runs beside the steps. The last step reports its failure.
  const expiry = outlastConnection();
  expiry.catch(() => {});
  await createObjects();
  for (const user of PASSWORDS) await run(`echo '${password}' | skein user password ${user} --password-file - 2>&1`);
  const test = { visit, expiry, logIn: name => logIn(visit, name) };
  for (const [title, step] of STEPS) {
    const began = Date.now();
    await step(test).catch(async error => {
      const open = visitors.filter(({ page }) => !page.isClosed());
      for (const [index, visitor] of open.entries()) await visitor.screenshot(`failed-${step.name}-${index}`);
      for (const problem of problems) console.log(`PROBLEM: ${problem}`);
      throw error;
    });
    console.log(`ok: ${title} (${Math.round((Date.now() - began) / 1000)} s)`);
  }
  assert.deepEqual([...problems], []);
} finally {
  await browser.close();
  endFaults();
}
