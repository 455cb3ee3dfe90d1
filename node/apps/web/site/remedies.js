// Turns the command of a trouble into a button or a link. One that needs a shell on a machine gets none.
//
// Only a command's words count, never the sentences beside it. What is changed is the trouble's own object, whatever the words name.

import { deleteObject, mayDelete, mayPatch, patch } from './actions.js';
import { attempt } from './dialogs.js';
import { allowed, may } from './facts.js';
import { isAdministrator } from './own-node.js';
import { button, command, linkButton } from './parts.js';
import { abandon, check, release, salvage } from './repair.js';
import { NODES, SECRETS, objectPath, pathOf, resourceOf } from './resources.js';
import { link, linkTo, route, yamlLink } from './routes.js';
import { confirm } from './task.js';

/**
 * @typedef {{ kind: string, namespace: string, name: string, path: string }} About
 * @typedef {{ about: About | null, command: string, advice: string }} Trouble
 * @typedef {Trouble & { words: string[], namespace: string }} Call `words` are those after the ones that chose the remedy.
 * @typedef {(call: Call) => unknown} Remedy
 */

/**
 * The words of a command, which quotes only with ' and \.
 * @param {string} text
 */
export const wordsOf = text =>
  (text.match(/(?:[^\s'\\]|\\.|'[^']*')+/g) ?? []).map(word => word.replace(/'([^']*)'|\\(.)/g, '$1$2'));

/** @type {(text: string, href: string | undefined) => unknown} */
const goTo = (text, href) => href !== undefined && href !== location.hash && linkButton(text, href);

/** @type {Remedy} */
function why({ about, words: [object], namespace }) {
  const isShown = ['workload', 'pod'].includes(route()[0]);
  const isAllowed = about ? allowed('get', resourceOf(about), about.namespace) : isAdministrator();
  return !isShown && isAllowed && goTo('Why', link('why', object, namespace));
}

/**
 * A button that asks, and sends a merge patch.
 * @param {Call} call
 * @param {string} path
 * @param {() => unknown} body
 */
function patchButton(call, path, body) {
  return button('Do this', async () => {
    const content = command(call.command);
    if (!(await confirm({ title: 'Do this?', lines: [call.advice], content, yes: 'Do it', harmful: true }))) return;
    const change = (/** @type {unknown} */ onwarning) => patch(path, 'merge', body(), { onwarning });
    await attempt(change, 'The change is stored.');
  });
}

/** @param {string[]} words The last is KEY=VALUE. */
function pair(words) {
  const [key, ...value] = words[words.length - 1].split('=');
  return { [key]: value.join('=') };
}

/** @type {(text: string, act: (about: About) => unknown) => Remedy} */
const onObject = (text, act) => ({ about }) => about && mayPatch(about) && button(text, () => act(about));

/** @type {(text: string, page: string) => Remedy} */
const forAdministrator = (text, page) => () => isAdministrator() && goTo(text, link(page));

/** @type {Remedy} */
const yaml = ({ about }) => about && allowed('get', resourceOf(about), about.namespace) && goTo('YAML', yamlLink(about));

/**
 * By the words that a command begins with. The first that fits counts.
 * @type {[string, Remedy][]}
 */
const REMEDIES = [
  ['skein why', why],
  ['skein logs', ({ words, namespace }) => goTo('Logs', link('pod', namespace, words[words.length - 1], 'logs'))],
  ['skein peers', () => goTo('Machines', link('machines'))],
  ['skein image ls', forAdministrator('Images', 'images')],
  ['skein volume ls', () => goTo('Volumes', link('volumes'))],
  ['skein trash', () => goTo('Trash', link('trash'))],
  ['skein volume check', onObject('Check', check)],
  ['skein volume salvage --release', onObject('Release', release)],
  ['skein volume salvage', onObject('Salvage', salvage)],
  ['skein volume abandon', onObject('Give it up', abandon)],
  ['sudo skein backup', forAdministrator('Backups', 'backups')],
  ['sudo skein notify', forAdministrator('Notifications', 'notifications')],
  ['sudo skein witness', () => goTo('Machines', link('machines'))],
  ['kubectl label node', call => {
    const path = objectPath(NODES, { namespace: '', name: call.words[0] });
    return may('patch', NODES, '') && patchButton(call, path, () => ({ metadata: { labels: pair(call.words) } }));
  }],
  ['kubectl annotate', call => {
    const body = () => ({ metadata: { annotations: pair(call.words) } });
    return call.about && mayPatch(call.about) && patchButton(call, pathOf(call.about), body);
  }],
  ['kubectl patch', call => {
    const body = () => JSON.parse(call.words[call.words.length - 1]);
    return call.about && mayPatch(call.about) && patchButton(call, pathOf(call.about), body);
  }],
  ['kubectl delete pvc', ({ about }) => about && mayDelete(about) && button('Delete', () => deleteObject(about, link('volumes')))],
  ['kubectl edit networkpolicy', ({ words: [name], namespace }) => goTo('YAML', yamlLink({ kind: 'NetworkPolicy', namespace, name }))],
  ['kubectl edit', yaml],
  ['kubectl get -o yaml', yaml],
  ['kubectl get pods', () => goTo('Pods', link('objects', 'Pod'))],
  ['kubectl get services', () => goTo('Services', link('services'))],
  ['kubectl get secrets', () => allowed('list', SECRETS) && goTo('Secrets', link('objects', 'Secret'))],
  ['kubectl describe nodes', () => goTo('Machines', link('machines'))],
  ['kubectl describe', ({ about }) => about && goTo('Details', linkTo(about))],
];

/** @param {Trouble} trouble */
export function remedyOf(trouble) {
  const words = wordsOf(trouble.command);
  const flag = words.indexOf('-n');
  const namespace = flag < 0 ? 'default' : words.splice(flag, 2)[1];
  for (const [start, remedy] of REMEDIES) {
    const first = start.split(' ');
    if (first.every((word, index) => words[index] === word)) return remedy({ ...trouble, namespace, words: words.slice(first.length) });
  }
  return false;
}
