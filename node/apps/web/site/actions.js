// The changes that a user can make to workloads and pods, and who is offered which.

import { request } from './api.js';
import { ask, attempt, tell } from './dialogs.js';
import { h } from './dom.js';
import { may } from './facts.js';
import { labelled } from './parts.js';
import { pathOf, resourceOf, sub } from './resources.js';
import { obstacles, rollOut } from './rollout.js';
import { link } from './routes.js';
import { field } from './task.js';
import { count } from './words.js';

const SCALABLE = new Set(['Deployment', 'StatefulSet', 'ReplicaSet', 'ReplicationController']);
const RESTARTABLE = new Set(['Deployment', 'StatefulSet', 'DaemonSet']);

/** Patches an object. `type` is 'merge', 'strategic-merge' or 'json'; `options` are those of `request`. */
export function patch(path, type, body, options) {
  const sent = { method: 'PATCH', type: `application/${type}-patch+json`, body, ...options };
  return request(`${path}?fieldManager=skein-ui`, sent);
}

export const mayPatch = about => may('patch', resourceOf(about), about.namespace);
export const mayDelete = about => may('delete', resourceOf(about), about.namespace);
export const mayRestart = about => RESTARTABLE.has(about.kind) && mayPatch(about);
export const mayChangeImage = about => (RESTARTABLE.has(about.kind) || about.kind === 'CronJob') && mayPatch(about);
export const mayScale = about =>
  SCALABLE.has(about.kind) && may('patch', sub(resourceOf(about), 'scale'), about.namespace);

export async function scale({ about, wanted }) {
  const { autoscaler } = await obstacles(about);
  if (autoscaler) return setScalingRange(about, autoscaler);
  const lines = [`It is set to ${count(wanted, 'pod')} now.`];
  const replicas = await ask({ title: `Scale ${about.name}`, lines, yes: 'Scale', number: wanted });
  if (replicas !== undefined) await setReplicas(about, replicas);
}

const setReplicas = (about, replicas) =>
  rollOut(about, 'scale', onwarning => patch(`${pathOf(about)}/scale`, 'merge', { spec: { replicas } }, { onwarning }));

/** An autoscaler would revert any number of replicas but zero, so its range is changed instead. */
async function setScalingRange(about, autoscaler) {
  const least = field('At least', { type: 'number', min: 1, required: true, value: autoscaler.minReplicas });
  const most = field('At most', { type: 'number', min: autoscaler.minReplicas, required: true, value: autoscaler.maxReplicas });
  least.input.oninput = () => (most.input.min = least.input.value);
  const lines = [`The autoscaler ${autoscaler.about.name} sets its number of pods, within this range. It leaves a stopped workload alone.`];
  const further = 'Stop all pods';
  const answer = await ask({ title: `Scale ${about.name}`, lines, content: [least.row, most.row], yes: 'Set the range', further });
  if (!answer) return;
  if (answer === further) return setReplicas(about, 0);
  const spec = { minReplicas: least.input.valueAsNumber, maxReplicas: most.input.valueAsNumber };
  await rollOut(about, 'scale', onwarning => patch(pathOf(autoscaler.about), 'merge', { spec }, { onwarning }));
}

export async function restart(about) {
  const { hold } = await obstacles(about);
  const lines = [hold ?? 'Its pods are replaced by new ones, as in an update.'];
  if (!(await ask({ title: `Restart ${about.name}?`, lines, yes: 'Restart' }))) return;
  const annotations = { 'kubectl.kubernetes.io/restartedAt': new Date().toISOString() };
  const body = { spec: { template: { metadata: { annotations } } } };
  await rollOut(about, 'restart', onwarning => patch(pathOf(about), 'merge', body, { onwarning }));
}

export async function resume(about) {
  const lines = ['Its pods get the changes and restarts that were made while it was paused.'];
  if (!(await ask({ title: `Resume ${about.name}?`, lines, yes: 'Resume' }))) return;
  await rollOut(about, 'update', onwarning => patch(pathOf(about), 'merge', { spec: { paused: null } }, { onwarning }));
}

/** An image's name, and its tag without a digest. */
const IMAGE = /^(.*?)(?::([^:/@]+))?(?:@.*)?$/;

