// Restores projects in the dashboard, and checks what it says of changes and of problems:
// node outcomes.mjs OUT_DIR SOCKET_LINK FOLDER
//
// The link is of a `skein ui` that root runs on h1, of two nodes. FOLDER is for backups.

import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';

import { Visitor, launch } from './browser.mjs';
import { apiOf, endFaults, fault, run, until } from './lab.mjs';

const [outDir, socketLink, folder] = process.argv.slice(2);
const PASSPHRASE = 'correct horse';
const DEPLOYMENTS = '/apis/apps/v1/namespaces/default/deployments';
/** The node gives a crashing service several restarts, each after a longer back-off. */
const CRASH_VERDICT_TIMEOUT_MS = 180_000;
const SERVER = 'httpd -f -p 8080 -h /data';

const composeFile = command => `name: wiki
services:
  db:
    image: bb:1
    pull_policy: never
    restart: always
    stop_grace_period: 1s
    command: ${command}
    volumes: ['data:/data']
    deploy: {placement: {constraints: ['node.hostname == h2']}}
volumes:
  data: {x-skein: {class: local, size: 128Mi}}
`;

/** The projects that are deployed from a directory and are not started, each with its service's further attributes. */
const IDLE_PROJECTS = { tool: 'ports: ["8104:80"], volumes: ["./motd:/motd:ro"]', bound: 'volumes: ["./data:/data"], cpus: 2' };

const inDb = (script, project = 'wiki') => run(`skein compose -p ${project} exec -T db sh -c '${script}' 2>&1 || true`);
const hasRows = (rows, project) =>
  until(`db has the rows "${rows}"`, async () => (await inDb('cat /data/rows', project)).trim() === rows);
const namesAt = async (api, path) => (await api.get(path)).items.map(({ metadata }) => metadata.name);
const fill = (user, label, value) => user.find('#ask').getByLabel(label, { exact: true }).fill(value);
const backUpTo = place => `SKEIN_BACKUP_PASSPHRASE='${PASSPHRASE}' skein backup --to ${place} --every 6h`;
const closeNotice = (user, ...texts) => user.press('Close', user.find('.note', ...texts));

async function ends(user, text) {
  await user.sees('#ask[open] :is(.outcome, .failure)', text);
  await user.answer('Close');
}

function deployment(name, container) {
  const labels = { app: name };
  const containers = [{ name: 'main', image: 'bb:1', imagePullPolicy: 'Never', command: ['sleep', '3600'], ...container }];
  const template = { metadata: { labels }, spec: { terminationGracePeriodSeconds: 0, nodeName: 'h1', containers } };
  return { metadata: { name }, spec: { selector: { matchLabels: labels }, template } };
}

async function deploy({ user, api }) {
  const readinessProbe = { exec: { command: ['sh', '-c', 'echo "no <b>database</b>"; exit 1'] }, periodSeconds: 1 };
  await api.create(DEPLOYMENTS, deployment('sick', { readinessProbe }));
  await api.create(DEPLOYMENTS, deployment('web', { readinessProbe: { exec: { command: ['true'] }, periodSeconds: 1 } }));
  await user.go('deploy');
  await user.find('.drop textarea').fill(composeFile(SERVER));
  await user.press('Preview');
  await user.press('Deploy');
  await user.sees('.note', 'Deployed wiki');
  assert.equal((await api.get('/skein/v1/releases?project=wiki')).items[0].outcome, 'succeeded');
  await inDb('echo ann > /data/rows; sync');
  for (const [name, attributes] of Object.entries(IDLE_PROJECTS)) {
    const file = `services: {app: {image: "bb:1", pull_policy: never, restart: always, ${attributes}}}`;
    await run(`mkdir -p ${name}/data; cd ${name}; echo hello > motd; chmod 644 motd; echo '${file}' > compose.yaml`);
    await run(`cd ${name}; skein compose create 2>&1`);
  }
  await run(backUpTo(folder));
}

