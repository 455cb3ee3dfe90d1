// The home page's list of Compose projects, with their state and links.

import { request } from './api.js';
import { deployLink } from './deploy.js';
import { h } from './dom.js';
import { fact } from './facts.js';
import { rows, soft, stateWord } from './parts.js';
import { addressLink } from './project-services.js';
import { readProject } from './project.js';
import { CLAIMS } from './resources.js';
import { link } from './routes.js';
import { cluster } from './status.js';
import { watchedWidely } from './watch.js';
import { byPlace, byState, listed } from './words.js';
import { projectEntry, readiness } from './workloads.js';

/** Each project's links take a request, so they are refreshed rarely, and only for the rows that are shown. */
const LINKS_LIFE_MS = 15_000;
const RECORDS_LIFE_MS = 5000;
const FIRST_ROWS = 12;
const MAX_LINKS = 4;
const PROJECT_LABEL = 'compose.skein.dev/project';

export function projectList() {
  /** @type {{ project?: string }[]} */
  const workloads = /** @type {any} */ (cluster.status).workloads;
  const names = new Set(workloads.flatMap(({ project }) => project ?? []));
  /** @type {{ metadata: { namespace: string, labels?: Record<string, string>, deletionTimestamp?: string } }[]} */
  const claims = watchedWidely(CLAIMS).items;
  // The status does not list a project that is down, but its file and its volumes must stay within reach.
  const kept = claims.filter(({ metadata }) => metadata.labels?.[PROJECT_LABEL] && !metadata.deletionTimestamp);
  const withVolumes = new Set(kept.map(({ metadata }) => metadata.namespace));
  const readRecords = () => request('/skein/v1/page/projects', { method: 'POST', body: {}, isRepeatable: true });
  /** @type {string[]} */
  const withRecords = fact('project records', readRecords, RECORDS_LIFE_MS).value?.namespaces ?? [];
  const down = [...new Set([...withVolumes, ...withRecords])].filter(name => !names.has(name)).sort();
  if (!names.size && !down.length) return false;
  const entries = [...names].map(name => projectEntry(name, workloads.filter(({ project }) => project === name)));
  entries.sort((a, b) => byState(a, b) || byPlace(a.about, b.about));
  const heading = h('div.heading', {}, h('h2', {}, 'Projects'), deployLink());
  const anyRow = (/** @type {string | ReturnType<typeof projectEntry>} */ item) =>
    (typeof item === 'string' ? downRow(item, withVolumes.has(item)) : row(item));
  return h('section', { key: 'projects' }, heading, rows('ul.entries.projects', [...entries, ...down], anyRow, FIRST_ROWS));
}

/** @type {(name: string, detail: string) => unknown} */
const title = (name, detail) => h('div.name', {}, h('h3', {}, h('a', { href: link('project', name) }, name)), soft(detail));

/**
 * @param {string} name
 * @param {boolean} hasVolumes
 */
function downRow(name, hasVolumes) {
  const kept = hasVolumes ? 'Its volumes are kept' : 'Its Compose file is kept';
  return h('li', { key: name }, title(name, kept), h('p.route', {}, stateWord({ state: 'done', word: 'down' })));
}

/** @param {ReturnType<typeof projectEntry>} entry */
function row(entry) {
  const { name } = entry.about;
  /** @type {import('./project.js').Service[]} */
  const services = fact(`links ${name}`, () => readProject(name), LINKS_LIFE_MS).value?.services ?? [];
  const links = services.flatMap(service => service.addresses.map(text => h('p', {}, addressLink(text), ' ', soft(service.name))));
  const more = links.length - MAX_LINKS;
  const members = entry.members.map((/** @type {{ about: { name: string } }} */ { about }) => about.name);
  return h(
    'li',
    { key: name },
    title(name, listed(members)),
    h('p.route', {}, stateWord(entry), soft(readiness(entry))),
    h('div.lines', {}, links.slice(0, MAX_LINKS), more > 0 && soft(`and ${more} more`)),
  );
}