/** Asks for a new tag for each container of a pod template. */
export async function changeImage(about, template) {
  const fields = ['containers', 'initContainers'].flatMap(list =>
    (template.spec[list] ?? []).map(({ name, image = '' }) => {
      const [, repository, tag = 'latest'] = IMAGE.exec(image);
      const rules = { required: true, pattern: '\\w[\\w.\\-]{0,127}', title: 'Letters, digits, _, . and -' };
      const input = h('input', { value: tag, autocapitalize: 'off', spellcheck: 'false', ...rules });
      return { list, name, repository, tag, input };
    }),
  );
  const content = fields.map(({ name, repository, input }) => labelled(`Tag of ${repository} in ${name}`, input));
  const { hold } = await obstacles(about);
  const lines = [
    hold ?? 'Its pods are replaced by ones that run the new image.',
    template.metadata?.labels?.['compose.skein.dev/project'] &&
      'The Compose file keeps its tag, so the next edit or “up” goes back to that, on the newer data. Better change the tag in the file.',
  ];
  if (!(await ask({ title: `Change the image of ${about.name}`, lines, content, yes: 'Change' }))) return;
  const spec = {};
  for (const { list, name, repository, tag, input } of fields) {
    if (input.value !== tag) (spec[list] ??= []).push({ name, image: `${repository}:${input.value}` });
  }
  if (!Object.keys(spec).length) return tell('No tag was changed.');
  const inner = { spec: { template: { spec } } };
  const body = about.kind === 'CronJob' ? { spec: { jobTemplate: inner } } : inner;
  const change = onwarning => patch(pathOf(about), 'strategic-merge', body, { onwarning });
  await rollOut(about, 'update', change);
}

/** Gives a Deployment the pod template of an earlier revision. */
export async function rollBack(about, { number, images, template }) {
  const { hold } = await obstacles(about);
  const lines = [hold ?? `Its pods are replaced by ones that run ${images}, with that revision's settings.`];
  if (!(await ask({ title: `Roll ${about.name} back to revision ${number}?`, lines, yes: 'Roll back' }))) return;
  const value = structuredClone(template);
  delete value.metadata?.labels?.['pod-template-hash'];
  const body = [{ op: 'replace', path: '/spec/template', value }];
  const change = onwarning => patch(pathOf(about), 'json', body, { onwarning });
  await rollOut(about, 'update', change);
}

export function deleteWorkload({ about, pods }) {
  const lines = [
    pods.length > 0 && `This also deletes its ${count(pods.length, 'pod')}.`,
    'History can undo it. Machines that are unreachable now delete it when they return.',
  ];
  return remove(about, lines, link('workloads'));
}

/** Deletes a pod, and goes to the page `next`. */
export function deletePod(about, hasOwner, next) {
  const then = hasOwner ? 'Its workload starts another pod if it needs one.' : 'Nothing starts it again.';
  return remove(about, [`Its containers are stopped. ${then}`], next);
}

/** Deletes any object, and goes to the page `next`. `lines` say what goes with it. */
export const deleteObject = (about, next, lines) => remove(about, lines ?? ['What it owns or holds is deleted with it.'], next);

async function remove(about, lines, next) {
  if (!(await ask({ title: `Delete ${about.name}?`, lines, yes: 'Delete', harmful: true }))) return;
  // Without the policy, a Job would leave its pods behind.
  const body = { apiVersion: 'v1', kind: 'DeleteOptions', propagationPolicy: 'Background' };
  const change = onwarning => request(pathOf(about), { method: 'DELETE', body, onwarning });
  // The response has a deletion time while the object waits for its containers or its finalizers.
  const outcome = response => `${about.name} is ${response.metadata?.deletionTimestamp ? 'being deleted' : 'deleted'}.`;
  if (await attempt(change, outcome)) location.hash = next;
}

/** Settles a merge conflict by setting one of its values again. */
export function settle({ about, field }, value) {
  const change = onwarning => patch(pathOf(about), 'strategic-merge', value.patch, { onwarning });
  return attempt(change, `${field} of ${about.name} is now ${value.text}.`);
}
