// Drives what the page offers an administrator, in Chromium on a laptop. h1 is alone at first:
// node admin.mjs OUT_DIR SOCKET_LINK ADMIN_LINK VIEW_LINK FOLDER S3_ADDRESS
//
// All three links are of a `skein ui` that root runs on h1, the last two with a kubeconfig. FOLDER is for backups. What an action has
// done is judged by the command line, which the lab runs on h1.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdirSync } from 'node:fs';
import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';

import { Visitor, launch } from './browser.mjs';
import { IS_LONG, apiOf, endFaults, fault, run, until } from './lab.mjs';
import { APPS, CORE, MARKUP } from './objects.mjs';

const [outDir, socketLink, adminLink, viewLink, parent, s3Address] = process.argv.slice(2);
const FOLDER = `${parent}/${MARKUP}`;
const PASSPHRASE = 'canary of the passphrase';
const SECRET_KEY = 'canary-of-the-bucket';
const TOPIC = 'canary-of-the-url';
const CLAIM = 'data-db-0';
const VOLUME = `volume/shop/${CLAIM}`;
/** What only the socket takes, each with a body that it would carry out. */
const SOCKET_REQUESTS = [
  ['/skein/v1/invitations', {}],
  ['/skein/v1/page/backups', 'backUp'],
  ['/skein/v1/notify', 'list'],
  ['/skein/v1/drills', { begin: { machine: 'h2', seconds: 10 } }],
];

const inDb = script => run(`skein exec -n shop db-0 -- sh -c '${script}' 2>&1 || true`);
const hasRows = rows => until(`db has the rows "${rows}"`, async () => (await inDb('cat /data/rows')).trim() === rows);
const writeRows = rows => until('db takes rows', async () => (await inDb(`echo ${rows} > /data/rows && sync && echo ok`)).trim() === 'ok');
const listed = async command => JSON.parse(await run(`skein ${command} -o json 2>/dev/null`)).items;
const fill = (user, label, value) => user.find('#ask').getByLabel(label, { exact: true }).fill(value);
const status = (promise, code) => assert.rejects(promise, error => error.message.includes(`: ${code} `));

/** Waits until a form is rejected, and cancels it. */
async function isRejected(user, ...texts) {
  await user.sees('#ask[open] .failure', ...texts);
  await user.answer('Cancel');
}

/** Waits for the end of an action, and closes its dialog. */
async function ends(user, ...texts) {
  await user.sees('#ask[open] :is(.outcome, .failure)');
  const shown = await user.find('#ask').textContent();
  for (const part of texts) assert.ok(shown.includes(part), `"${part}" is not in: ${shown}`);
  await user.answer('Close');
}

async function createDatabase(api) {
  const labels = { app: 'db' };
  const container = { name: 'main', image: 'bb:1', imagePullPolicy: 'Never', command: ['httpd', '-f', '-p', '8080', '-h', '/data'] };
  const pod = { terminationGracePeriodSeconds: 1, containers: [{ ...container, volumeMounts: [{ name: 'data', mountPath: '/data' }] }] };
  const claim = { metadata: { name: 'data' }, spec: { accessModes: ['ReadWriteOnce'], resources: { requests: { storage: '128Mi' } } } };
  const spec = { selector: { matchLabels: labels }, template: { metadata: { labels }, spec: pod }, volumeClaimTemplates: [claim] };
  await api.create('/api/v1/namespaces', { metadata: { name: 'shop' } });
  await api.create(`${APPS}/statefulsets`, { metadata: { name: 'db' }, spec: { serviceName: 'db', ...spec } });
  await api.create(`${CORE}/services`, { metadata: { name: 'db' }, spec: { selector: labels, ports: [{ port: 8080 }] } });
}

async function firstVisit({ user, api }) {
  await user.sees('main button', 'Invite a machine');
  await user.sees('main a', 'Deploy a Compose file');
  await user.look('first-visit');
  await user.press('Deploy a Compose file');
  await user.sees('.drop textarea');
  await createDatabase(api);
}

async function invite({ user }) {
  await user.go('machines');
  await user.press('Invite a machine');
  await user.answer('Make a code');
  await user.sees('#ask', 'sudo skein service install --join', 'works once, until');
  await user.look('invitation');
  await fault(`join ${await user.find('#ask .code').textContent()}`);
  await ends(user, 'h2 has joined');
}

