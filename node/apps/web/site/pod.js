// The page of one pod: why it is where it is, its containers, its logs and a terminal.

import { deletePod, mayDelete } from './actions.js';
import { crashNotice } from './crash.js';
import { h } from './dom.js';
import { eventsAbout } from './events.js';
import { workloadGraphs } from './graphs.js';
import { logs } from './logs.js';
import { annotations, button, crumbs, facts, linkButton, missing, section, stateWord, top, whenLoaded } from './parts.js';
import { failingProbes, why } from './pods.js';
import { PODS, objectPath } from './resources.js';
import { link, linkTo, yamlLink } from './routes.js';
import { allPods, isSame } from './status.js';
import { terminalSection } from './terminal.js';
import { troubles } from './troubles.js';
import { podUsage } from './usage.js';
import { watched } from './watch.js';
import { age, quoted } from './words.js';

export function podPage(namespace, name) {
  if (!namespace || !name) return missing();
  const list = watched(PODS, namespace);
  const pod = list.items.find(pod => pod.metadata.name === name);
  if (!pod) return list.loaded ? [missing(name), terminalSection(undefined)] : [top(name, []), whenLoaded(list, 'pods')];
  const about = { kind: 'Pod', namespace, name, path: objectPath(PODS, pod.metadata) };
  const listed = allPods().find(pod => pod.name === name && pod.workload.about.namespace === namespace);
  const owner = listed?.workload.about.kind === 'Pod' ? undefined : listed?.workload.about;
  const machine = pod.spec.nodeName;
  const line = [
    // The watch may know of a new pod before the status does.
    listed ? stateWord(listed) : h('span', {}, pod.status.phase),
    h('span', {}, machine ? ['on ', h('a', { href: link('machine', machine) }, machine)] : 'on no machine'),
    h('span', {}, `Pod in ${namespace}`),
  ];
  const hasOwner = pod.metadata.ownerReferences?.length > 0;
  const remove = () => deletePod(about, hasOwner, owner ? linkTo(owner) : link('workloads'));
  return [
    crumbs(['Workloads', link('workloads')], owner && [owner.name, linkTo(owner)]),
    top(name, line, linkButton('YAML', yamlLink(about)), mayDelete(about) && button('Delete', remove)),
    troubles(one => isSame(one.about, about) || (one.pod === name && one.about?.namespace === namespace)),
    listed && failingProbes([listed]),
    listed && crashNotice(listed.workload.about, name),
    why(about, [listed?.word]),
    logs(about, [pod]),
    // A pod with an owner is a part of that one's graphs.
    listed && !owner && workloadGraphs(namespace, 'Pod', name),
    terminalSection(pod),
    section('Details', details(pod, listed)),
    eventsAbout(namespace, object => isSame(object, about)),
    annotations(pod),
  ];
}

/** The pod's state and its restarts are the status's, as at the top. Only several containers need a state each. */
function details({ metadata, spec, status }, listed) {
  const statuses = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
  const container = ({ name, image, command = [], args = [] }) => {
    const { state = {} } = statuses.find(status => status.name === name) ?? {};
    const words = [image, statuses.length > 1 && containerState(state)];
    const typed = [...command, ...args].map(quoted).join(' ');
    return [`Container ${name}`, [words.filter(Boolean).join(', '), typed && h('pre.command', {}, typed)]];
  };
  return facts([
    ['Address', status.podIP],
    ['Uses', podUsage(metadata.namespace)(metadata.namespace, metadata.name)],
    ['Restarts', listed?.restarts > 0 && `${listed.restarts}`],
    ['Created', `${age(metadata.creationTimestamp)} ago`],
    ...[...(spec.initContainers ?? []), ...spec.containers].map(container),
  ]);
}

function containerState({ running, waiting, terminated }) {
  if (running) return running.startedAt ? `running for ${age(running.startedAt)}` : 'running';
  if (terminated) return `exited with code ${terminated.exitCode}`;
  return waiting?.reason ? `waiting (${waiting.reason})` : 'not started';
}
