// The page of any object: its YAML, to read and to edit.

import { deleteObject } from './actions.js';
import { deleteWithContents, hasContents } from './contents.js';
import { h } from './dom.js';
import { draftState } from './drafts.js';
import { changed, draw, hold } from './drawing.js';
import { beginEdit, editor, toDraft } from './editor.js';
import { may } from './facts.js';
import { outcome, working } from './form.js';
import { ingressHostGraphs } from './host-graphs.js';
import { kinds, resourceOfKind } from './kinds.js';
import { button, crumbs, linkButton, loading, missing, pageState, section, top } from './parts.js';
import { whenAnswered, whenLoaded } from './parts.js';
import { objectPath } from './resources.js';
import { historyLink, link } from './routes.js';
import { watched } from './watch.js';
import { editable, isSecret, print } from './yaml.js';

export function objectPage(kind, namespace, name) {
  const state = draftState({ version: 0 }, toDraft);
  const resource = resourceOfKind(kind);
  if (!resource) return kinds().value ? missing(name) : [top(name, []), whenAnswered(kinds(), 'it')];
  if (!name) return missing();
  const about = { kind, namespace, name, path: objectPath(resource, { namespace, name }) };
  const list = watched(resource, namespace, name);
  const [object] = list.items;
  if (list.loaded && !list.forbidden && !object && !state.base) return missing(name);
  // A namespace counts as inside itself.
  const scope = kind === 'Namespace' ? name : namespace;
  const offers = verb => object && !state.base && resource.verbs.includes(verb) && may(verb, resource, scope, name);
  const remove = hasContents(about) ? deleteWithContents : deleteObject;
  const controls = [
    !state.base && linkButton('History', historyLink(about)),
    offers('update') && button('Edit', working(state, () => beginEdit(state, object))),
    offers('delete') && button('Delete', () => remove(about, link('objects', kind))),
  ];
  return [
    crumbs(['Objects', link('objects', kind)]),
    top(name, [h('span', {}, namespace ? `${kind} in ${namespace}` : kind)], controls),
    !state.base && object && kind === 'Ingress' && ingressHostGraphs(object),
    state.base ? editor(state, about.path) : [outcome(state), whenLoaded(list, resource.plural, () => shown(object))],
  ];
}

function shown(object) {
  const state = pageState('yaml', { isRevealed: false });
  const reveal = () => {
    state.isRevealed = !state.isRevealed;
    draw();
  };
  const hides = isSecret(object) && !state.isRevealed;
  const { status } = object;
  const visible = hides ? masked(editable(object)) : editable(object);
  // The last text stays until the next is there.
  hold(`yaml ${object.metadata.uid} ${object.metadata.resourceVersion} ${hides}`, async signal => {
    const text = await print({ ...visible, status }).then(([text]) => text, error => error.message);
    if (!signal.aborted) state.text = text;
    changed();
  });
  return section(
    'YAML',
    state.text ? h('pre.yaml', {}, state.text) : loading(),
    isSecret(object) && h('div.buttons.below', {}, button(hides ? 'Show values' : 'Hide values', reveal)),
  );
}

function masked(secret) {
  const hidden = values => values && Object.fromEntries(Object.keys(values).map(key => [key, '(hidden)']));
  return { ...secret, data: hidden(secret.data), stringData: hidden(secret.stringData) };
}