async function storedFiles({ api }) {
  const body = namespace => ({ namespace, host: 'h1', machines: 2 });
  const mismatch = async namespace => (await api.create('/skein/v1/page/project?mismatch=true', body(namespace))).mismatch;
  for (const project of ['wiki', ...Object.keys(IDLE_PROJECTS)]) assert.equal(await mismatch(project), undefined, project);
  const path = '/apis/apps/v1/namespaces/bound/deployments/app';
  const { containers } = (await api.get(path)).spec.template.spec;
  containers[0].resources.limits.cpu = '1';
  await api.patch(path, { spec: { template: { spec: { containers } } } });
  assert.match(await mismatch('bound'), /does not match what is deployed for app/);
}

async function failingProbe({ user, api }) {
  await user.go('workload/Deployment/default/sick');
  await user.sees('pre.output', 'no <b>database</b>');
  await user.look('failing-probe');
  await api.delete(`${DEPLOYMENTS}/sick`);
}

async function review(user, passphrase, { project = 'wiki', mode, newName } = {}) {
  await user.go('backups');
  await user.press('Restore', user.find('.contents li', project));
  if (mode) await user.find('#ask').getByLabel('How').selectOption(mode);
  if (newName) await fill(user, 'New name', newName);
  await fill(user, 'Passphrase', passphrase);
  await user.answer('Review');
}

async function restoreDeleted({ user, api }) {
  await api.delete('/api/v1/namespaces/wiki');
  await user.go('backups');
  await user.sees('.contents li', 'wiki', 'Compose project', 'Services db', 'Data data');
  await user.look('backup-contents');
  await user.press('End the schedule');
  await user.answer('End it');
  await ends(user, 'The schedule has ended');
  await user.sees('.facts', 'It has ended');
  await until('wiki is gone', async () => !(await namesAt(api, '/api/v1/namespaces')).includes('wiki'));

  await review(user, 'wrong');
  await user.sees('#ask[open] .failure', 'the passphrase does not open');
  await user.look('wrong-passphrase');
  await fill(user, 'Passphrase', PASSPHRASE);
  await user.answer('Review');
  await user.sees('#ask[open]', 'wiki/data will have the data');
  await user.look('restore-project');
  await user.answer('Restore');
  await ends(user, 'wiki is restored');
  await hasRows('ann');
  assert.ok(!(await user.page.content()).includes(PASSPHRASE));
}

async function restoreBeside({ user, api }) {
  await inDb('echo bob > /data/rows; sync');
  await review(user, PASSPHRASE, { mode: 'keep' });
  await user.sees('#ask[open]', 'This would change nothing');
  await user.answer('Close');
  await review(user, PASSPHRASE, { mode: 'copy' });
  await user.sees('#ask[open]', 'wiki stays as it is', 'stays down until you start it');
  await user.answer('Restore');
  await user.sees('#ask .outcome', 'wiki is restored as wiki-restored');
  await user.look('restored-beside');
  await user.answer('the project wiki-restored');
  await user.sees('.top', 'wiki-restored', 'down');
  await user.press('Start');
  await user.sees('#ask .summary li', 'create', 'db');
  assert.equal(await user.find('#ask .summary li', 'volume').count(), 0);
  await user.look('start-project');
  await user.answer('Start');
  await user.sees('.note', 'Started wiki-restored');
  await hasRows('ann', 'wiki-restored');
  await hasRows('bob');
  await run('skein compose -p wiki-restored down 2>&1');

  await user.go('volume/wiki-restored/data');
  await user.press('Convert');
  await user.answer('Convert');
  await ends(user, 'has the class copies');
  assert.ok((await api.get('/skein/v1/volumes?namespace=wiki-restored')).items[0].backedUpMs);
  await user.sees('.volumes li', 'class copies', 'Last backup');
}

