// A newcomer's first hour, in Chromium on a laptop. h1 is alone at first:
// node first-hour.mjs OUT_DIR SOCKET_LINK VIEW_LINK REGISTRY FOLDER
//
// The user touches nothing but the page. A visitor judges what that has done. A second project comes from the command line in FOLDER.

import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';

import { Visitor, launch } from './browser.mjs';
import { apiOf, endFaults, fault, run, until } from './lab.mjs';
import { MARKUP } from './objects.mjs';

const [outDir, socketLink, viewLink, registry, folder] = process.argv.slice(2);
const IMAGE = `${registry}/notes:1`;
const ROWS = 'ann bob';

/** Version 1 crashes once on an empty volume. Version 2 rewrites the rows. */
const PASTED = `name: notes
services:
  db:
    image: ${IMAGE}
    restart: always
    stop_grace_period: 1s
    ports: ['8101:8080']
    volumes: ['data:/data']
    command:
    - sh
    - -c
    - |
      if mkdir /data/made 2>/dev/null; then echo 'no schema: ${MARKUP}'; exit 3; fi
      if [ $$VERSION = 2 ]; then echo migrated > /data/rows; sync; fi
      printf 'version %s \\033[32mserves\\033[0m\\n' $$VERSION
      cat /cache/note > /data/note
      exec httpd -f -p 8080 -h /data
volumes:
  data: {x-skein: {size: 128Mi}}
`;
/** Without `restart`, as most files are. */
const TYPED = `services:
  web:
    image: ${IMAGE}
    stop_grace_period: 1s
    ports: ['8102:8080']
    command: [sh, -c, 'mkdir -p /www; echo $$VERSION > /www/version; echo web is up; exec httpd -f -p 8080 -h /www']
`;
const ACTIONS = [
  'Stop', 'Start', 'Restart', 'Update', 'Roll back', 'Delete', 'Terminal',
  'Invite a machine', 'Convert', 'Replicate', 'Set virtual IP',
];

const service = (user, name) => user.find('.members li', name);

/** Waits until a visitor gets this text at a service's link. */
const serves = (user, name, path, text) =>
  until(`${name} serves "${text}"`, async () => {
    const href = await service(user, name).locator('a.outside').first().getAttribute('href');
    const answer = await fetch(href + path, { signal: AbortSignal.timeout(2000) });
    assert.equal((await answer.text()).trim(), text);
    return true;
  });

/** Presses a button of the project or of a service, reads the question, and agrees. */
async function act(user, verb, within, ...texts) {
  await user.press(verb, within);
  await user.sees('#ask[open]', ...texts);
  await user.answer(verb);
}

const podOf = async (api, name) => (await api.workload(name)).pods.map(pod => pod.name).join();

async function deploy({ user }) {
  await user.press('Deploy a Compose file');
  await user.find('.drop textarea').fill(PASTED);
  await user.press('Preview');
  await user.press('Deploy');
  await user.sees('.members li', 'db', 'running');

  await user.go('deploy');
  await user.find('.drop textarea').fill(`${PASTED}# Another file.\n`);
  await user.press('Preview');
  await user.sees('.notes li', 'The project notes exists');
  await user.go('project/notes');
}

async function findCrash({ user }) {
  await user.sees('.log', 'version 1 serves');
  await user.sees('.log p time', /^\d\d:\d\d:\d\d $/);
  await user.sees('.log p .green', 'serves');
  await user.sees('.members li', 'db', /up \d+ (s|min)/, 'CPU');
  await user.look('project');
  await user.press('Log before the crash');
  await user.sees('main', 'code 3', `no schema: ${MARKUP}`);
  await user.look('crash');
  await user.go('project/notes');
}

async function writeRows({ user }) {
  await user.press('Terminal', service(user, 'db'));
  await user.sees('.screen > div', '#');
  await user.page.keyboard.insertText(`echo kept > /cache/note; echo ${ROWS} > /data/rows; sync`);
  await user.page.keyboard.press('Enter');
  await serves(user, 'db', 'rows', ROWS);
  await user.press('Close terminal');
}

