// Polls the status that `skein status` prints too, and notices when its machine goes silent.

import { access, expireAccess, refreshAccess } from './access.js';
import { request } from './api.js';
import { changed, draw, sleep } from './drawing.js';
import { session, setMachine } from './session.js';
import { claimTab } from './tab-owner.js';

const POLL_MS = 1000;
/** The status of a large cluster takes longer to make, so the pause is this many times that time, up to a limit. */
const PAUSE_FACTOR = 4;
const PAUSE_LIMIT_MS = 5000;
/** After how many failures in a row a machine counts as silent. One slow answer should not hide every button. */
const FAILURES_LIMIT = 2;
/** How many machines' names outlive a reload, to be offered when the first request already fails. */
const REMEMBERED_LIMIT = 8;
const NAMES_ITEM = 'skein.machines';
const FORBIDDEN = 403;

export const cluster = {
  /** The last status, or undefined before the first. */
  status: undefined,
  /** When it came. */
  answeredAt: 0,
  /** The `Failure` while the machine is silent. */
  silence: undefined,
};

let failures = 0;

/** Polls for as long as the user is signed in, but not in a hidden tab. */
export async function pollStatus() {
  while (session.key) {
    const begun = performance.now();
    if (!document.hidden) await refresh();
    const pause = failures > 0 ? 0 : Math.min((performance.now() - begun) * PAUSE_FACTOR, PAUSE_LIMIT_MS);
    await sleep(Math.max(pause, POLL_MS));
  }
}

/** A user who may list no pods gets an empty status, and can still use the pages that do not show it. */
async function readStatus() {
  await refreshAccess();
  if (!access.mayReadStatus) return { user: access.user, machine: '', machines: [], workloads: [], troubles: [] };
  return request('/skein/v1/status').catch(error => {
    if (error.status === FORBIDDEN) expireAccess();
    throw error;
  });
}

async function refresh() {
  const { machine } = session;
  try {
    const status = await readStatus();
    if (machine !== session.machine) return;
    claimTab(status.user);
    Object.assign(cluster, { status, answeredAt: Date.now(), silence: undefined });
    failures = 0;
    const names = status.machines.toSorted((a, b) => b.reachable - a.reachable).map(({ name }) => name);
    if (names.length) localStorage.setItem(NAMES_ITEM, names.slice(0, REMEMBERED_LIMIT).join(' '));
  } catch (error) {
    if (machine === session.machine && ++failures >= FAILURES_LIMIT) cluster.silence = error;
  }
  changed();
}

/** The machine whose view is shown; empty if that is not known yet. */
export const currentMachine = () => cluster.status?.machine ?? session.machine;

/** Other machines to look from, those that were reachable first. */
export function otherMachines() {
  const names = localStorage.getItem(NAMES_ITEM)?.split(' ') ?? [];
  return names.filter(name => name && name !== currentMachine());
}

/** Shows the cluster as another machine sees it. */
export function lookFrom(name) {
  setMachine(name);
  Object.assign(cluster, { status: undefined, silence: undefined });
  failures = 0;
  draw();
  refresh();
}

export const isSame = (a, b) => a?.kind === b.kind && (a.namespace ?? '') === (b.namespace ?? '') && a.name === b.name;

export const findWorkload = about => cluster.status.workloads.find(workload => isSame(workload.about, about));

/** The pods of the status, each with its `workload`. */
export function allPods() {
  return cluster.status.workloads.flatMap(workload => workload.pods.map(pod => ({ ...pod, workload })));
}
