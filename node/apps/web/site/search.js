// Finds a page, machine, namespace, workload, pod, Service, volume, ConfigMap or Secret by a part of its name.

import { access, chooseNamespace } from './access.js';
import { h, morph } from './dom.js';
import { draw } from './drawing.js';
import { COMBINED_NAMESPACES_LIMIT, fact, permittedNamespaces, review } from './facts.js';
import { listMetadata } from './kinds.js';
import { CLAIMS, CONFIG_MAPS, INGRESSES, SECRETS, SERVICES } from './resources.js';
import { link, linkTo, yamlLink } from './routes.js';
import { session } from './session.js';
import { allPods, cluster } from './status.js';

/** How many results are shown; typing more narrows them. */
const RESULTS_LIMIT = 9;
const NAMES_LIFE_MS = 5000;
const LISTED_KINDS = { Service: SERVICES, Ingress: INGRESSES, PersistentVolumeClaim: CLAIMS, ConfigMap: CONFIG_MAPS, Secret: SECRETS };

const dialog = document.getElementById('search');
const state = { text: '', chosen: 0 };

export function openSearch() {
  if (!cluster.status || document.querySelector('dialog[open]')) return;
  Object.assign(state, { text: '', chosen: 0 });
  dialog.replaceChildren(h('div'));
  dialog.showModal();
  draw();
  dialog.querySelector('input').focus();
}

/** `{ objects, isLoading, isIncomplete }` of a kind, in all namespaces in which the user may list it. */
function listKind(kind, resource) {
  const permitted = permittedNamespaces('list', resource);
  const namespaces = [permitted ?? []].flat();
  const lists = namespaces.slice(0, COMBINED_NAMESPACES_LIMIT).map(namespace => {
    const right = review('list', resource, namespace);
    if (!right.value) return { value: right.value === false ? { items: [] } : undefined, error: right.error };
    return fact(`${session.machine} names ${kind} ${namespace}`, () => listMetadata(resource, namespace), NAMES_LIFE_MS);
  });
  return {
    objects: lists.flatMap(({ value }) => value?.items ?? []).map(({ namespace, name }) => ({ kind, namespace, name })),
    isLoading: permitted === undefined || lists.some(({ value, error }) => !value && !error),
    isIncomplete: namespaces.length > lists.length || lists.some(({ value, error }) => error || value?.isTruncated),
  };
}

function candidates(pages, listedObjects) {
  const { machines, workloads } = cluster.status;
  const projects = new Set(workloads.map(({ project }) => project).filter(Boolean));
  const objects = [
    ...workloads.map(({ about }) => about).filter(about => about.kind !== 'Pod'),
    ...listedObjects,
    ...allPods().map(({ name, workload }) => ({ kind: 'Pod', namespace: workload.about.namespace, name })),
  ];
  return [
    ...pages.map(({ title, path }) => ({ name: title, note: 'Page', href: link(path) })),
    ...machines.map(({ name }) => ({ name, note: 'Machine', href: link('machine', name) })),
    ...[...projects].map(name => ({ name, note: 'Compose project', href: link('project', name) })),
    ...access.namespaces.map(({ name }) => ({ name, note: 'Namespace', href: link('workloads'), namespace: name })),
    ...objects.map(about => ({ name: about.name, note: `${about.kind} in ${about.namespace}`, href: linkTo(about) ?? yamlLink(about) })),
  ];
}

/** Draws the search while it is open. `pages()` are the pages to find. */
export function drawSearch(pages) {
  if (!dialog.open) return;
  const text = state.text.trim().toLowerCase();
  const isExact = ({ name }) => name.toLowerCase() === text;
  const lists = Object.entries(LISTED_KINDS).map(([kind, resource]) => listKind(kind, resource));
  const matches = (cluster.status ? candidates(pages(), lists.flatMap(({ objects }) => objects)) : [])
    .filter(({ name }) => name.toLowerCase().includes(text))
    .sort((a, b) => isExact(b) - isExact(a));
  const results = matches.slice(0, RESULTS_LIMIT);
  state.chosen = Math.max(0, Math.min(state.chosen, results.length - 1));
  const option = (result, index) => {
    const attributes = { role: 'option', id: `result-${index}`, 'aria-selected': `${index === state.chosen}` };
    return h('li', { ...attributes, onpress: () => go(result) }, h('span', {}, result.name), h('small', {}, result.note));
  };
  const list = h('ul', { id: 'results', role: 'listbox', 'aria-label': 'Results' }, results.map(option));
  morph(dialog.firstChild, h('div', {}, field(results), list, h('p', { role: 'status' }, summary(matches.length, lists))));
}

function summary(total, lists) {
  const sentences = [];
  if (total > RESULTS_LIMIT) sentences.push(`These are ${RESULTS_LIMIT} of ${total}. Type more to narrow them.`);
  if (!total) sentences.push(lists.some(({ isLoading }) => isLoading) ? 'Searching…' : 'Nothing has that name.');
  if (lists.some(({ isIncomplete }) => isIncomplete)) sentences.push('Some objects could not be searched.');
  return sentences.join(' ');
}

function field(results) {
  const oninput = event => {
    Object.assign(state, { text: event.target.value, chosen: 0 });
    draw();
  };
  const onkeydown = event => {
    const step = { ArrowDown: 1, ArrowUp: -1, Enter: 0 }[event.key];
    if (step === undefined || event.isComposing) return;
    event.preventDefault();
    state.chosen += step;
    if (step) draw();
    else if (results.length) go(results[state.chosen]);
  };
  return h('input', {
    type: 'text',
    role: 'combobox',
    'aria-expanded': 'true',
    'aria-controls': 'results',
    'aria-activedescendant': results.length > 0 && `result-${state.chosen}`,
    'aria-label': 'Search by name',
    placeholder: 'Search by name',
    autocomplete: 'off',
    autocapitalize: 'off',
    oninput,
    onkeydown,
  });
}

function go({ href, namespace }) {
  dialog.close();
  if (namespace) chooseNamespace(namespace);
  location.hash = href;
}

dialog.addEventListener('click', event => event.target === dialog && dialog.close());
addEventListener('keydown', event => {
  const isSlash = event.key === '/' && !event.target.matches?.('input, textarea');
  if (!isSlash && !(event.key === 'k' && (event.ctrlKey || event.metaKey))) return;
  event.preventDefault();
  openSearch();
});
