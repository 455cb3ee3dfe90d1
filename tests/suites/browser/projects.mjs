// Drives a pasted Compose project's page in Chromium against three hosts that have the images notes:1 and notes:2:
// node projects.mjs OUT_DIR ADMIN_LINK VIEW_LINK FOLDER
//
// FOLDER is on h1. The lab runs what the script prints after "@run" there, and answers with what that printed, as JSON.

import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';

import { Visitor, launch } from './browser.mjs';
import { IS_LONG, apiOf, endFaults, run, until } from './lab.mjs';
import { MARKUP } from './objects.mjs';

const [outDir, adminLink, viewLink, folder] = process.argv.slice(2);

/** A database whose version 2 rewrites the rows and then crashes, and whose version 1 cannot read those. */
const DATABASE = `
    image: notes:\${TAG}
    pull_policy: never
    restart: always
    stop_grace_period: 1s
    environment: {PASSWORD: '\${PASSWORD}'}
    command:
    - sh
    - -c
    - |
      if [ $$VERSION = 2 ]; then echo migrated > /data/rows; sync; exit 1; fi
      grep -qs migrated /data/rows && exit 2
      exec httpd -f -p 8080 -h /data`;
const FILE = `# ${MARKUP}
name: notes
services:
  plain:${DATABASE}
    ports: ['8101:8080']
    volumes: ['plain:/data']
  copied:${DATABASE}
    ports: ['8102:8080']
    volumes: ['copied:/data']
  files: {image: 'bb:1', pull_policy: never, restart: always, stop_grace_period: 1s, volumes: ['${folder}/files:/files']}
volumes:
  plain: {x-skein: {size: 128Mi}}
  copied: {x-skein: {class: copies, size: 128Mi}}
`;
/** It would be another if it were read as a number. */
const PASSWORD = '0071e10';
const variables = tag => `TAG=${tag}\nPASSWORD=${PASSWORD}\n`;
const DATABASES = ['plain', 'copied'];
const ROWS = 'ann bob';
const CORE = '/api/v1/namespaces/notes';

const field = (user, label) => user.page.getByRole('textbox', { name: label, exact: true });
const limit = (api, value) =>
  api.patch(`${CORE}/persistentvolumeclaims/plain`, { metadata: { annotations: { 'skein.dev/snapshot-limit': value } } });

/** Waits until each database answers with its rows, at the link that the page shows. */
async function serveRows(user) {
  for (const name of DATABASES) {
    await until(`${name} serves its rows`, async () => {
      const href = await user.find('.members li', name).locator('a.outside').getAttribute('href');
      const answer = await fetch(`${href}rows`, { signal: AbortSignal.timeout(2000) });
      assert.equal((await answer.text()).trim(), ROWS);
      return true;
    });
  }
}

/** A reload keeps the file and the options, and asks before it drops the variables. */
async function keepsDraft(user) {
  const numbers = await user.find('.drop .gutter').getAttribute('data-numbers');
  assert.equal(numbers.split('\n').at(-1), `${FILE.split('\n').length}`);
  const asked = user.page.waitForEvent('dialog').then(dialog => dialog.accept());
  await Promise.all([asked, user.page.reload()]);
  await user.sees('.draft', 'enter them again');
  assert.equal(await user.find('.drop textarea').inputValue(), FILE);
  assert.equal(await user.find('.fields select').inputValue(), 'h1');
  assert.ok(!(await user.stored()).includes(PASSWORD));
  await field(user, 'Variables (.env)').fill(variables(1));
}

async function deploy({ user, api }) {
  await user.go('deploy');
  await user.find('.drop textarea').fill(FILE);
  await user.press('Preview');
  await user.sees('.failure');
  await field(user, 'Variables (.env)').fill(variables(1));
  await user.find('.fields select').selectOption('h1');
  await keepsDraft(user);
  await user.press('Preview');
  await user.sees('.summary li', 'create', 'plain', 'service, notes:1');
  await user.press('Deploy');
  await user.sees('.top', 'ready', '3 of 3', 'Compose project');
  for (const name of DATABASES) await run(`skein compose -p notes exec -T ${name} sh -c 'echo ${ROWS} > /data/rows; sync'`);
  await serveRows(user);
  await user.sees('.volumes li', 'plain', 'class local', 'used', 'No backup');
  await user.sees('.volumes li', 'copied', 'class copies');
  await user.sees('.survival', 'files and plain would stop', 'the volume plain, which is not replicated', `the path ${folder}/files`);
  await user.look('project');
  assert.equal(await user.find('.top button', 'Roll back').count(), 0);

  const lists = ['/apis/apps/v1/namespaces/notes/deployments', `${CORE}/pods`, `${CORE}/configmaps`, '/skein/v1/history'];
  for (const path of lists) assert.ok(!JSON.stringify(await api.get(path)).includes(PASSWORD), path);
  assert.equal((await run(`skein compose -p notes exec -T plain sh -c 'echo $PASSWORD'`)).trim(), PASSWORD);

  assert.ok(!(await user.stored()).includes('skein.draft'));
  await user.sees('.timeline li', 'notes, release 1', 'succeeded');

  await user.navigate('Home');
  await user.sees('.projects li', 'notes', 'ready', ':8101', ':8102');
  await user.sees('.chip', 'notes/plain');
  await user.look('home');
  await user.navigate('Workloads');
  await user.sees('.workloads li', 'notes', 'Compose project', 'copied, files and plain');
  assert.equal(await user.find('.workloads li').count(), 1);
  await user.find('.workloads a').click();
}