async function setUpBackups({ user }) {
  await writeRows('ann');
  await user.go('');
  await user.press('Set up backups');
  await user.sees('.empty', 'No backups are scheduled');
  await user.press('Set up backups');
  await user.find('#ask').getByLabel('A folder on h1').fill(FOLDER);
  for (const label of ['Passphrase', 'Passphrase again']) await fill(user, label, PASSPHRASE);
  await user.look('backups-form');
  await user.answer('Review');
  await user.sees('#ask', FOLDER, 'every 6 hours');
  await user.answer('Back up and schedule');
  await ends(user, 'The first backup is made', '1 volume');
  await user.sees('.backups li', '1 volume');
  await user.look('backups');
  assert.match(await run(`SKEIN_BACKUP_PASSPHRASE='${PASSPHRASE}' skein backup check`), /: intact/);
}

async function chooseBackup(user, passphrase, index = 0) {
  await user.go(VOLUME);
  await user.press('Restore');
  await user.find('#ask select').first().selectOption({ index });
  await fill(user, 'Passphrase', passphrase);
  await user.answer('Review');
}

async function restore({ user }) {
  await writeRows('ann bob');
  await chooseBackup(user, PASSPHRASE);
  await user.sees('#ask', `The present volume of shop/${CLAIM} goes to the trash`, 'This restarts db-0', 'with its data');
  await user.look('restore-plan');
  await hasRows('ann bob');
  await user.answer('Restore');
  await ends(user, `${CLAIM} is restored`);
  await hasRows('ann');
  assert.ok((await listed('trash')).some(({ name, data }) => name === CLAIM && data));
}

async function notifications({ user }) {
  const messages = [];
  const receiver = createServer(async (request, response) => {
    messages.push([request.url, await text(request)]);
    response.writeHead(request.url === `/${TOPIC}` ? 204 : 404).end();
  });
  await once(receiver.listen(0, s3Address).unref(), 'listening');
  const urlOf = path => `http://${s3Address}:${receiver.address().port}/${path}`;
  await user.go('notifications');
  user.expectedStatus = 424;
  await user.press('Add a target');
  await fill(user, 'Its URL', urlOf('mistyped'));
  await user.answer('Add');
  await user.sees('#ask[open] .failure', 'the test message', 'failed');
  assert.doesNotMatch(await user.find('#ask').textContent(), /--no-test/);
  assert.equal(await user.find('#ask input[type=url]').inputValue(), urlOf('mistyped'));
  await user.look('notifications-failed-test');
  await fill(user, 'Its URL', urlOf(TOPIC));
  await user.answer('Add');
  await user.press('Close', user.find('.note', 'is added'));
  await user.sees('.targets h2', `:${receiver.address().port}/…-url`);
  user.expectedStatus = undefined;
  await user.press('Send a test');
  await ends(user, 'has taken the test message');
  await user.look('notifications');
  assert.deepEqual(messages.map(([path]) => path), ['/mistyped', `/${TOPIC}`, `/${TOPIC}`]);
  assert.equal((await run('skein notify list')).split(s3Address).length - 1, 1);
  await user.press('Remove');
  await user.answer('Remove');
  await ends(user, 'is removed');
  assert.doesNotMatch(await run('skein notify list'), /127\.0\.0\.1/);
}

async function history({ user, api }) {
  const items = await listed('history');
  for (const start of ['invited a machine', 'scheduled backups every 6h', 'added the target', 'removed the target']) {
    assert.ok(items.some(it => it.summary.startsWith(start) && it.user === 'root' && it.tool === 'skein-ui'), start);
  }
  await user.go('history');
  await user.sees('.timeline li', 'invited a machine', 'by root with skein-ui on h1');
  await user.sees('.timeline li button', 'Undo');
  assert.equal(await user.find('.timeline li', 'invited a machine').locator('button').count(), 0);
  await user.look('history-of-actions');
  const { id } = items.find(({ summary }) => summary.startsWith('invited'));
  await status(api.create('/skein/v1/undo', { id }), 422);
  // The last operation that has changed something is the restore.
  assert.match((await api.create('/skein/v1/undo', { dryRun: true })).operation.summary, /^restored PersistentVolumeClaim/);

  const browsers = await user.page.evaluate(() => JSON.stringify([localStorage, sessionStorage, location.href, document.body.outerHTML]));
  const clusters = JSON.stringify([items, await api.get('/api/v1/configmaps')]);
  for (const secret of [PASSPHRASE, TOPIC]) {
    assert.ok(!(browsers + clusters).includes(secret), secret);
    assert.equal(await run(`grep -rlsF -D skip '${secret}' skein skein.log || true`), '');
  }
}

