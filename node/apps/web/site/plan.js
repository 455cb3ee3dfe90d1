// Turns a manifest or a Compose file into steps, tries them without changing anything, and deploys them.
//
// A step is `{ action, object }`, where the action is 'apply', 'patch' (with a `patch`) or 'delete'. It may know its `path` too.
// The steps of a Compose file are only shown here: a machine plans and runs them.

import { newOperation, readIfThere, request } from './api.js';
import { compare } from './diff.js';
import { sleep } from './drawing.js';
import { resourceOfObject } from './kinds.js';
import { runOperation } from './operation.js';
import { objectPath } from './resources.js';
import { named } from './words.js';
import { editable, parse, print } from './yaml.js';

/** How often, and how many times, to look whether a new kind is served. */
const LOOK_MS = 500;
const KIND_LOOKS_LIMIT = 20;
const COMPOSE_PATH = '/skein/v1/page/compose';
const DEFINITION = 'CustomResourceDefinition';
/** What other objects need comes first. */
const rank = ({ kind }) => (kind === 'Namespace' || kind === DEFINITION ? 0 : 1);

const nameOf = ({ kind, metadata }) => named({ kind, ...metadata });

/** Resolves to `{ manager, steps, warnings }`. `oncompose` is called if the text is a Compose file. */
export async function planOf(text, namespace, compose, oncompose) {
  const { objects, compose: isCompose } = await parse(text);
  oncompose(Boolean(isCompose));
  if (isCompose) return composePlan({ text, ...compose });
  if (!objects.length) throw new Error('The text has no object. Paste a manifest or a Compose file.');
  const steps = objects.toSorted((a, b) => rank(a) - rank(b)).map(object => ({ action: 'apply', object }));
  return { manager: 'skein-ui', namespace, steps, warnings: [] };
}

/** The same for a Compose file with its variables and flags. */
export async function composePlan(body) {
  const plan = await request(COMPOSE_PATH, { method: 'POST', body, isRepeatable: true });
  return { ...plan, manager: 'skein-compose', body };
}

/** Resolves to a step's path, or to undefined if its kind is unknown. Its object gets a namespace if it needs one. */
async function place({ path, object }, { namespace }) {
  if (path) return path;
  const resource = await resourceOfObject(object);
  if (!resource) return undefined;
  if (resource.namespaced) object.metadata.namespace ||= namespace;
  else delete object.metadata.namespace;
  return objectPath(resource, object.metadata);
}

function send(path, { object, patch }, manager, options, isDry = false) {
  const dry = isDry ? '&dryRun=All' : '';
  const [type, body, force] = patch ? ['merge-patch+json', patch, ''] : ['apply-patch+yaml', object, '&force=true'];
  const query = `?fieldManager=${manager}&fieldValidation=Strict${force}${dry}`;
  return request(path + query, { method: 'PATCH', type: `application/${type}`, body, ...options });
}

/** Resolves to a row for each object: `{ name, object, previous, verb, lines, warnings, error }`. */
export async function preview(plan) {
  const rows = [];
  for (const step of plan.steps.filter(step => step.object)) {
    const row = { warnings: [] };
    const earlier = plan.steps.slice(0, plan.steps.indexOf(step)).filter(step => step.object);
    await tryOut(step, plan, earlier, row).catch(error => Object.assign(row, { verb: 'refused', error: error.message }));
    rows.push({ name: nameOf(step.object), object: step.object, ...row });
  }
  return rows;
}

async function tryOut(step, plan, earlier, row) {
  const { action, object } = step;
  const path = await place(step, plan);
  if (action === 'delete') return Object.assign(row, { verb: 'delete' });
  const current = path && (await readIfThere(path));
  row.previous = current;
  // A project's namespace is only created if it is missing, so its editor needs no right to change it.
  if (plan.body && current && object.kind === 'Namespace') return Object.assign(row, { verb: 'unchanged' });
  const has = fits => earlier.some(other => fits(other.object, other.action));
  if (!path && !has(({ kind, spec }) => kind === DEFINITION && spec?.names?.kind === object.kind)) {
    throw new Error(`The cluster has no kind ${object.kind} in ${object.apiVersion}. Check both, or add its definition.`);
  }
  const { namespace } = object.metadata;
  const isReplaced = has((other, action) => action === 'delete' && nameOf(other) === nameOf(object));
  const lacksNamespace =
    has(({ kind, metadata }) => kind === 'Namespace' && metadata.name === namespace) &&
    !(await readIfThere(objectPath({ version: 'v1', plural: 'namespaces' }, { name: namespace })));
  // The cluster cannot try what rests on an earlier step.
  row.isUntried = !path || isReplaced || lacksNamespace;
  const onwarning = text => {
    const news = text.split('; ').filter(part => !plan.warnings.includes(part));
    if (news.length) row.warnings.push(news.join('; '));
  };
  const result = row.isUntried ? object : await send(path, step, plan.manager, { onwarning }, true);
  const before = current && !isReplaced ? editable(current) : undefined;
  // A new object is shown as it was written: the defaults would bury that.
  row.lines = compare(...(await print(before, before ? editable(result) : object)));
  if (!before) row.verb = 'create';
  else row.verb = row.lines.some(([sign]) => sign !== ' ') ? 'change' : 'unchanged';
  return row;
}

/** Deploys a plan that the user has confirmed, and resolves to the warnings that its preview lacked. */
export async function carryOut(plan, onprogress, draftPage = undefined) {
  if (!plan.body) return applyManifest(plan);
  const warnings = await runOperation(COMPOSE_PATH, { ...plan.body, confirm: plan.revision }, onprogress, draftPage);
  return warnings.filter(warning => !plan.warnings.includes(warning));
}

/** Does all steps as one operation of the history. Each step may be repeated. */
async function applyManifest(plan) {
  const warnings = [];
  const options = { operation: newOperation(), isRepeatable: true, onwarning: text => warnings.push(text) };
  for (const [index, step] of plan.steps.entries()) {
    try {
      await send(await served(step, plan), step, plan.manager, options);
    } catch (error) {
      const done = index > 0 ? '\nWhat came before it is done. Try again, or undo that in History.' : '';
      throw new Error(`${nameOf(step.object)}: ${error.message}${done}`);
    }
  }
  return warnings;
}

async function served(step, plan) {
  for (let looks = 0; looks < KIND_LOOKS_LIMIT; looks++, await sleep(LOOK_MS)) {
    const path = await place(step, plan);
    if (path) return path;
  }
  throw new Error(`The cluster does not serve ${step.object.kind} in ${step.object.apiVersion}.`);
}
