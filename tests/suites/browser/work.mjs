// The steps that deploy, edit and undo. They run in order, for one `user` in a namespace `place` of their own: once on
// a wide screen through the relay, and once on a phone.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';

import { until } from './lab.mjs';
import { MARKUP } from './objects.mjs';

const manifest = place => `apiVersion: v1
kind: ConfigMap
metadata: {name: texts}
data: {title: '${MARKUP}', open: 'no', colour: red, size: small}
---
apiVersion: v1
kind: Namespace
metadata: {name: ${place}}
---
apiVersion: v1
kind: Secret
metadata: {name: keys}
stringData: {password: first-secret}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: blog}
spec:
  replicas: 0
  selector: {matchLabels: {app: blog}}
  template:
    metadata: {labels: {app: blog}}
    spec:
      containers:
      - name: main
        image: bb:1
        envFrom: [{configMapRef: {name: texts}}]
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: keys, key: password}}}]
`;
const COMPOSE = `services:
  wiki: {image: 'bb:\${TAG}', pull_policy: never, restart: always, command: sleep 600, stop_grace_period: 1s}
`;

const core = place => `/api/v1/namespaces/${place}`;
const deployment = (place, name) => `/apis/apps/v1/namespaces/${place}/deployments/${name}`;
const exists = (api, path) => api.get(path).then(() => true, error => assert.match(error.message, / 404 /));
const field = (user, label) => user.page.getByLabel(label, { exact: true });

/** Replaces a part of the text in the editor, and asks for the review. */
async function rewrite(user, from, to) {
  const text = await user.find('textarea').inputValue();
  assert.ok(text.includes(from), text);
  await user.find('textarea').fill(text.replace(from, to));
  await user.press('Review');
}

export async function deployManifest({ user, api, place }) {
  await user.navigate('Workloads');
  await user.press('Deploy');
  await user.find('.drop textarea').fill('kind: [');
  await user.press('Preview');
  await user.sees('.failure', 'YAML');
  await user.find('.drop').evaluate((element, text) => {
    const dataTransfer = new DataTransfer();
    dataTransfer.items.add(new File([text], 'blog.yaml'));
    element.dispatchEvent(new DragEvent('drop', { dataTransfer, bubbles: true, cancelable: true }));
  }, manifest(place));
  await user.seesNo('.failure');
  await field(user, 'Default namespace').fill(place);
  await user.look('deploy');
  await user.press('Preview');
  await user.find('.plan button', `ConfigMap ${place}/texts`).click();
  await user.sees('.plan ins', MARKUP);
  await user.look('preview');
  assert.ok(!(await exists(api, core(place))), 'the preview has changed the cluster');
  await user.press('Deploy');
  await user.sees('.note', 'Deployed: 4 changes');
  await until('the four objects are one operation', async () => {
    const { items } = await api.get(`/skein/v1/history?namespace=${place}&object=deployment/blog`);
    const [whole] = (await api.get(`/skein/v1/history?id=${items[0].id}`)).items;
    return ['ConfigMap', 'Secret', 'Deployment'].every(kind => whole.changes.some(change => change.kind === kind));
  });
}

export async function deployCompose({ user, api, place }) {
  await user.go('deploy');
  await field(user, 'From a file').setInputFiles({ name: 'c.yaml', mimeType: 'text/yaml', buffer: Buffer.from(COMPOSE) });
  await until('the file is read', async () => (await user.find('.drop textarea').inputValue()) === COMPOSE);
  await user.press('Preview');
  await user.sees('.failure', 'needs a name');
  await field(user, 'Project name').fill(`${place}-wiki`);
  await user.page.getByRole('textbox', { name: 'Variables (.env)' }).fill('TAG=1');
  await user.look('compose');
  await user.press('Preview');
  await user.sees('.summary li', 'create', 'wiki', 'service, bb:1');
  assert.equal(await user.find('.plan').count(), 0);
  await user.find('.fold', 'Kubernetes objects').click();
  await user.sees('.plan li', 'create', `Deployment ${place}-wiki/wiki`);
  await user.press('Deploy');
  await user.sees('.members li', 'wiki', 'bb:1');
  const { spec } = await api.get(deployment(`${place}-wiki`, 'wiki'));
  assert.equal(spec.template.spec.containers[0].image, 'bb:1');
  await api.delete(core(`${place}-wiki`));
}

export async function editConfigMap({ user, api, place }) {
  const path = `${core(place)}/configmaps/texts`;
  await user.navigate('Objects');
  await user.sees('.objects li', 'texts', place);
  await user.look('objects');
  await user.find('.objects a', 'texts', place).click();
  await user.sees('.yaml', MARKUP);
  await user.press('Edit');
  await rewrite(user, 'colour: red', 'colour: green');
  await user.sees('.diff del', 'colour: red');
  await user.sees('.diff ins', 'colour: green');
  await user.look('review');

  await api.patch(path, { data: { colour: 'blue', size: 'large' } });
  await user.press('Save');
  await user.sees('.pair > div', 'Their change', '+   colour: blue', '+   size: large');
  await user.sees('.pair > div', 'Your change', '+   colour: green');
  await user.sees('.notes', 'You both changed data.colour');
  await user.look('both-edits');
  assert.equal((await api.get(path)).data.colour, 'blue');
  await user.press('Add mine to theirs');
  await user.press('Save');
  await user.sees('.yaml', 'colour: green');
  assert.deepEqual((await api.get(path)).data, { title: MARKUP, open: 'no', colour: 'green', size: 'large' });
}