async function others({ visit, api, user }) {
  for (const [link, isAdmin] of [[adminLink, true], [viewLink, false]]) {
    const other = await visit(link);
    await other.sees('.user', 'as ');
    const own = apiOf(other.origin, await other.key());
    for (const [path, body] of SOCKET_REQUESTS) {
      for (const prefix of ['', '/own-node', '/at/h1']) await status(own.create(prefix + path, body), 403);
    }
    if (!isAdmin) await status(own.create('/skein/v1/convert', { namespace: 'shop', name: CLAIM, class: 'copies' }), 403);
    const reviews = new Set();
    other.page.on('request', sent => sent.url().includes('accessreviews') && reviews.add(sent));
    for (const end of ['requestfinished', 'requestfailed']) other.page.on(end, sent => reviews.delete(sent));
    const buttons = [];
    for (const [path, selector] of [['machines', '.drill li'], [VOLUME, '.volumes li'], ['backups', 'h1'], ['notifications', 'h1']]) {
      await other.go(path);
      await other.sees(selector);
      if (isAdmin) await other.sees('.hint', 'skein user password');
      await until('all rights are known', () => reviews.size === 0);
      await other.page.evaluate(async () => (await import('./drawing.js')).draw());
      buttons.push(...(await other.find('main button').allTextContents()));
      assert.equal(await other.find('.hint', 'skein user password').count(), Number(isAdmin));
    }
    assert.deepEqual(buttons.filter(name => !name.startsWith('Look from')), isAdmin ? [`Convert shop/${CLAIM}`, 'Convert'] : []);
    await other.close();
  }
  await status(api.get('/own-node/skein/v1/kubeconfig'), 403);
  for (const path of ['backups', 'tokens', 'users', 'remove']) await status(api.create(`/own-node/skein/v1/${path}`, {}), 403);
  const [path, body] = SOCKET_REQUESTS[0];
  await status(apiOf(user.origin, 'guessed').create(`/own-node${path}`, body), 401);
  await status(apiOf(user.origin, await user.key(), { origin: 'http://other.test' }).create(`/own-node${path}`, body), 403);
}

async function undoRestore({ user }) {
  await user.go('history');
  await user.press('Undo', user.find('.timeline li', `restored PersistentVolumeClaim shop/${CLAIM}`));
  await user.answer('Undo');
  await user.sees('.note', 'It is undone');
  await hasRows('ann bob');
}

/** The user would lose that pod, so the restore is refused. */
async function barePod({ user, api }) {
  const { containers, volumes } = (await api.get(`${CORE}/pods/db-0`)).spec;
  await api.create(`${CORE}/pods`, { metadata: { name: 'bare' }, spec: { containers, volumes, terminationGracePeriodSeconds: 1 } });
  await until('it runs', async () => (await api.get(`${CORE}/pods/bare`)).status.phase === 'Running');
  await chooseBackup(user, PASSPHRASE);
  await isRejected(user, 'Pod shop/bare uses one');
  await api.delete(`${CORE}/pods/bare`);
  await until('it is gone', async () => (await api.get(`${CORE}/pods`)).items.length === 1);
}

async function convertTo(user, api, className) {
  await user.answer('Convert');
  await ends(user, `has the class ${className}`);
  assert.equal((await api.get(`${CORE}/persistentvolumeclaims/${CLAIM}`)).spec.storageClassName, className);
}

async function convert({ user, api }) {
  await user.go('machines');
  await user.sees('.drill li', `Convert shop/${CLAIM}`);
  await user.look('machines-with-buttons');
  await user.press(`Convert shop/${CLAIM}`);
  await user.sees('#ask', 'to the class copies', 'This restarts db-0');
  await user.look('convert-plan');
  await convertTo(user, api, 'copies');
  await hasRows('ann bob');
  assert.match(await run('skein volume ls'), /h1,h2/);
  assert.ok((await listed('history')).some(({ user, summary }) => user === 'admin' && summary.startsWith('converted')));
}