async function update({ user, api }) {
  await user.press('Edit');
  assert.equal(await field(user, 'Compose file').inputValue(), FILE);
  await field(user, 'Compose file').fill(`${FILE}# The second version.\n`);
  await field(user, 'Variables (.env)').fill(variables(2));
  await user.look('edit-project');
  await limit(api, '1');
  await user.press('Review');
  await user.sees('.notes li', 'the claim plain gets no snapshot');
  assert.equal(await user.find('.notes li', 'no snapshot').count(), 1);
  await user.sees('.source ins', 'The second version');
  await user.sees('.summary li', 'change', 'plain', 'notes:1 → notes:2');
  await user.find('.fold', 'Kubernetes objects').click();
  await user.sees('.plan ins', 'notes:2');
  assert.ok(!(await user.find('main').textContent()).includes(PASSWORD));
  await user.look('review-project');

  // As one operation its two edits cancel out. Seconds apart they would be two updates, which the page offers to roll back.
  const other = apiOf(user.origin, await user.key(), { 'kubectl-session': 'someone-else' });
  const keep = text => other.patch(`${CORE}/secrets/compose`, { data: { variables: btoa(text) } });
  await keep('OTHER=1');
  await user.press('Update');
  await user.sees('.failure', 'Someone else has updated the project meanwhile');
  await user.press('Review');
  await user.sees('.notes li', 'Someone else has updated the project since you began');
  await keep(variables(1));

  await limit(api, null);
  await user.press('Back');
  await user.press('Review');
  await user.sees('.summary li', 'notes:1 → notes:2');
  assert.equal(await user.find('.notes li', 'no snapshot').count(), 0);
  await user.press('Update');
  for (const name of DATABASES) await user.sees('.members li', name, 'notes:2', 'exited with 1');
  // A forecast from between the old pod and the new one lacks it.
  await user.sees('.survival');
  assert.match(await user.find('.survival').textContent(), /plain is pinned to .+ by/);
}

/** Reloads the page while the node works on the request that `start` sends. */
async function reloadDuring({ page }, route, start) {
  await Promise.all([page.waitForRequest(`**/skein/v1/${route}`), start()]);
  await page.waitForTimeout(DELIVERY_MS);
  await Promise.all([page.waitForRequest('**/skein/v1/result'), page.reload()]);
}

async function rollBack({ user, api }) {
  await user.press('Roll back');
  for (const name of DATABASES) {
    await user.sees('#ask .outcomes li', `${name} goes back to the version from before`, '(notes:1)');
    await user.sees('#ask li', `notes/${name} returns to its snapshot from`, 'ago');
    await user.sees('#ask li', `The current volume of notes/${name}`, 'goes to the trash');
  }
  await user.sees('#ask button', 'Roll back, keep the data');
  await user.sees('#ask button:focus', 'Cancel');
  await user.look('roll-back');
  await user.sees('#ask li', 'the host path', 'gets no snapshots');
  await reloadDuring(user, 'undo', () => user.answer('Roll back the rest with data'));
  await user.sees('.note', 'It is rolled back in part');
  await serveRows(user);
  for (const name of DATABASES) await user.sees('.members li', name, 'notes:1', 'running');
  await user.seesNo('.top button', 'Roll back');
  const { items } = await api.get('/skein/v1/history?namespace=notes');
  assert.ok(items.some(({ undoes }) => items.some(({ id }) => id === undoes)), JSON.stringify(items));
  await user.press('Edit');
  assert.equal(await field(user, 'Compose file').inputValue(), FILE);
  assert.equal(await field(user, 'Variables (.env)').inputValue(), variables(1));
  await user.press('Cancel');
}

async function view({ visit }) {
  const viewer = await visit(viewLink);
  await viewer.sees('.user', 'as ');
  await viewer.go('project/notes');
  await viewer.sees('.survival', 'would stop');
  await viewer.go('edit-project/notes');
  await viewer.sees('.empty', 'no file to edit');
  await viewer.close();
}