async function update({ user }) {
  mkdirSync(folder, { recursive: true });
  writeFileSync(`${folder}/compose.yaml`, TYPED);
  await run(`cd ${folder}; skein compose up --wait`);
  await user.press('Update');
  await user.sees('.note', `Up to date: ${IMAGE}`);
  await fault('publish 2');
  await user.press('Update');
  await user.sees('#ask[open]', `db gets the newer ${IMAGE}`, 'will get a snapshot');
  await user.look('update');
  await user.answer('Update');
  await serves(user, 'db', 'rows', 'migrated');
  // Only the image names that volume.
  await serves(user, 'db', 'note', 'kept');
}

async function rollBack({ user, api }) {
  // What people try first must not hide the update from the button.
  const before = await podOf(api, 'db');
  await act(user, 'Restart', user.find('.top'), 'This restarts db');
  await user.sees('.note', 'Starting db');
  await until('db has another pod', async () => ![before, ''].includes(await podOf(api, 'db')));
  await user.sees('.timeline li', 'Restarted db in notes');
  await user.press('Roll back');
  await user.sees('#ask .outcomes li', 'db goes back to the version from before');
  await user.sees('#ask li', 'notes/data returns to its snapshot');
  await user.answer('Roll back with data');
  await user.sees('.note', 'It is rolled back, with its data');
  await serves(user, 'db', 'rows', ROWS);
}

async function typedProject({ user, api }) {
  await user.go('project/typed');
  await serves(user, 'web', 'version', '1');
  await act(user, 'Update', user.find('.top'), 'web gets the newer');
  await serves(user, 'web', 'version', '2');
  const updated = await podOf(api, 'web');
  await run(`cd ${folder}; skein compose up --wait`);
  assert.equal(await podOf(api, 'web'), updated);

  await act(user, 'Stop', service(user, 'web'), 'This stops web');
  await user.sees('.note', 'Stopped web');
  await user.sees('.timeline li', 'Stopped web in typed');
  assert.equal(await run('docker ps --quiet --filter name=typed'), '');
  assert.match(await run(`cd ${folder}; skein compose logs`), /web is up/);
  await user.sees('.log p', 'web is up');
  await act(user, 'Start', user.find('.top'), 'This starts web');
  await serves(user, 'web', 'version', '2');
  await user.press('Roll back');
  await user.answer('Roll back, keep the data');
  await serves(user, 'web', 'version', '1');
}

async function view({ visit }) {
  const viewer = await visit(viewLink);
  await viewer.sees('.user', 'as ');
  await viewer.go('project/notes');
  await viewer.sees('.log', 'version 1 serves');
  await viewer.sees('.survival', 'would stop');
  await viewer.look('project-viewer');
  const shown = await viewer.find('main :is(button, a.button)').allTextContents();
  assert.deepEqual(shown.filter(text => ACTIONS.some(action => `${text} `.startsWith(`${action} `))), []);
  const api = apiOf(viewer.origin, await viewer.key());
  const attempts = [
    () => api.create('/skein/v1/page/project-plan', { namespace: 'notes', verb: 'stop' }),
    () => api.patch('/apis/apps/v1/namespaces/notes/deployments/db', { spec: { replicas: 0 } }),
    () => api.create(`/v2/_skein/images/${IMAGE}?namespace=notes&policy=Always`, {}),
    () => api.create('/skein/v1/invitations', {}),
  ];
  for (const attempt of attempts) await assert.rejects(attempt, /: 403 /);
  await viewer.close();
}

async function invite({ user }) {
  await user.go('project/notes');
  await user.press('Invite a machine');
  await user.answer('Make a code');
  await fault(`join ${await user.find('#ask .code').textContent()}`);
  await user.sees('#ask', 'h2 has joined');
}

const STEPS = [
  ['the first visit deploys a Compose file', deploy],
  ['the log from before a crash is one click away, as text', findCrash],
  ['a terminal opens in a service', writeRows],
  ['what is outdated is updated', update],
  ['the update is rolled back with its data, also after a restart', rollBack],
  ['a project of the command line is updated, stopped, started and rolled back', typedProject],
  ['a viewer has no button, and is refused', view],
  ['a machine is invited', invite],
];

mkdirSync(outDir, { recursive: true });
const browser = await launch();
try {
  const problems = new Set();
  const visit = link => Visitor.open(browser, link, outDir, problems);
  const user = await visit(socketLink);
  await user.sees('.user', 'as ');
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