async function unsafeCopies({ user, api }) {
  const record = () => api.get('/api/v1/namespaces/wiki/secrets/compose');
  const [namespaces, { data }] = [await namesAt(api, '/api/v1/namespaces'), await record()];
  await review(user, PASSPHRASE, { project: 'tool', mode: 'copy', newName: 'wiki' });
  await user.sees('#ask[open] .failure', 'the namespace wiki exists');
  await user.answer('Cancel');
  await review(user, PASSPHRASE, { project: 'bound', mode: 'copy' });
  await user.sees('#ask[open] .failure', '/data is a path of the machine', 'Nothing was changed');
  await user.look('restore-unsafe-copy');
  await user.answer('Cancel');
  assert.deepEqual([await namesAt(api, '/api/v1/namespaces'), (await record()).data], [namespaces, data]);

  await review(user, PASSPHRASE, { project: 'tool', mode: 'copy' });
  await user.sees('#ask .notes li', "app has the original's ports");
  await user.look('restore-copy');
  await user.answer('Restore');
  await user.answer('the project tool-restored');
  await user.sees('section', 'It was restored from a backup');
  user.expectedStatus = 422;
  await user.press('Start');
  await ends(user, 'has the port 8104');
  user.expectedStatus = undefined;
  assert.deepEqual(await namesAt(api, '/apis/apps/v1/namespaces/tool-restored/deployments'), []);
}

/** A hundred backups would take minutes, so the node's note on older ones is made up. */
async function forgetPlace({ user, api }) {
  await user.page.route('**/skein/v1/page/backups', async route => {
    const response = await route.fetch();
    await route.fulfill({ response, body: (await response.text()).replace('"isTruncated":false', '"isTruncated":true') });
  });
  await user.go('backups');
  await user.page.reload();
  await user.sees('.hint', 'These are the newest 1.');
  await user.page.unrouteAll({ behavior: 'wait' });

  const hasRecord = async () => (await namesAt(api, '/api/v1/namespaces/kube-system/secrets')).includes('skein-backup-ended');
  assert.ok(await hasRecord());
  await user.press('Forget this place');
  await user.answer('Forget it');
  await ends(user, `has no record of ${folder}`);
  await user.sees('.empty', 'No backups are scheduled');
  assert.ok(!(await hasRecord()));
  assert.match(await run(`SKEIN_BACKUP_PASSPHRASE='${PASSPHRASE}' skein backup check --from ${folder}`), /: intact/);
}

async function changeTag(user, tag) {
  await user.press('Change image');
  await user.find('#ask[open] input').fill(tag);
  await user.answer('Change');
}

async function rollouts({ user, api }) {
  await user.go('workload/Deployment/default/web');
  await changeTag(user, 'absent');
  await closeNotice(user, 'a pod of web cannot get its image');

  await api.patch(`${DEPLOYMENTS}/web`, { spec: { paused: true } });
  await user.sees('.top', 'paused');
  assert.equal(await user.find('.top button', 'Restart').count(), 0);
  await changeTag(user, '1');
  await user.sees('.note', 'web is paused, so no pod is replaced');
  await user.look('paused');
  await user.press('Resume');
  await user.answer('Resume');
  await user.sees('.note', 'web is updated, and runs bb:1');

  const spec = { scaleTargetRef: { apiVersion: 'apps/v1', kind: 'Deployment', name: 'web' }, maxReplicas: 1 };
  await api.create('/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers', { metadata: { name: 'load' }, spec });
  await user.press('Scale');
  for (const label of ['At least', 'At most']) await fill(user, label, '2');
  await user.look('scale-with-autoscaler');
  await user.answer('Set the range');
  await user.sees('.note', 'web has 2 pods. The autoscaler load keeps that between 2 and 2');
}

async function drainQuestion({ user, api }) {
  const held = deployment('held');
  held.metadata.annotations = { 'skein.dev/partition': 'hold' };
  Object.assign(held.spec.template.spec, { nodeName: undefined, nodeSelector: { 'kubernetes.io/hostname': 'h2' } });
  await api.create(DEPLOYMENTS, held);
  await until('held runs', async () => (await api.workload('held')).ready === 1);
  await user.go('machine/h2');
  await user.press('Drain');
  await user.sees('#ask .notes li', 'The service db of wiki will stop');
  await user.sees('#ask .notes li', 'Deployment default/held will stop: it may run on no other machine');
  assert.equal(await user.find('#ask .notes li').count(), 2);
  await user.look('drain-question');
  await user.answer('Cancel');
  await api.delete(`${DEPLOYMENTS}/held`);
}

