// Where the user has rights, as the node reports it, and the namespace that the user has chosen.

import { Failure, request } from './api.js';
import { h } from './dom.js';
import { draw } from './drawing.js';
import { route } from './routes.js';
import { session } from './session.js';

/**
 * @typedef {{ name: string, hasBinding: boolean, mayDeploy: boolean }} NamespaceRights
 * @typedef {{ user: string, hasRole: boolean, mayReadStatus: boolean, mayDeployEverywhere: boolean,
 *   namespaces: NamespaceRights[] }} Access
 */

const ACCESS_LIFE_MS = 5000;
const NAMESPACE_ITEM = 'skein.namespace';
/** How a node of the last release responds to a route that it lacks. `skein ui` may reach one. */
const UNKNOWN_ROUTE_STATUSES = [403, 404];
/** The lists that the chooser narrows, each with the most steps in its address. A longer address links to one object. */
const NARROWED_PAGES = new Map([['workloads', 1], ['services', 1], ['volumes', 1], ['events', 1], ['images', 1], ['objects', 2]]);

/** @type {Access} */
export const access = { user: '', hasRole: true, mayReadStatus: true, mayDeployEverywhere: false, namespaces: [] };
let staleAt = 0;
/** A select that the user has changed ignores its options' attributes, so a choice that is made elsewhere replaces it. */
let chooserVersion = 0;

/** Updates `access`, unless it is recent. */
export async function refreshAccess() {
  if (Date.now() < staleAt) return;
  Object.assign(access, await request('/skein/v1/page/access').catch(accessOfKubeconfig));
  staleAt = Date.now() + ACCESS_LIFE_MS;
}

/** Has the next `refreshAccess` ask the node, since the user's roles may have changed. */
export function expireAccess() {
  staleAt = 0;
}

/** @param {unknown} error */
function accessOfKubeconfig(error) {
  if (!(error instanceof Failure) || !UNKNOWN_ROUTE_STATUSES.includes(error.status)) throw error;
  const namespace = { name: session.namespace || 'default', hasBinding: true, mayDeploy: true };
  return { mayDeployEverywhere: true, namespaces: [namespace] };
}

/** The namespaces in which the user has more rights than in the whole cluster. */
export const boundNamespaces = () => access.namespaces.filter(({ hasBinding }) => hasBinding).map(({ name }) => name);

export const deployableNamespaces = () => access.namespaces.filter(({ mayDeploy }) => mayDeploy).map(({ name }) => name);

/** Where a manifest goes unless the user says otherwise. */
export function defaultDeployNamespace() {
  const preferred = [storedChoice(), session.namespace, 'default'].filter(Boolean);
  if (access.mayDeployEverywhere) return preferred[0];
  const deployable = deployableNamespaces();
  return preferred.find(name => deployable.includes(name)) ?? deployable[0] ?? '';
}

/** A choice ends with the namespace, or with the user's role in it. */
function storedChoice() {
  const chosen = sessionStorage.getItem(NAMESPACE_ITEM);
  return access.namespaces.find(({ name }) => name === chosen)?.name ?? '';
}

function hasChooser() {
  const steps = route();
  return access.namespaces.length > 1 && steps.length <= (NARROWED_PAGES.get(steps[0]) ?? 0);
}

/** The namespace to which the current page is narrowed; empty for all. Only a page that shows the chooser is narrowed. */
export const chosenNamespace = () => (hasChooser() ? storedChoice() : '');

/** @param {{ namespace?: string }} object */
export const isInChosenNamespace = ({ namespace }) => [namespace, ''].includes(chosenNamespace());

/** @param {string} name Empty for all. */
export function chooseNamespace(name) {
  chooserVersion++;
  storeChoice(name);
}

/** @param {string} name */
function storeChoice(name) {
  sessionStorage.setItem(NAMESPACE_ITEM, name);
  draw();
}

export function namespaceChooser() {
  if (!hasChooser()) return false;
  const chosen = storedChoice();
  const option = (/** @type {string} */ name) =>
    h('option', { key: name, value: name, selected: name === chosen }, name || 'All namespaces');
  const oninput = (/** @type {{ target: HTMLSelectElement }} */ { target }) => storeChoice(target.value);
  const options = ['', ...access.namespaces.map(({ name }) => name)].map(option);
  return h('select.namespace', { key: `namespace ${chooserVersion}`, 'aria-label': 'Namespace', oninput }, options);
}