export async function editSecret({ user, api, place }) {
  await user.go(`workload/Deployment/${place}/blog`);
  await user.sees('.facts dd', 'ConfigMap texts');
  await user.press('keys');
  await user.sees('.yaml', 'password', '(hidden)');
  await user.press('Show values');
  await user.sees('.yaml', 'password: first-secret');
  await user.press('Edit');
  await user.sees('textarea');
  await user.look('edit');
  await field(user, 'Value of password').fill('second-secret');
  await user.go('objects');
  await user.page.goBack();
  await user.sees('.draft');
  assert.equal(await field(user, 'Value of password').inputValue(), 'second-secret');
  const stored = await user.stored();
  assert.deepEqual(['first-secret', 'second-secret'].filter(value => stored.includes(value) || stored.includes(btoa(value))), []);
  await user.press('Review');
  await user.press('Save');
  await user.sees('.note', 'keys is saved');
  assert.deepEqual((await api.get(`${core(place)}/secrets/keys`)).data, { password: btoa('second-secret') });
}

export async function changeImageAndUndo({ user, api, place }) {
  const image = async () => (await api.get(deployment(place, 'blog'))).spec.template.spec.containers[0].image;
  await user.go(`workload/Deployment/${place}/blog`);
  await user.press('Change image');
  await field(user, 'Tag of bb in main').fill('2');
  await user.look('image');
  await user.answer('Change');
  await user.sees('.facts dd', 'bb:2');

  await user.press('History');
  const newest = user.find('.timeline > li').first();
  await user.find('.timeline > li').nth(1).waitFor();
  await newest.locator('.fold').click();
  await user.sees('.timeline ins', 'bb:2');
  await newest.getByRole('button', { name: 'Undo', exact: true }).waitFor();
  await user.look('history');
  await user.press('Undo', newest);
  await user.sees('#ask .outcomes li', /^blog goes back to the version from before this operation \(bb:1\)/);
  assert.ok(await user.find('#ask ins', 'bb:1').isHidden());
  await user.find('#ask summary').click();
  await user.sees('#ask ins', 'bb:1');
  await user.look('undo');
  assert.equal(await image(), 'bb:2');
  await user.answer('Undo');
  await user.sees('.note', 'It is undone');
  assert.equal(await image(), 'bb:1');
}

export async function trash({ user, api, place }) {
  const path = `${core(place)}/configmaps/texts`;
  const row = ['.trash li', `ConfigMap ${place}/texts`];
  await user.go(`object/ConfigMap/${place}/texts`);
  await user.press('Delete');
  await user.answer('Delete');
  await user.sees('h1', 'Objects');
  await user.navigate('History');
  await user.press('Trash');
  await user.sees(...row, 'Bring back');
  await user.look('trash');
  await user.press('Bring back', user.find(...row));
  await user.answer('Undo');
  await user.sees('.note', 'It is undone');
  assert.equal((await api.get(path)).data.colour, 'green');

  await api.delete(`${core(place)}/secrets/keys`);
  await user.sees('.trash li', `Secret ${place}/keys`);
  await user.press('Empty the trash');
  await user.answer('Empty');
  await user.sees('.empty', 'The trash is empty');
  // This leaves something in it for the viewer.
  await api.delete(path);
}

export async function application({ user, api }) {
  await user.go('workload/Deployment/shop/web');
  await user.sees('.addresses a.outside', 'store.local:8080');
  await user.sees('.addresses .route', 'shop.local/');
  await user.seesNo('.addresses .route', '/pay');
  const [{ name }] = (await api.workload('web')).pods;
  await field(user, 'Search the logs').fill('no such line');
  await user.sees('.log.searched:empty');
  await field(user, 'Search the logs').fill('SERVES');
  await user.sees('.log.searched p', `${name} serves`);
  const [download] = await Promise.all([user.page.waitForEvent('download'), user.press('Save logs')]);
  assert.equal(download.suggestedFilename(), 'web.log');
  assert.ok(readFileSync(await download.path(), 'utf8').includes(`${name} serves ${MARKUP}`));
  await user.look('application');
}

export async function graphsAndDrill({ user }) {
  await user.go('workload/Deployment/shop/gallery');
  await user.press('uploads', user.find('.volumes'));
  await user.sees('.graphs svg[aria-label^=Disk]');
  await user.look('volume');
  await user.navigate('Machines');
  await user.sees('.drill li', 'h1', 'would stop', 'shop/db');
  await user.look('drill');
  await user.go('machine/h1');
  for (const title of ['CPU', 'Memory', 'Disk']) await user.sees(`.graphs svg[aria-label^=${title}]`);
  await user.look('graphs');
}

export const STEPS = [
  ['a dropped manifest is deployed after a preview, as one operation', deployManifest],
  ['a Compose file is deployed', deployCompose],
  ["an edit that meets someone else's shows both", editConfigMap],
  ['a Secret is hidden, shown and edited in a field', editSecret],
  ["an image's tag is changed, and that is undone", changeImageAndUndo],
  ['a deleted object comes back from the trash, and the trash is emptied', trash],
  ["an application's page has its address, and its logs are searched and saved", application],
  ['volumes and machines have graphs, and the drill its table', graphsAndDrill],
];