async function crashingUpdate({ user }) {
  await user.go('edit-project/wiki');
  await user.find('main').getByLabel('Compose file', { exact: true }).fill(composeFile("sh -c 'exit 3'"));
  await user.press('Review');
  await user.press('Update');
  await user.sees('.note', 'waiting for its services to be healthy');
  await user.find('.note', 'The new release of wiki has failed').waitFor({ timeout: CRASH_VERDICT_TIMEOUT_MS });
  await closeNotice(user);
}

/** An upgrade would take minutes, so its progress is made up. */
async function upgrade({ user }) {
  const node = (name, stage, hasFailed) => ({ name, version: '0.7.0', stage, isReachable: true, hasFailed });
  const nodes = [node('h1', 'has checked the new program', false), node('h2', 'runs its old program: it has exited', true)];
  const json = { id: 1, user: 'root', state: 'stopped', summary: 'The upgrade has stopped.', nodes };
  await user.page.route('**/skein/v1/upgrade', route => route.fulfill({ json }));
  await user.go('machines');
  await user.sees('section', 'The upgrade has stopped', 'runs its old program: it has exited', 'skein upgrade --back');
  await user.look('upgrade');
  await user.page.unrouteAll({ behavior: 'wait' });
}

async function backupsElsewhere({ user, api }) {
  await fault(`on-h2 ${backUpTo(`${folder}-h2`)}`);
  const { api: address } = (await api.get('/skein/v1/status')).machines.find(({ name }) => name === 'h2');
  await user.page.reload();
  await user.go('backups');
  assert.equal(await user.find('main a', 'Open the dashboard of h2').getAttribute('href'), `https://${address}/ui/#/backups`);
  await user.look('backups-elsewhere');
  await run(backUpTo(folder));
  await user.page.reload();
}

async function deadMachine({ user }) {
  await fault('stop h2');
  await user.go('machines');
  await user.sees('.machine.gone', 'h2', 'unreachable for');
  for (const page of ['machines', 'machine/h2', 'volume/wiki/data']) {
    await user.go(page);
    await user.sees('.trouble', 'h2 is unreachable', 'sudo skein remove h2');
    await user.look(`dead-${page.split('/')[0]}`);
  }
  await user.sees('.volumes li', 'unavailable while h2 is unreachable');
  await review(user, PASSPHRASE);
  await user.sees('#ask[open] .failure', 'h2, which cannot be reached', 'restore it under another name');
  assert.doesNotMatch(await user.find('#ask').textContent(), /undo/);
  await user.look('restore-while-off');
  await user.find('#ask').getByLabel('How').selectOption('rename');
  await fill(user, 'New name', 'rescued');
  await user.answer('Review');
  await user.answer('Restore');
  await ends(user, 'restored as rescued/data');
}

const STEPS = [
  ['a project is called deployed once it is healthy', deploy],
  ['stored files match their mounts, limits and placement until one is edited', storedFiles],
  ['a failing health check shows its output', failingProbe],
  ['a deleted project is restored after the schedule has ended, and a wrong passphrase keeps its dialog', restoreDeleted],
  ['it is restored and started under another name, and is still backed up after a conversion', restoreBeside],
  ['a copy takes no name, no path and no port of another project', unsafeCopies],
  ['the place of an ended schedule is forgotten, and its backups stay', forgetPlace],
  ['a failed, a paused and an autoscaled change say what has come of them', rollouts],
  ['a drain names what will stop, also under the policy hold', drainQuestion],
  ['a crashing update is called failed', crashingUpdate],
  ['an upgrade shows its progress', upgrade],
  ['backups on another machine link to its dashboard', backupsElsewhere],
  ['a dead machine is explained on the pages of machines and of its volume, and by a restore', deadMachine],
];

mkdirSync(outDir, { recursive: true });
const browser = await launch();
try {
  const problems = new Set();
  const user = await Visitor.open(browser, socketLink, outDir, problems);
  await user.sees('.user', 'as ');
  const test = { user, api: apiOf(user.origin, await user.key()) };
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
