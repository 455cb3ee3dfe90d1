// What surrounds every page: the navigation, the theme, and the notices of a silent machine or a missing sign-in.

import { access } from './access.js';
import { NO_RELAY, isUnanswered, request } from './api.js';
import { runResolution } from './conflicts.js';
import { runConversions } from './convert.js';
import { mayDeploy } from './deploy.js';
import { h, icon } from './dom.js';
import { discardAllDrafts } from './drafts.js';
import { draw, hold } from './drawing.js';
import { loginForm } from './login.js';
import { resumeWatches } from './operation.js';
import { isAdministrator } from './own-node.js';
import { button, command, empty, top } from './parts.js';
import { resumeTasks } from './resumable.js';
import { link, route } from './routes.js';
import { openSearch } from './search.js';
import { isDirect, leave, session } from './session.js';
import { cluster, currentMachine, lookFrom, otherMachines } from './status.js';
import { runUndo } from './undo.js';
import { LOGOUT_PATH, SIGN_OUT_PATH } from './users.js';
import { clock, count, quoted } from './words.js';

/** How many other machines are offered when one is silent. */
const OFFERED_LIMIT = 4;
const THEME_ITEM = 'skein.theme';

const TITLES = ['Home', 'Workloads', 'Machines', 'Services', 'Volumes', 'Events', 'History', 'Objects', 'Users'];
/** How many of them fit into a phone's bar. The others are icons at its top. */
const BAR_LIMIT = 6;

const PAGES = TITLES.map((title, index) => ({ title, path: index ? title.toLowerCase() : '' }));
/** A phone has no space for these, and reaches them from the home page. */
const ADMIN_PAGES = ['Backups', 'Notifications'].map(title => ({ title, path: title.toLowerCase() }));

/** The pages that the search finds. */
export function searchablePages() {
  const further = ['Trash', 'Images', mayDeploy() && 'Deploy'].filter(Boolean).map(title => ({ title, path: title.toLowerCase() }));
  return [...PAGES, ...(isAdministrator() ? ADMIN_PAGES : []), ...further];
}

