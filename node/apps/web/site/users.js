// The list of users: what each may do, and until when. Who may not see all sees only themselves.

import { request } from './api.js';
import { ask, attempt } from './dialogs.js';
import { h } from './dom.js';
import { mayPost, polled } from './facts.js';
import { button, empty, filter, notes, rows, soft, top, whenAnswered } from './parts.js';
import { cluster } from './status.js';
import { confirm } from './task.js';
import { listed } from './words.js';

/**
 * @typedef {{ kind: string, phone: string | null, issuedMs: number | null, untilMs: number | null }} Credential
 * @typedef {{ name: string, user: string, address: string, userAgent: string, createdMs: number, isCurrent: boolean }} Session
 * @typedef {{ name: string, roles: { name: string, namespace: string }[], credentials: Credential[], hasPassword?: boolean }} User
 */

const USERS_LIFE_MS = 3000;
export const SIGN_OUT_PATH = '/skein/v1/page/sign-out';
export const LOGOUT_PATH = '/skein/v1/logout';

/** @param {number} ms */
const day = ms => new Date(ms).toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' });

export function usersPage() {
  const { field, fits } = filter('Filter users');
  /** @type {{ value?: { items: Session[] }, error?: Error }} */
  const { value, error } = polled('/skein/v1/sessions', USERS_LIFE_MS);
  const sessions = value?.items ?? [];
  const show = (/** @type {{ items: User[] }} */ { items }) => {
    const shown = items.filter(({ name, roles }) => fits(name, ...roles.map(role => role.namespace)));
    const userRow = (/** @type {User} */ user) => row(user, sessions.filter(session => session.user === user.name));
    return shown.length ? rows('ul.entries.users', shown, userRow) : empty('No user matches', 'Try fewer letters.');
  };
  const hint = h('span', {}, 'On a machine, ', h('code', {}, 'skein user'), ' adds and removes users, and sets passwords.');
  const failure = notes(error && !value ? [`Sessions are left out: ${error.message}`] : []);
  return [top('Users', [hint], field), failure, whenAnswered(polled('/skein/v1/users', USERS_LIFE_MS), 'the users', show)];
}

/**
 * @param {User} user
 * @param {Session[]} sessions
 */
function row({ name, roles, credentials, hasPassword }, sessions) {
  const words = new Set(roles.map(role => `${role.name} ${role.namespace ? `in ${role.namespace}` : 'everywhere'}`));
  const status = /** @type {{ user: string } | undefined} */ (cluster.status);
  const maySignOut = name === status?.user ? !cluster.silence : mayPost(SIGN_OUT_PATH);
  const line = (/** @type {Credential} */ { kind, phone, issuedMs, untilMs }) =>
    h(
      'p.route',
      {},
      h('span', {}, phone ?? (kind === 'certificate' ? 'Certificate' : 'Kubeconfig')),
      soft(phone && issuedMs && `since ${day(issuedMs)}, `, untilMs ? `until ${day(untilMs)}` : 'until the next skein rotate'),
      phone && maySignOut && button('Sign this phone out', () => signOut(name, phone), 'button.plain'),
    );
  const mayEnd = name === status?.user ? !cluster.silence : mayPost(LOGOUT_PATH);
  const password = hasPassword ? [h('p.route', {}, h('span', {}, 'Password'))] : [];
  const lines = [...password, ...sessions.map(session => sessionLine(session, mayEnd)), ...credentials.map(line)];
  return h(
    'li',
    { key: name },
    h('div.name', {}, h('h2', {}, name), soft(listed([...words]) || 'no role')),
    h('div.lines', {}, lines.length ? lines : soft('No password or valid credential is known')),
  );
}

/**
 * @param {string} user
 * @param {string} phone
 */
async function signOut(user, phone) {
  const lines = [`It can no longer act as ${user}. A new code from skein ui signs it in again.`];
  const question = { title: `Sign ${phone} out?`, lines, yes: 'Sign out', harmful: true };
  if (!(await ask({ ...question, further: undefined, number: undefined, content: undefined }))) return;
  await attempt(() => request(SIGN_OUT_PATH, { method: 'POST', body: { phone } }), `${phone} is signed out.`);
}

/**
 * @param {Session} session
 * @param {unknown} mayEnd
 */
function sessionLine(session, mayEnd) {
  const { name, address, userAgent, createdMs, isCurrent } = session;
  return h(
    'p.route',
    { key: name },
    h('span', { title: userAgent }, isCurrent ? 'This browser' : 'Browser'),
    soft(`logged in from ${address}, ${day(createdMs)}`),
    !isCurrent && mayEnd && button('End session', () => endSession(session), 'button.plain'),
  );
}

/** @param {Session} session */
async function endSession({ name, user, address }) {
  const lines = [`The browser at ${address} is logged out. It can log in again with the password of ${user}.`];
  if (!(await confirm({ title: 'End the session?', lines, yes: 'End session', harmful: true }))) return;
  await attempt(() => request(LOGOUT_PATH, { method: 'POST', body: { session: name } }), 'The session has ended.');
}