async function backUpAndRestoreCopies({ user }) {
  await user.go(VOLUME);
  await user.press('Back up now');
  await user.answer('Back up');
  await ends(user, 'is made');
  await user.look('volume-with-buttons');
  assert.equal((await listed('backup list')).length, 2);
  await writeRows('ann bob cy');
  await chooseBackup(user, 'wrong');
  await isRejected(user, 'the passphrase does not open', MARKUP);

  // A damaged backup costs no data.
  await chooseBackup(user, PASSPHRASE);
  await user.sees('#ask', 'goes to the trash');
  const largest = (await run(`ls -S '${FOLDER}'/chunks/*/* | sed -n 1p`)).trim();
  await run(`mv '${largest}' part`);
  await user.answer('Restore');
  await ends(user, 'is missing');
  await hasRows('ann bob cy');
  await run(`mv part '${largest}'`);

  await chooseBackup(user, PASSPHRASE);
  await user.answer('Restore');
  await ends(user, 'is restored');
  await hasRows('ann bob');
}

/** Draws a trouble that would take long to cause, and presses its button. */
async function pressRemedy(user, remedy, about, name) {
  const command = `the command for ${remedy.action}`;
  const add = async route => {
    const json = await (await route.fetch()).json();
    const trouble = { id: 'made up', level: 'warning', about, title: MARKUP, detail: '', advice: MARKUP, remedy, command };
    await route.fulfill({ json: { ...json, troubles: [trouble] } });
  };
  await user.page.route('**/skein/v1/status', add);
  await user.go('');
  await user.press(name, user.find('.trouble', command));
  await user.page.unrouteAll({ behavior: 'wait' });
}

async function remedies({ user, api }) {
  const path = `${CORE}/persistentvolumeclaims/${CLAIM}`;
  const about = { kind: 'PersistentVolumeClaim', namespace: 'shop', name: CLAIM, path };
  await pressRemedy(user, { action: 'why', namespace: 'shop', object: `pvc/${CLAIM}` }, about, 'Why');
  await user.sees('.why li');
  await user.look('why');
  await pressRemedy(user, { action: 'listImages' }, null, 'Images');
  await user.sees('.images li', 'bb:1');
  await pressRemedy(user, { action: 'annotate', object: about, key: 'skein.dev/snapshot-limit', value: '0' }, about, 'Do this');
  await user.answer('Do it');
  await until('it is annotated', async () => (await api.get(path)).metadata.annotations['skein.dev/snapshot-limit'] === '0');
  await until('its copies are whole', async () => (await run('skein volume ls')).includes('h1,h2'));
  for (const verb of ['Check', 'Salvage']) {
    await pressRemedy(user, { action: `${verb.toLowerCase()}Volume`, claim: about }, about, verb);
    await user.answer(verb);
    await user.sees('#ask .outcome');
    await ends(user);
    await hasRows('ann bob');
  }
  // A salvage keeps a copy from before, which is a trouble until it is removed.
  await run('rm -r ../h?/skein/copies/*.set-aside');
}

async function witness({ user }) {
  await user.go('machines');
  await user.sees('section', 'Witness', 'There is none');
  await fault('witness on');
  await until('it answers both', async () => (await user.find('.witness dd', 'it answers').count()) === 2);
  await user.look('witness');
}

/** The witness's server has the bucket. */
async function bucket({ user }) {
  await user.go('backups');
  await user.press('Change');
  await user.find('#ask').getByLabel('A folder on h1').fill('s3://sound/backups');
  await fill(user, 'Access key id', 'lab');
  await fill(user, 'Secret access key', SECRET_KEY);
  await user.find('#ask').getByLabel('Endpoint').fill(`http://${s3Address}:9000`);
  for (const label of ['Passphrase', 'Passphrase again']) await fill(user, label, PASSPHRASE);
  await user.look('backups-form-bucket');
  await user.answer('Review');
  await user.answer('Back up and schedule');
  await ends(user, 'The first backup is made');
  assert.match(await run('skein backup list'), /to s3:\/\/sound\/backups, keeping 28/);
  const shown = await user.page.evaluate(async () => JSON.stringify(await (await import('./backup-jobs.js')).readSchedule()));
  assert.ok(shown.includes('s3://sound/backups') && !shown.includes(SECRET_KEY), shown);
  await user.press('End the schedule');
  await user.answer('End it');
  await ends(user, 'The schedule has ended');
  assert.match(await run('skein backup list 2>&1 || true'), /no backups are scheduled/);
}

