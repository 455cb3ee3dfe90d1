// The steps of the test of roles in which lists are cut short. Where that takes thousands of objects, the node's response is edited.

import { kubectl } from './roles-objects.mjs';

const field = (user, label) => user.page.getByLabel(label, { exact: true });
const OPERATIONS_LIMIT = 500;
const COMBINED_NAMESPACES_LIMIT = 12;
const FOLLOWED_CONTAINERS_LIMIT = 8;

/** Has `edit` change the JSON of each response whose URL matches. */
function editResponses(user, pattern, edit) {
  return user.page.route(pattern, async route => {
    const response = await route.fetch();
    await route.fulfill({ response, json: edit(await response.json()) });
  });
}

const withMore = list => ({ ...list, metadata: { continue: 'more' } });

async function leave(user) {
  await user.page.unrouteAll({ behavior: 'ignoreErrors' });
  await user.close();
}

export async function longLists(test) {
  const ann = await test.logIn('ann');
  const repeated = ({ items: [item] }) => ({ items: Array.from({ length: OPERATIONS_LIMIT }, (_, id) => ({ ...item, id: `${id}` })) });
  await editResponses(ann, /\/skein\/v1\/history\?.*limit=/, repeated);
  await ann.go('history');
  await ann.sees('p.line', `Only the last ${OPERATIONS_LIMIT} changes and incidents`);
  await ann.go('project/shop');
  await ann.sees('p.line a', 'Earlier changes are in History');

  await editResponses(ann, /\/configmaps\?limit=/, withMore);
  await ann.page.keyboard.press('Control+k');
  await field(ann, 'Search by name').fill('texts');
  await ann.sees('#search p', 'Some objects could not be searched');
  await ann.go('object/Namespace//shop');
  await ann.page.reload();
  await ann.press('Delete');
  await ann.sees('#ask p', 'ConfigMap', 'and more that were not counted');
  await ann.answer('Cancel');
  await leave(ann);

  // His role does not allow watches, so his lists are read in one request.
  const max = await test.logIn('max');
  await editResponses(max, /\/configmaps\?limit=/, withMore);
  await max.navigate('Objects');
  await max.sees('p.line', 'There are too many', 'Use kubectl to see all');
  await leave(max);
}

export async function manyNamespaces(test) {
  // She has two already.
  for (let number = 2; number <= COMBINED_NAMESPACES_LIMIT; number++) {
    await kubectl(`create namespace team-${number}`);
    await kubectl(`-n team-${number} create rolebinding cleo --clusterrole view --user cleo`);
  }
  const cleo = await test.logIn('cleo');
  await cleo.go('objects');
  await cleo.sees('p.line', 'Some of your namespaces are left out');
  await field(cleo, 'Namespace').selectOption('blog');
  await cleo.sees('.objects li', 'texts');
  await cleo.seesNo('p.line', 'Some of your namespaces are left out');
  await cleo.close();
}

export async function manyContainers(test) {
  const container = (_, number) => ({ name: `part-${number}`, image: 'bb:1', imagePullPolicy: 'Never', command: ['echo', 'done'] });
  const containers = Array.from({ length: FOLLOWED_CONTAINERS_LIMIT + 1 }, container);
  await kubectl(`-n blog run parts --image bb:1 --restart Never --overrides '${JSON.stringify({ spec: { containers } })}'`);
  await kubectl(`-n blog wait pod/parts --for 'jsonpath={.status.phase}=Succeeded' --timeout 60s`);
  const cleo = await test.logIn('cleo');
  await cleo.go('pod/blog/parts');
  await cleo.sees('.omitted', `These are ${FOLLOWED_CONTAINERS_LIMIT} of ${containers.length} containers.`);
  await cleo.close();
}
