// The pages that show what a trouble's command would print: `skein why` and `skein image ls`.

import { access, chosenNamespace } from './access.js';
import { encoded } from './api.js';
import { h } from './dom.js';
import { polled } from './facts.js';
import { isAdministrator } from './own-node.js';
import { crumbs, empty, rows, soft, top, whenAnswered } from './parts.js';
import { link } from './routes.js';
import { listed } from './words.js';

/** @typedef {{ name: string, origin: string, machines: string[] }} Image */

const ANSWER_LIFE_MS = 4000;

/** @param {string} object As `skein why` takes it. */
export function whyPage(object = '', namespace = 'default') {
  const show = (/** @type {{ lines: string[] }} */ { lines }) =>
    lines.length ? rows('ul.why', lines, (/** @type {string} */ line) => h('li', {}, line)) : empty('There is nothing to say', '');
  const answer = polled(encoded`/skein/v1/why?namespace=${namespace}&object=${object}`, ANSWER_LIFE_MS);
  return [crumbs(['Home', link()]), top(`Why: ${object}`, []), whenAnswered(answer, 'why', show)];
}

export function imagesPage() {
  const row = (/** @type {Image} */ { name, origin, machines }) =>
    h('li', {}, h('div.name', {}, h('h2', {}, name), soft(origin)), h('div.lines', {}, `On ${listed(machines) || 'no machine that is up'}`));
  const show = (/** @type {{ images: Image[] }} */ { images }) =>
    images.length ? rows('ul.entries.images', images, row) : empty('No images', 'Those that are pushed, built or pulled appear here.');
  const path = imagesPath();
  const choose = empty('Choose a namespace', 'Your role shows the images of one namespace at a time.');
  return [crumbs(['Home', link()]), top('Images', []), path ? whenAnswered(polled(path, ANSWER_LIFE_MS), 'the images', show) : choose];
}

/** Undefined while a user who may not list all images has not chosen a namespace. */
function imagesPath() {
  const chosen = chosenNamespace();
  if (!chosen && isAdministrator()) return '/v2/_skein/images';
  const namespace = chosen || (access.namespaces.length === 1 && access.namespaces[0].name);
  return namespace ? encoded`/v2/_skein/images?namespace=${namespace}` : undefined;
}