async function survive({ user }) {
  await user.sees('.survival button', 'Replicate');
  const [convert, migrate] = ['skein volume convert notes/plain --to copies', await user.find('.survival .command').first().textContent()];
  const drill = await run('skein drill');
  assert.ok(drill.includes(convert) && drill.includes('sudo skein compose migrate'), drill);
  await run(`${convert} --yes`);
  await user.sees('.volumes li', 'plain', 'class copies');

  writeFileSync(`${folder}/compose.yaml`, FILE);
  writeFileSync(`${folder}/.env`, variables(1));
  await run(`cd ${folder}; ${migrate.replace(/^sudo /, '')} --yes`);
  await user.sees('.survival', 'All services would keep running');
  await user.sees('.volumes li', `Was the folder ${folder}/files`);
  await user.sees('section', 'It is edited in', `h1:${folder}`);
  await user.sees('.top a', 'Edit');
  await serveRows(user);
  await user.look('project-migrated');
}

/** Its container ignores SIGTERM, so stopping it takes the whole grace period. */
const SHOP = `name: shop
services:
  web:
    image: bb:1
    pull_policy: never
    restart: always
    stop_grace_period: 5s
    command: httpd -f -p 8080 -h /data
    ports: ['8103:8080']
    volumes: ['data:/data']
volumes:
  data: {x-skein: {class: local, size: 128Mi}}
`;
/** Long enough for a request to reach the node, and shorter than any restart of a pod. */
const DELIVERY_MS = 300;
const VIRTUAL_IP = '10.99.0.240';
const namesIn = async (api, plural) => (await api.get(`/api/v1/namespaces/shop/${plural}`)).items.map(({ metadata }) => metadata.name);

async function highAvailability({ user }) {
  await user.go('deploy');
  await user.find('.drop textarea').fill(SHOP);
  await user.press('Preview');
  await user.press('Deploy');
  await user.sees('.members li', 'web', 'running');
  await user.press('Replicate');
  await user.sees('#ask[open]', 'This replicates data');
  await reloadDuring(user, 'convert', () => user.answer('Replicate'));
  await user.sees('#ask .outcome', 'data has the class copies');
  await user.answer('Close');

  await user.press('Set virtual IP');
  await user.find('#ask input').fill(VIRTUAL_IP);
  await user.answer('Preview');
  await user.sees('#ask[open]', `will be served at ${VIRTUAL_IP}`);
  await user.answer('Apply');
  await user.sees('.note', `shop has the virtual IP ${VIRTUAL_IP}`);
  await user.sees('.members a.outside', `${VIRTUAL_IP}:8103`);
}

async function reloadDuringStop({ user }) {
  await user.sees('.members li', 'web', 'running');
  await user.press('Stop', user.find('.top'));
  await user.answer('Stop');
  await user.sees('.note:has(progress)', 'Stopping shop');
  await user.page.reload();
  await user.sees('.note', 'Stopped shop');
  await user.sees('.timeline li', 'Stopped web in shop');
  assert.ok(!(await user.stored()).includes('skein.operation'));
}

async function deleteProject({ user, api }) {
  await user.press('Delete');
  await user.sees('#ask[open]', 'This stops and removes web');
  await user.sees('#ask button:focus', 'Cancel');
  await user.look('delete');
  await user.answer('Delete, keep volumes');
  await user.sees('.note', 'shop is down');
  await user.sees('.empty', 'The project is down');
  assert.deepEqual(await namesIn(api, 'persistentvolumeclaims'), ['data']);
  await user.navigate('Home');
  await user.sees('.projects li', 'shop', 'down');
  await user.press('shop', user.find('.projects'));

  await user.press('Delete');
  await user.answer('Delete with volumes…');
  await user.sees('#ask li', 'The volume “data” and its files are deleted');
  await user.find('#ask input').fill('notes');
  await user.answer('Delete with volumes');
  await user.sees('#ask[open] input:invalid');
  await user.look('delete-volumes');
  await user.find('#ask input').fill('shop');
  await user.answer('Delete with volumes');
  await user.sees('.note', 'Deleted shop');
  await user.sees('.projects li', 'notes');
  await until('the volume is gone', async () => (await namesIn(api, 'persistentvolumeclaims')).length === 0);
  assert.ok(!(await namesIn(api, 'secrets')).includes('compose'));
  await user.go('trash');
  await user.sees('.trash > li', 'Project shop', 'volume data; Compose file', 'Bring back only “data”');
}

