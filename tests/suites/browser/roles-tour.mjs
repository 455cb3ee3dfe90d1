// Visits every page of the dashboard as one user, while the Compose project shop runs.

import assert from 'node:assert/strict';

import { until } from './lab.mjs';

/** How a page says that the user's roles do not allow it. */
const DENIAL = /You may not|You have no role|Choose a namespace|Only administrators/i;
const FAILURE = /Cannot (show|list)|does not answer|cannot report|cannot be (shown|read)|is not here|out of date/;
const CHANGING_BUTTON = /^(Deploy|Edit|Delete|Restart|Scale|Stop|Start|Update|Undo|Roll back|Bring back|Cordon|Drain|(Open t|T)erminal)/;

/** Each page, and what shows that it is complete. */
const pages = pod => [
  ['', '.projects li', 'shop'],
  ['workloads', '.workloads li', 'shop'],
  ['workload/Deployment/shop/db', '.log p', 'db is up'],
  ['project/shop', '.members li', 'db'],
  ['edit-project/shop', 'textarea', 'services:'],
  [`pod/shop/${pod}`, '.log p', 'db is up'],
  ['crash/shop/Deployment/db/unknown%2Fdb%2F0', '.empty', 'No machine that answers knows of it'],
  ['machines', '.machine', 'h1'],
  ['machine/h1', '.pods li', pod],
  ['services', '.services li', 'front'],
  ['volumes', '.volumes li', 'data'],
  ['volume/shop/data', '.volumes li', 'data'],
  ['backups', 'main button', 'Enter password'],
  ['notifications', 'main button', 'Enter password'],
  ['why/deployment%2Fdb/shop', '.why li', 'pods are ready'],
  ['images', ':is(.images li, .empty)', /bb:1|No images/],
  ['events', ':is(.events li, .empty)', /shop|No warnings/],
  ['history', '.timeline li', 'shop'],
  ['trash', ':is(.trash li, .empty)', /deleted|The trash is empty/],
  ['objects', '.objects li', 'texts'],
  ['object/ConfigMap/shop/texts', '.yaml', 'colour'],
  ['object/Secret/shop/keys', '.yaml', '(hidden)'],
  ['users', '.users li', 'This browser'],
  ['deploy', '.drop'],
];

/**
 * Resolves to the sorted names of the pages that say that they are not allowed. Every other page must be complete.
 * No page may show a text of `hides`, nor with `isReadOnly` a button that changes something.
 */
export async function tour(user, pod, { hides = [], isReadOnly = false }) {
  const { page } = user;
  // Buttons appear only after the API has responded about their rights.
  const reviews = new Set();
  page.on('request', request => request.url().includes('accessreviews') && reviews.add(request));
  for (const end of ['requestfinished', 'requestfailed']) page.on(end, request => reviews.delete(request));
  const denied = [];
  for (const [path, selector, ...texts] of pages(pod)) {
    await user.go(path);
    const denial = user.find('main :is(h1, .empty, .hint)', DENIAL);
    const content = user.find(selector, ...texts);
    await content.or(denial).first().waitFor().catch(async error => {
      throw new Error(`#/${path} shows: ${await user.find('main').innerText()}`, { cause: error });
    });
    await until('all rights are known', () => reviews.size === 0);
    await page.evaluate(async () => (await import('./drawing.js')).draw());
    await user.seesNo('.loading');
    if (await denial.count()) denied.push(path.startsWith('object/Secret') ? 'object/Secret' : path.split('/')[0]);
    const text = await user.find('main').innerText();
    assert.doesNotMatch(text, FAILURE, `#/${path}: ${text}`);
    assert.deepEqual(hides.filter(hidden => text.includes(hidden)), [], `#/${path}: ${text}`);
    const buttons = await user.find('main :is(button:not(.fold), a.button)').allTextContents();
    if (isReadOnly) assert.deepEqual(buttons.filter(name => CHANGING_BUTTON.test(name)), [], `#/${path}`);
  }
  return denied.sort();
}
