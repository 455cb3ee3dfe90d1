// Finds a page, machine, workload, pod, Service or volume by a part of its name.

import { h, morph } from './dom.js';
import { draw } from './drawing.js';
import { CLAIMS, INGRESSES, SERVICES } from './resources.js';
import { link, linkTo } from './routes.js';
import { allPods, cluster } from './status.js';
import { watchedWidely } from './watch.js';

/** How many results are shown; typing more narrows them. */
const RESULTS_LIMIT = 9;
const WATCHED = { Service: SERVICES, Ingress: INGRESSES, PersistentVolumeClaim: CLAIMS };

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

function candidates(pages) {
  const { machines, workloads } = cluster.status;
  const projects = new Set(workloads.map(({ project }) => project).filter(Boolean));
  const objects = [
    ...workloads.map(({ about }) => about).filter(about => about.kind !== 'Pod'),
    ...Object.entries(WATCHED).flatMap(([kind, resource]) =>
      watchedWidely(resource).items.map(({ metadata: { namespace, name } }) => ({ kind, namespace, name })),
    ),
    ...allPods().map(({ name, workload }) => ({ kind: 'Pod', namespace: workload.about.namespace, name })),
  ];
  return [
    ...pages.map(({ title, path }) => ({ name: title, note: 'Page', href: link(path) })),
    ...machines.map(({ name }) => ({ name, note: 'Machine', href: link('machine', name) })),
    ...[...projects].map(name => ({ name, note: 'Compose project', href: link('project', name) })),
    ...objects.map(about => ({ name: about.name, note: `${about.kind} in ${about.namespace}`, href: linkTo(about) })),
  ];
}

/** Draws the search while it is open. `pages` are those of the navigation. */
export function drawSearch(pages) {
  if (!dialog.open) return;
  const text = state.text.trim().toLowerCase();
  const isExact = ({ name }) => name.toLowerCase() === text;
  const results = (cluster.status ? candidates(pages) : [])
    .filter(({ name }) => name.toLowerCase().includes(text))
    .sort((a, b) => isExact(b) - isExact(a))
    .slice(0, RESULTS_LIMIT);
  state.chosen = Math.max(0, Math.min(state.chosen, results.length - 1));
  const option = ({ name, note, href }, index) => {
    const attributes = { role: 'option', id: `result-${index}`, 'aria-selected': `${index === state.chosen}` };
    return h('li', { ...attributes, onpress: () => go(href) }, h('span', {}, name), h('small', {}, note));
  };
  const list = h('ul', { id: 'results', role: 'listbox', 'aria-label': 'Results' }, results.map(option));
  const none = h('p', { role: 'status' }, !results.length && 'Nothing has that name.');
  morph(dialog.firstChild, h('div', {}, field(results), list, none));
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
    else if (results.length) go(results[state.chosen].href);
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

function go(href) {
  dialog.close();
  location.hash = href;
}

dialog.addEventListener('click', event => event.target === dialog && dialog.close());
addEventListener('keydown', event => {
  const isSlash = event.key === '/' && !event.target.matches?.('input, textarea');
  if (!isSlash && !(event.key === 'k' && (event.ctrlKey || event.metaKey))) return;
  event.preventDefault();
  openSearch();
});
