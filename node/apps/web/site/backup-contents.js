// Shows what one backup holds, by project, each with the button that restores it.

import { h } from './dom.js';
import { fact } from './facts.js';
import { backupJob } from './own-node.js';
import { button, foldable, rows, soft, whenAnswered } from './parts.js';
import { restore } from './restore.js';
import { bytes, listed } from './words.js';

/**
 * @typedef {import('./backup-jobs.js').Schedule} Schedule
 * @typedef {{ name: string, isProject: boolean, workloads: string[], volumes: { name: string, bytes: number | null }[] }} Namespace
 * @typedef {{ namespaces: Namespace[], hasOnlyVolumes: boolean }} Contents
 */

/** A backup never changes, but it may be deleted. */
const CONTENTS_LIFE_MS = 600_000;

/**
 * The newest backup begins unfolded.
 * @param {Schedule} schedule
 * @param {import('./backup-jobs.js').Backup} backup
 */
export function backupContents(schedule, { name, namespaces = [] }) {
  if (!namespaces.length) return false;
  const show = (/** @type {Contents} */ contents) => [
    rows('ul.contents', contents.namespaces, (/** @type {Namespace} */ namespace) => row(schedule, name, namespace)),
    contents.hasOnlyVolumes && h('p.soft', {}, 'An earlier version made this backup, so only its volumes are listed. It holds all objects too.'),
  ];
  const load = () => fact(`backup ${schedule.place} ${name}`, () => backupJob({ contents: name }), CONTENTS_LIFE_MS);
  const inside = () => whenAnswered(load(), 'its contents', show);
  return foldable(`backup ${name}`, `Holds ${listed(namespaces)}`, inside, name === schedule.backups[0].name);
}

/** @param {number | null} size */
const sizeOf = size => (size === null ? 'no data in this backup' : bytes(size));

/**
 * @param {Schedule} schedule
 * @param {string} backup
 * @param {Namespace} namespace
 */
function row(schedule, backup, { name, isProject, workloads, volumes }) {
  const sizes = volumes.map(volume => `${volume.name} (${sizeOf(volume.bytes)})`);
  const lines = [
    h('p', {}, h('b', {}, name), ' ', soft(isProject ? 'Compose project' : 'namespace')),
    workloads.length > 0 && h('p', {}, soft(isProject ? 'Services ' : 'Workloads '), listed(workloads)),
    sizes.length > 0 && h('p', {}, soft('Data '), listed(sizes)),
  ];
  return h('li', { key: name }, h('div', {}, lines), button('Restore', () => restore(schedule, { namespace: name, isProject }, backup)));
}
