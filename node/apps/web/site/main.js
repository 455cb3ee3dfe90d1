// Starts the page, and draws the part of it that the address names.

import { access } from './access.js';
import { crashPage } from './crash.js';
import { imagesPage, whyPage } from './answers.js';
import { backupsPage } from './backups.js';
import { deployPage } from './deploy.js';
import { h, morph } from './dom.js';
import { draw, drawWith } from './drawing.js';
import { eventsPage } from './events.js';
import { followRoles } from './facts.js';
import { brokenPage, missingRole, navigation, searchablePages, signedOut, silenceNotice } from './frame.js';
import { historyPage } from './history.js';
import { machinePage } from './machine.js';
import { machinesPage } from './machines.js';
import { notificationsPage } from './notifications.js';
import { nowPage } from './now.js';
import { objectPage } from './object.js';
import { objectsPage } from './objects.js';
import { loading, top } from './parts.js';
import { podPage } from './pod.js';
import { editProjectPage } from './project-edit.js';
import { projectPage } from './project.js';
import { route } from './routes.js';
import { drawSearch } from './search.js';
import { servicesPage } from './services.js';
import { codeInAddress, session, signIn } from './session.js';
import { cluster, pollStatus } from './status.js';
import { trashPage } from './trash.js';
import { usersPage } from './users.js';
import { volumePage, volumesPage } from './volumes.js';
import { workloadPage } from './workload.js';
import { workloadsPage } from './workloads.js';

/** By the first step of the address: the function that gets the other steps, and its place in the navigation. */
const VIEWS = new Map([
  ['', [nowPage, '']],
  ['workloads', [workloadsPage, 'workloads']],
  ['workload', [workloadPage, 'workloads']],
  ['project', [projectPage, 'workloads']],
  ['edit-project', [editProjectPage, 'workloads']],
  ['pod', [podPage, 'workloads']],
  ['crash', [crashPage, 'workloads']],
  ['machines', [machinesPage, 'machines']],
  ['machine', [machinePage, 'machines']],
  ['services', [servicesPage, 'services']],
  ['volumes', [volumesPage, 'volumes']],
  ['volume', [volumePage, 'volumes']],
  ['backups', [backupsPage, 'volumes']],
  ['notifications', [notificationsPage, '']],
  ['why', [whyPage, '']],
  ['images', [imagesPage, '']],
  ['events', [eventsPage, 'events']],
  ['history', [historyPage, 'history']],
  ['trash', [trashPage, 'history']],
  ['objects', [objectsPage, 'objects']],
  ['object', [objectPage, 'objects']],
  ['users', [usersPage, 'users']],
  ['deploy', [deployPage, 'workloads']],
]);

/** The pages that a user can use whose role does not allow listing pods, which the status needs. */
const VIEWS_WITHOUT_STATUS = new Set([
  ...[servicesPage, volumesPage, volumePage, eventsPage, historyPage, trashPage],
  ...[objectsPage, objectPage, usersPage, deployPage],
]);

const app = document.getElementById('app');
/** Whether the address asks for a pod's logs, and they have not been scrolled to yet. */
let seeksLogs = false;

function pageContent(view, steps) {
  const isAllowed = access.hasRole ? access.mayReadStatus || VIEWS_WITHOUT_STATUS.has(view) : view === usersPage;
  if (!isAllowed) return missingRole();
  followRoles();
  try {
    return view(...steps);
  } catch (error) {
    reportError(error);
    return brokenPage(error);
  }
}

function drawAll() {
  if (!session.key) {
    for (const dialog of document.querySelectorAll('dialog')) dialog.close();
    morph(app, h('div', { id: 'app' }, signedOut()));
    document.title = `${app.querySelector('h1').textContent} · skein`;
    return;
  }
  const { status, silence } = cluster;
  const [first, ...steps] = route();
  const [view, place] = VIEWS.get(first) ?? VIEWS.get('');
  const content = status ? pageContent(view, steps) : [top('skein', []), !silence && loading()];
  const main = h('main', { tabindex: -1 }, silence && silenceNotice(), h('div.page', { key: location.hash }, content));
  const announcement = h('p.unseen', { role: 'status' }, status?.headline);
  morph(app, h('div.framed', { id: 'app' }, navigation(place), main, announcement));
  drawSearch(searchablePages);
  const title = first ? app.querySelector('h1').textContent : 'Home';
  const problems = status?.troubles.filter(({ cause }) => !cause).length;
  document.title = `${problems ? `(${problems}) ` : ''}${title} · skein`;
  if (seeksLogs && document.getElementById('logs')) {
    document.getElementById('logs').scrollIntoView({ block: 'nearest' });
    seeksLogs = false;
  }
}

function arrive() {
  const [first, , , part] = route();
  seeksLogs = first === 'pod' && part === 'logs';
  scrollTo(0, 0);
  draw();
}

await signIn();
drawWith(drawAll);
addEventListener('hashchange', () => {
  // A new link was pasted into a tab that is open already.
  if (codeInAddress() !== null) return location.reload();
  arrive();
  document.querySelector('main').focus({ preventScroll: true });
});
arrive();
pollStatus();
