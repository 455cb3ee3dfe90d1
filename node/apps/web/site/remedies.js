// Turns the remedy of a trouble into a button or a link. The remedies are defined in node/apps/status/src/remedy.rs.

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
 * @typedef {{ about: About | null, command: string, advice: string, remedy: { action: string } }} Trouble
 * @typedef {(remedy: any, trouble: Trouble) => unknown} Control The fields of a remedy depend on its action.
 */

/** @type {(text: string, href: string | undefined) => unknown} */
const goTo = (text, href) => href !== undefined && href !== location.hash && linkButton(text, href);

/** @type {Control} */
function why({ object, namespace }, { about }) {
  const isShown = ['workload', 'pod'].includes(route()[0]);
  const isAllowed = about ? allowed('get', resourceOf(about), about.namespace) : isAdministrator();
  return !isShown && isAllowed && goTo('Why', link('why', object, namespace || 'default'));
}

/**
 * A button that asks, and sends a merge patch.
 * @param {Trouble} trouble
 * @param {string} path
 * @param {unknown} body
 */
function patchButton(trouble, path, body) {
  return button('Do this', async () => {
    const content = command(trouble.command);
    if (!(await confirm({ title: 'Do this?', lines: [trouble.advice], content, yes: 'Do it', harmful: true }))) return;
    const change = (/** @type {unknown} */ onwarning) => patch(path, 'merge', body, { onwarning });
    await attempt(change, 'The change is stored.');
  });
}

/** @type {(trouble: Trouble, object: About, body: unknown) => unknown} */
const patchObject = (trouble, object, body) => mayPatch(object) && patchButton(trouble, pathOf(object), body);

/** @type {(trouble: Trouble, name: string, body: unknown) => unknown} */
const patchNode = (trouble, name, body) =>
  may('patch', NODES, '') && patchButton(trouble, objectPath(NODES, { namespace: '', name }), body);

/** @type {(text: string, act: (claim: About) => unknown) => Control} */
const onClaim = (text, act) => ({ claim }) => mayPatch(claim) && button(text, () => act(claim));

/** @type {(text: string, page: string) => Control} */
const forAdministrator = (text, page) => () => isAdministrator() && goTo(text, link(page));

/** @type {Control} */
const yaml = ({ object }) => allowed('get', resourceOf(object), object.namespace) && goTo('YAML', yamlLink(object));

const machines = () => goTo('Machines', link('machines'));

/**
 * By action. One that needs a shell has none.
 * @type {Record<string, Control | undefined>}
 */
const CONTROLS = {
  why,
  logs: ({ namespace, pod }) => goTo('Logs', link('pod', namespace, pod, 'logs')),
  describe: ({ object }) => goTo('Details', linkTo(object)),
  showYaml: yaml,
  edit: yaml,
  annotate: ({ object, key, value }, trouble) => patchObject(trouble, object, { metadata: { annotations: { [key]: value } } }),
  patch: (remedy, trouble) => patchObject(trouble, remedy.object, remedy.patch),
  delete: ({ object }) => mayDelete(object) && button('Delete', () => deleteObject(object, link('volumes'))),
  labelNode: ({ node, key, value }, trouble) => patchNode(trouble, node, { metadata: { labels: { [key]: value } } }),
  uncordon: ({ node }, trouble) => patchNode(trouble, node, { spec: { unschedulable: null } }),
  checkVolume: onClaim('Check', check),
  salvageVolume: onClaim('Salvage', salvage),
  releaseVolume: onClaim('Release', release),
  abandonVolume: onClaim('Abandon', abandon),
  listPods: () => goTo('Pods', link('objects', 'Pod')),
  listPeers: machines,
  describeNodes: machines,
  showWitness: machines,
  listServices: () => goTo('Services', link('services')),
  listHelmReleases: () => allowed('list', SECRETS) && goTo('Secrets', link('objects', 'Secret')),
  listImages: forAdministrator('Images', 'images'),
  listVolumes: () => goTo('Volumes', link('volumes')),
  listTrash: () => goTo('Trash', link('trash')),
  listBackups: forAdministrator('Backups', 'backups'),
  scheduleBackups: forAdministrator('Backups', 'backups'),
  testNotifications: forAdministrator('Notifications', 'notifications'),
};

/** @param {Trouble} trouble */
export const remedyOf = trouble => CONTROLS[trouble.remedy.action]?.(trouble.remedy, trouble) ?? false;
