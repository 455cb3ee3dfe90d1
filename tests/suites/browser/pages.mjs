// The steps that look at each page, and press the buttons that change nothing in the cluster.

import assert from 'node:assert/strict';

import { until } from './lab.mjs';
import { MARKUP } from './objects.mjs';

export async function now({ admin, api }) {
  assert.ok(!admin.page.url().includes('code='), 'the code is still in the address');
  await admin.sees('.trouble', 'mailer', 'keeps crashing');
  await admin.sees('.trouble', 'transcoder');
  await until('the headline is that of the status', async () => {
    const { headline } = await api.get('/skein/v1/status');
    return (await admin.find('h1').textContent()) === headline;
  });
  assert.equal(await admin.find('.bird').count(), 5);
  await admin.sees('.bird.leads');
  await admin.sees('.machine', 'h2', 'cart', 'sensor', 'CPU');
  await admin.look('now');
  await admin.press('Logs', admin.find('.trouble', 'mailer'));
  await admin.sees('.log p', `no mail server ${MARKUP}`);
  await admin.sees('.command', MARKUP);
  await admin.navigate('Home');
  await admin.press('Details', admin.find('.trouble', 'transcoder'));
  await admin.sees('.pods li', 'no machine');
  await admin.sees('.why li', 'gpu');
}

export async function workloads({ admin, api }) {
  await admin.navigate('Workloads');
  const kinds = { web: 'Deployment', db: 'StatefulSet', sensor: 'DaemonSet', import: 'Job', report: 'CronJob' };
  for (const [name, kind] of Object.entries(kinds)) await admin.sees('.workloads li', name, `${kind} in shop`);
  await admin.look('workloads');
  for (const [name, kind] of Object.entries(kinds)) {
    await admin.go(`workload/${kind}/shop/${name}`);
    await admin.sees('.facts', 'bb:1');
  }
  await admin.go('workload/Deployment/shop/no%20such%3F');
  await admin.sees('h1', 'no such? is not here');
  await admin.navigate('Workloads');
  await admin.page.getByLabel('Filter workloads').fill('web');
  await admin.seesNo('.workloads li', 'mailer');
  await admin.find('.workloads a', 'web').click();
  for (const { name } of (await api.workload('web')).pods) await admin.sees('.log p', `${name} serves ${MARKUP}`);
  await admin.sees('.events', MARKUP);
  await admin.look('workload');
}

export async function machines({ admin }) {
  await admin.navigate('Machines');
  await admin.sees('.sides', 'h1, h2, h3, h4 and h5 reach all machines.');
  await admin.look('machines');
  await admin.press('h2');
  await admin.sees('.pods li', 'sensor');
  await admin.sees('.facts', 'Capacity');
  await admin.sees('main button', 'Drain');
  await admin.look('machine');
  await admin.press('Look from h2');
  await admin.sees('.from', 'h2');
  await admin.go('machine/h1');
  await admin.press('Look from h1');
  await admin.sees('.from', 'h1');
}

export async function services({ admin }) {
  await admin.navigate('Services');
  await admin.sees('.services li', 'LoadBalancer', '2 of 2 endpoints ready', 'From outside', '8080/TCP');
  await admin.sees('.services li', 'payments', 'no ready endpoint');
  await admin.sees('.route', 'shop.local/pay', 'payments:8080', 'no ready endpoint');
  await admin.sees('a[href="#/object/Ingress/shop/front"]', 'Requests, errors and latency');
  const links = await admin.find('a.outside:not([href^="#"])').evaluateAll(links => links.map(link => link.href));
  assert.deepEqual(links, ['http://shop.local/', 'http://shop.local/pay', 'http://store.local:8080/']);
  await admin.look('services');
}

export async function volumes({ admin }) {
  await admin.navigate('Volumes');
  await admin.sees('.volumes li', 'data-db-0', 'Only on h1', 'Used by db-0');
  await admin.sees('.volumes li', 'uploads', '2 of 2 replicas are in sync: h1, h3', 'Its primary is h3');
  await admin.look('volumes');
}

export async function events({ admin }) {
  await admin.navigate('Events');
  await admin.sees('.events li', `somebody wrote ${MARKUP}`);
  await admin.seesNo('.events li', 'Started');
  await admin.look('events');
  await admin.press('All');
  await admin.sees('.events li', 'Started');
  await admin.page.getByLabel('Filter events').fill('<img');
  await admin.seesNo('.events li', 'Started');
  await admin.press('web');
  await admin.sees('h1', 'web');
}

export async function frame({ admin }) {
  const { page } = admin;
  const rail = admin.find('.rail');
  await admin.navigate('Machines');
  await page.keyboard.press('/');
  await page.keyboard.type('db');
  await admin.sees('[role=option]', 'data-db-0');
  await admin.look('search');
  await page.keyboard.press('Enter');
  await admin.sees('.top', 'db', 'StatefulSet');
  await admin.press('Search', rail);
  await page.keyboard.type('uplo');
  await admin.find('[role=option]', 'uploads').click();
  await admin.sees('.volumes li', 'uploads');
  await admin.seesNo('.volumes li', 'data-db-0');

  const ground = () => page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor);
  const light = await ground();
  await admin.press('Light or dark', rail);
  assert.notEqual(await ground(), light);
  await admin.press('Light or dark', rail);
  assert.equal(await ground(), light);

  await admin.find('.skip').press('Enter');
  await admin.sees('main:focus');
}
