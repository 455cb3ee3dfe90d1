// Lists the objects of any kind.

import { deployLink } from './deploy.js';
import { h } from './dom.js';
import { kinds, resourceOfKind } from './kinds.js';
import { empty, filter, rows, soft, top, whenAnswered, whenLoaded } from './parts.js';
import { link, yamlLink } from './routes.js';
import { watched, watchedWidely } from './watch.js';
import { age, byMetadata } from './words.js';

export function objectsPage(kind = 'ConfigMap') {
  const { field, fits, text } = filter('Filter objects');
  const names = [...(kinds().value?.keys() ?? [kind])].sort();
  const oninput = ({ target }) => {
    location.hash = link('objects', target.value);
  };
  const options = names.map(name => h('option', { key: name, selected: name === kind }, name));
  const row = ({ metadata }) => {
    const { uid, name, namespace, creationTimestamp } = metadata;
    const cells = [h('b', {}, name), soft(namespace), h('span.age', {}, creationTimestamp && age(creationTimestamp))];
    return h('li', { key: uid }, h('a', { href: yamlLink({ kind, namespace, name }) }, cells));
  };
  const show = () => {
    const resource = resourceOfKind(kind);
    if (!resource) return empty('No such kind', 'Choose one from the list.');
    const list = resource.namespaced ? watchedWidely(resource) : watched(resource, '');
    if (list.forbidden) return empty(`You may not list ${resource.plural}`, 'Choose another kind.');
    const shown = list.items.filter(({ metadata }) => fits(metadata.name, metadata.namespace)).sort(byMetadata);
    const none = empty(`No ${resource.plural}`, text ? 'None matches the filter.' : '');
    return whenLoaded(list, resource.plural, () => (shown.length ? rows('ul.objects', shown, row) : none));
  };
  return [
    top('Objects', [], h('select', { 'aria-label': 'Kind', oninput }, options), field, deployLink()),
    whenAnswered(kinds(), 'the kinds', show),
  ];
}