async function drill({ user }) {
  await until('all is at rest', async () => (await run('skein status || true')).includes('All is well'));
  await user.go('machines');
  await user.press('Run a drill', user.find('.drill li').filter({ has: user.page.getByRole('heading', { name: 'h2', exact: true }) }));
  await fill(user, 'For how many seconds', '15');
  await user.look('drill-plan');
  await user.answer('Disconnect');
  await until('h2 is cut off', async () => (await run('skein status || true')).includes('1 of 2 machines'));
  await user.sees('#ask table', 'shop/db');
  await user.look('drill-report');
  await ends(user, 'h2 was disconnected for 15 s, watched by h1');
  assert.ok((await listed('history')).some(({ summary }) => summary.includes('disconnects h2 for 15 s')));
}

async function drain({ user, api }) {
  await until('all is at rest', async () => (await run('skein status || true')).includes('All is well'));
  const { spec: { nodeName }, metadata: { uid } } = await api.get(`${CORE}/pods/db-0`);
  user.expectedStatus = 429;
  await user.go(`machine/${nodeName}`);
  await user.press('Drain');
  await user.sees('#ask', 'Now that is', 'shop/db-0');
  await user.answer('Drain');
  await user.sees('.note', `${nodeName} is drained`);
  user.expectedStatus = undefined;
  assert.ok((await api.get(`${CORE}/pods`)).items.every(({ metadata }) => metadata.uid !== uid));
  assert.ok((await listed('history')).some(({ user, changes }) => user === 'admin' && changes.some(({ kind }) => kind === 'Node')));
  await user.press('Uncordon');
  await hasRows('ann bob');
}

async function convertBackAndAbandon({ user, api }) {
  await user.go(VOLUME);
  await user.press('Convert');
  await user.sees('#ask', 'to the class local');
  await convertTo(user, api, 'local');
  await hasRows('ann bob');
  const lose = async () => {
    await run('mv ../h?/skein/claims/* "$(mktemp -d -p .)"');
    await api.delete(`${CORE}/pods/db-0`);
    await until('it is lost', async () => (await api.get(`${CORE}/persistentvolumeclaims/${CLAIM}`)).status.phase === 'Lost');
  };
  await lose();
  await chooseBackup(user, PASSPHRASE, 1);
  await user.sees('#ask', 'fill', 'with its data');
  await user.answer('Restore');
  await ends(user, 'is restored');
  await hasRows('ann');
  await lose();
  await user.go('');
  await user.press('Abandon');
  await user.answer('Abandon');
  await ends(user, 'is abandoned');
  await writeRows('dan');
}

async function losses({ user }) {
  await user.go('machines');
  await fault('witness off');
  await user.sees('.witness dd', 'it does not answer');
  await user.press('Invite a machine');
  await user.answer('Make a code');
  await user.sees('#ask .code');
  await fault('stop h1');
  await ends(user, 'The connection was lost');
}

const STEPS = [
  ['the first visit offers to deploy and to invite', firstVisit],
  ['a machine joins by the code that the page shows', invite],
  ['backups are set up', setUpBackups],
  ['a volume is restored, and its data goes to the trash', restore],
  ['a target of notifications is tested, added and removed', notifications],
  ['the history has each action, and no secret is anywhere', history],
  ['a kubeconfig gets none of these buttons, and their requests are refused', others],
];
const SERIES = [
  ['the restore is undone', undoRestore],
  ['a pod without a workload keeps a volume from being restored', barePod],
  ['a volume is converted from the drill', convert],
  ['it is backed up and restored, but not by a wrong passphrase or a damaged backup', backUpAndRestoreCopies],
  ['the remedies of troubles have buttons', remedies],
  ['the witness is shown', witness],
  ['a drill cuts a machine off, and has a report', drill],
  ['a drain shows its pods, and ends after them', drain],
  ['the volume is converted back, lost, restored, lost again and given up', convertBackAndAbandon],
  ['backups go to a bucket, and end', bucket],
  ['a silent witness and a lost connection are said', losses],
];

mkdirSync(outDir, { recursive: true });
const browser = await launch();
try {
  const problems = new Set();
  const visit = link => Visitor.open(browser, link, outDir, problems);
  const user = await visit(socketLink);
  await user.sees('.user', 'as ');
  const test = { user, visit, api: apiOf(user.origin, await user.key()) };
  for (const [title, step] of [...STEPS, ...(IS_LONG ? SERIES : [])]) {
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