const root = document.documentElement;
const systemTheme = () => (matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light');
root.dataset.theme = localStorage.getItem(THEME_ITEM) ?? '';

function switchTheme() {
  const next = (root.dataset.theme || systemTheme()) === 'dark' ? 'light' : 'dark';
  // Switching back follows the system again.
  root.dataset.theme = next === systemTheme() ? '' : next;
  localStorage.setItem(THEME_ITEM, root.dataset.theme);
}

/** Whether the user has signed out. A session that merely expires keeps its drafts for the next login. */
let hasLeft = false;

/** The browser forgets its credential even if the cluster cannot be told. */
function signOutNow() {
  request(session.hasPassword ? LOGOUT_PATH : SIGN_OUT_PATH, { method: 'POST', body: {} }).catch(({ message }) => {
    session.reason += ` The cluster may still accept it: ${message}`;
    draw();
  });
  hasLeft = true;
  leave();
  draw();
}

function resumeWork() {
  resumeWatches();
  resumeTasks({ undo: runUndo, resolve: runResolution, convert: runConversions });
}

/** The navigation is drawn for as long as the user is signed in, so `signal` aborts at sign-out. */
function onSignedIn(signal) {
  // An open editor saves its draft during the same drawing, so this must come after it.
  signal.addEventListener('abort', () => hasLeft && queueMicrotask(discardAllDrafts));
}

/** The navigation, with the page of the path `place` marked. */
export function navigation(place) {
  hold('signed in', onSignedIn);
  // Only the status says who the user is, and so whether the tab's stored work is theirs.
  if (cluster.status) hold('resumed', resumeWork);
  const adminPages = cluster.status && isAdministrator() ? ADMIN_PAGES : [];
  const current = adminPages.find(({ path }) => path === route()[0])?.path ?? place;
  const { user, troubles = [] } = cluster.status ?? {};
  const badge = [
    h('span', { 'aria-hidden': 'true' }, troubles.length),
    h('span.unseen', {}, `, ${count(troubles.length, 'problem')}`),
  ];
  const item = ({ title, path }) => {
    const inside = [icon(title.toLowerCase()), h('span', {}, title), !path && troubles.length > 0 && h('b', {}, badge)];
    return h('li', {}, h('a', { href: link(path), 'aria-current': path === current && 'page' }, inside));
  };
  const search = [icon('search'), h('span', {}, 'Search'), h('kbd', { 'aria-hidden': 'true' }, '/')];
  return h(
    'nav.rail',
    { 'aria-label': 'Pages' },
    button('Skip to content', () => document.querySelector('main').focus(), 'button.skip'),
    h('a.brand', { href: link() }, icon('bird'), 'skein'),
    h('button.search', { type: 'button', 'aria-label': 'Search', onpress: openSearch }, search),
    h('ul.bar', {}, PAGES.slice(0, BAR_LIMIT).map(item)),
    h('ul.further', {}, PAGES.slice(BAR_LIMIT).map(item)),
    adminPages.length > 0 && h('ul.admin', {}, adminPages.map(item)),
    h(
      'div.viewer',
      {},
      currentMachine() && h('p.from', {}, 'Seen from ', h('b', {}, currentMachine())),
      user && h('p.user', {}, 'as ', h('b', {}, user)),
      h('button.plain', { type: 'button', onpress: switchTheme }, icon('theme'), 'Light or dark'),
      isDirect && button('Sign out', signOutNow, 'button.plain.leave'),
    ),
  );
}

/** Says that the page is no longer live, and offers other machines. */
export function silenceNotice() {
  const { silence, status, answeredAt } = cluster;
  const hasRelay = silence.status !== NO_RELAY;
  const who = hasRelay || isDirect ? currentMachine() || 'The machine' : 'skein ui';
  // Another machine may have taken the name, and the browser may keep its old address until a reload.
  const advice = isDirect ? 'Reload to try another. ' : 'Is it still running? ';
  const isSilent = isUnanswered(silence);
  const reason = (!status || !isSilent) && silence.message;
  const then = [reason, status && `The dashboard shows the state at ${clock(answeredAt)}.`].filter(Boolean).join(' ');
  const offers = otherMachines().slice(0, OFFERED_LIMIT).map(name => button(`Look from ${name}`, () => lookFrom(name)));
  return h(
    'div.silence',
    { role: 'alert' },
    h('p', {}, h('b', {}, `${who} ${isSilent ? 'does not answer' : 'cannot report the status'}.`), ' ', !hasRelay && advice, then),
    hasRelay && !isDirect && h('div.buttons', {}, offers),
  );
}

/** Stands in for a page that the user's roles do not allow. */
export function missingRole() {
  if (access.hasRole) {
    const reason = empty('Your role does not allow listing pods', 'This page needs that. Objects has what you may see.');
    return [top('You may not see this page', []), reason];
  }
  const text = `You are logged in as ${access.user}, but may not see anything yet. An administrator can give you a role, for example:`;
  const user = quoted(access.user);
  const example = `kubectl create rolebinding ${user} --clusterrole edit --user ${user} -n NAMESPACE`;
  return [top('You have no role', []), h('p', {}, text), command(example)];
}

/** Stands in for a page whose drawing has thrown, so that the navigation still works. */
export function brokenPage(error) {
  const reload = button('Reload', () => location.reload());
  return [top('This page cannot be shown', [], reload), empty('The dashboard has a defect', error.message)];
}

export function signedOut() {
  const heading = h('h1', {}, isDirect ? 'Log in' : 'You are signed out');
  const login = [
    loginForm(),
    h('p.soft', {}, 'To set or reset a password, run this on one of the machines:'),
    command('sudo skein user password NAME --admin'),
  ];
  const relay = [
    h('p', {}, 'Run this on your own computer, and open the link that it prints:'),
    command('skein ui'),
    h('p.soft', {}, 'It uses your kubeconfig, so the dashboard has the same rights as your kubectl. A login with a password needs HTTPS.'),
  ];
  const brand = h('p.brand', {}, icon('bird'), 'skein');
  return h('main.alone', {}, brand, heading, session.reason && h('p', {}, session.reason), isDirect ? login : relay);
}
