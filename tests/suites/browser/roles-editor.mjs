// The steps of the test of roles in which bob, the editor of the namespace shop, uses Secrets, logs, a terminal and an Ingress.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';

import { SECRET_VALUES, kubectl, toData } from './roles-objects.mjs';

const field = (user, label) => user.page.getByLabel(label, { exact: true });
const service = (user, name) => user.find('.members li').filter({ has: user.find('h3', name) });

async function savedLines(user) {
  const [download] = await Promise.all([user.page.waitForEvent('download'), user.press('Save logs')]);
  return readFileSync(await download.path(), 'utf8').trimEnd().split('\n');
}

export async function editSecret({ bob }) {
  const stored = async () => JSON.parse(await kubectl('-n shop get secret keys -o json')).data;
  await bob.go('object/Secret/shop/keys');
  await bob.press('Edit');
  await field(bob, 'Value of password').fill('!pa55 #word');
  await bob.look('roles-secret');
  await bob.press('Review');
  await bob.press('Save');
  await bob.sees('.note', 'keys is saved');
  const values = { ...SECRET_VALUES, password: '!pa55 #word' };
  assert.deepEqual(await stored(), toData(values));

  await bob.press('Show values');
  await bob.sees('.yaml', '!pa55 #word');
  await bob.press('Edit');
  await field(bob, 'Value of crlf').fill('one\nthree\n');
  const file = Buffer.from([13, 0, 200]);
  await field(bob, 'File for binary').setInputFiles({ name: 'key.der', mimeType: 'application/octet-stream', buffer: file });
  await bob.sees('.secret-values li', '3 bytes, binary');
  await bob.press('Remove bom');
  await bob.press('Add a key');
  await bob.page.keyboard.type('empty');
  await bob.press('Review');
  await bob.sees('.failure', 'Two values have the key empty');
  await bob.find('.secret-values li:last-child input:not([type])').fill('token');
  await field(bob, 'Value of token').fill('#1');
  await kubectl(`-n shop patch secret keys -p '{"stringData": {"theirs": "2"}}'`);
  await bob.press('Review');
  await bob.press('Add mine to theirs');
  await bob.press('Save');
  await bob.sees('.yaml', 'token');
  delete values.bom;
  assert.deepEqual(await stored(), toData({ ...values, crlf: 'one\r\nthree\r\n', binary: file, token: '#1', theirs: '2' }));

  await bob.go('deploy');
  await bob.find('.drop textarea').fill('apiVersion: v1\nkind: Secret\nmetadata: {name: pin}\nstringData:\n  pin: !pa55\n');
  bob.expectedStatus = 422;
  await bob.press('Preview');
  await bob.sees('.failure', 'line 5', 'put the value of pin in quotes');
  bob.expectedStatus = undefined;
  await bob.find('.drop textarea').fill('');
}

export async function readLogs({ bob }) {
  await bob.go('project/shop');
  await bob.sees('.omitted', /begins with the last 200 lines of web-\w+ and web-\w+\./);
  await bob.find('.log p', 'line 1100').nth(1).waitFor();
  assert.equal(new Set(await bob.find('.log p', 'line 1100').locator('b').allTextContents()).size, 2);
  await field(bob, 'Search the logs').fill('line');
  await bob.sees('.omitted', 'These are the last 2,000 of 2,200 matches.');
  assert.equal((await savedLines(bob)).length, 2200);
  await field(bob, 'Search the logs').fill('no such text');
  await bob.sees('.log.searched[aria-busy=false]:empty');
  await bob.press('Save logs');
  await bob.sees('.note.failed', 'Nothing was saved');
  await bob.press('Close', bob.find('.note'));

  await field(bob, 'Search the logs').fill('');
  await bob.press('Time range');
  const localTime = offsetMs => new Date(Date.now() + offsetMs - new Date().getTimezoneOffset() * 60_000).toISOString().slice(0, 16);
  await field(bob, 'From').fill(localTime(-3_600_000));
  await bob.sees('.omitted', 'These are the last 2,000 of 2,201 lines.');
  await bob.look('roles-logs');
  await field(bob, 'Until').fill(localTime(-1_800_000));
  await bob.sees('.log.ranged[aria-busy=false]:empty');
  await bob.press('Time range');
}

export async function seeTerminalEnd({ bob, pod }) {
  await bob.go('project/shop');
  await bob.press('Terminal', service(bob, 'db'));
  await bob.sees('.screen > div', '#');
  // A log may be requested while its pod goes.
  bob.expectedStatus = 404;
  await bob.press('Stop', service(bob, 'db'));
  await bob.answer('Stop');
  await bob.sees('#terminal-hint', `Its pod ${pod} was stopped or replaced.`);
  await bob.look('roles-terminal');
  await bob.sees('.members li', 'db', 'stopped');
  await bob.press('Close terminal');
  await bob.seesNo('.terminal');
}

export async function readStoppedLog(test) {
  const { bob } = test;
  // A viewer may not read the Secret with the last lines.
  const vera = await test.logIn('vera');
  await vera.go('project/shop');
  await vera.sees('.log p', 'db is up');
  await vera.close();
  await field(bob, 'Search the logs').fill('is up');
  await bob.sees('.log.searched p', 'db is up');
  assert.match((await savedLines(bob)).join('\n'), /^db \S+Z db is up$/);

  await bob.press('Start', service(bob, 'db'));
  await bob.answer('Start');
  await bob.sees('.members li', 'db', 'running');
  test.pod = (await kubectl('-n shop get pods -o name')).match(/db-\S+/)[0];
  await bob.press('Time range');
  await field(bob, 'From').fill('2001-01-01T00:00');
  await bob.sees('.log.ranged[aria-busy=false]', 'db is up');
  assert.equal(await bob.find('.log p').count(), 2);
  bob.expectedStatus = undefined;
}

/** An hour of requests would take an hour, so their numbers are made up. */
export async function seeIngress({ bob }) {
  await kubectl("-n shop create ingress site --class other --rule 'shop.example/*=absent:80'");
  await bob.go('services');
  await bob.sees('.route', 'shop.example', 'absent:80', 'no such Service');
  await bob.press('Requests, errors and latency');
  await bob.sees('.empty', 'No requests');

  const series = scale => Array.from({ length: 60 }, (_, minute) => (minute % 7) * scale);
  const values = { requests: series(20), errors: series(1), latencyP95Us: series(9000) };
  const hosts = ['shop.example', 'other.example'].map(host => ({ host, ...values }));
  await bob.page.route(/\/skein\/v1\/host-graphs\?/, route => route.fulfill({ json: { stepSeconds: 60, endMs: Date.now(), hosts } }));
  await bob.page.reload();
  await bob.sees('.hosts > li', 'shop.example', '120 a minute', 'Server errors', '54 ms');
  assert.equal(await bob.find('.hosts > li').count(), 1);
  await bob.look('ingress-graphs');
  await bob.go('services');
  await bob.page.unrouteAll({ behavior: 'wait' });
  await kubectl('-n shop delete ingress site');
}