const SLEEPER = "image: 'bb:1', pull_policy: never, stop_grace_period: 1s, command: sleep 3600";
const tools = (mode, more = '') => `name: tools
services:
  app: {${SLEEPER}, environment: {MODE: ${mode}, KEY: '\${KEY}'}}
  report: {${SLEEPER}, x-skein: {schedule: '0 3 1 1 *', timeZone: Europe/Berlin}}
${more}`;
const FAILING = `  sick: {${SLEEPER}, restart: always, healthcheck: {test: 'echo no database; exit 1', interval: 1s, retries: 1}}
  broken: {image: 'bb:1', pull_policy: never, command: 'false'}
`;

async function editTools(user, file, variables) {
  await user.press('Edit');
  await field(user, 'Compose file').fill(file);
  await field(user, 'Variables (.env)').fill(variables);
  await user.press('Review');
  await user.press('Update');
}

async function failingEdit({ user }) {
  await user.go('deploy');
  await user.find('.drop textarea').fill(tools('first'));
  await field(user, 'Variables (.env)').fill('KEY=1');
  await user.press('Preview');
  await user.press('Deploy');
  await user.sees('.note', 'Deployed tools');
  await user.sees('.schedules li', 'report', '0 3 1 1 * in Europe/Berlin', 'Next run at');
  await editTools(user, tools('second'), 'KEY=2');
  await user.sees('.note', 'Updated tools');
  await editTools(user, tools('second', FAILING), 'KEY=2');
  await user.sees('.note.failed', 'The new release of tools has failed', 'broken');
  await user.sees('.members li', 'sick', 'no database');
  assert.equal(await user.find('.mismatch').count(), 0);
}

async function undoEarlierEdit({ user, api }) {
  await user.press('Undo', user.find('.timeline > li', 'release 2: updated app'));
  await user.sees('#ask li', 'stays as it is, so it may no longer match app');
  assert.equal(await user.find('#ask .outcomes li', /Compose file|\.env/).count(), 0);
  await user.look('undo-earlier');
  const { id } = (await api.get('/skein/v1/history?namespace=tools')).items.find(({ summary }) => summary.includes('release 2'));
  await assert.rejects(api.create('/skein/v1/undo', { id, version: 'outdated' }), /409 .*has changed since its preview/);
  await user.answer('Undo');
  await user.sees('.mismatch', 'does not match what is deployed for app.');
  const printed = () => run("skein compose -p tools exec -T app sh -c 'echo $MODE $KEY' || true");
  await until('app has its first variables', async () => (await printed()).trim() === 'first 1');
  await user.look('project-mismatch');
}

async function startAfterDown({ user }) {
  await user.press('Delete');
  await user.answer('Delete, keep volumes');
  await user.sees('.note', 'tools is down');
  await user.go('trash');
  await user.sees('.trash > li', 'Project tools', 'services app, broken, report and sick');
  assert.equal(await user.find('.trash > li', 'tools').count(), 1);
  await user.look('trash-projects');
  assert.match(await run('skein trash -n tools'), /^OBJECT .*\nProject tools .*\n$/);
  await user.navigate('Home');
  await user.press('tools', user.find('.projects'));
  await user.press('Start');
  await user.sees('#ask .summary li', 'create', 'app');
  await user.answer('Start');
  await user.sees('.members li', 'app', 'running');
}

const STEPS = [
  ['a pasted project is one entry, with its links, volumes and ties', deploy],
  ['its file is edited, and the review names a claim that would get no snapshot', update],
  ['one button brings back the old version with its rows, and the old file', rollBack],
  ['a viewer sees the project, and not its file', view],
  // The short case of converting and migrating is in tests/tests/compose/migrate.rs.
  ...(IS_LONG ? [['the commands that the page and the drill name make it survive', survive]] : []),
  ['a project gets replicas and a virtual IP', highAvailability],
  ['an operation shows its progress and outcome after a reload', reloadDuringStop],
  ['a project is deleted, and its volume only after a second confirmation', deleteProject],
  ['a failing edit is reported as one, with the output of its health check', failingEdit],
  ['the undo of an earlier edit says that the file no longer matches', undoEarlierEdit],
  ['a project without volumes is one row in the trash, and can be started again', startAfterDown],
];

mkdirSync(folder, { recursive: true });
const browser = await launch();
try {
  const problems = new Set();
  const visit = link => Visitor.open(browser, link, outDir, problems);
  const user = await visit(adminLink);
  await user.sees('.user', 'as ');
  // The first preview lacks the variables.
  user.expectedStatus = 422;
  const test = { user, visit, api: apiOf(user.origin, await user.key()) };
  for (const [title, step] of STEPS) {
    const began = Date.now();
    await step(test).catch(async error => {
      await user.screenshot(`failed-${step.name}`);
      throw error;
    });
    console.log(`ok: ${title} (${Math.round((Date.now() - began) / 1000)} s)`);
  }
  assert.deepEqual([...problems], []);
} finally {
  await browser.close();
  endFaults();
}
