// The list of users: what each may do, and until when. Who may not see all sees only themselves.

import { request } from './api.js';
import { ask, attempt } from './dialogs.js';
import { h } from './dom.js';
import { mayPost, polled } from './facts.js';
import { button, empty, filter, rows, soft, top, whenAnswered } from './parts.js';
import { cluster } from './status.js';
import { listed } from './words.js';

const USERS_LIFE_MS = 3000;
export const SIGN_OUT_PATH = '/skein/v1/page/sign-out';

const day = ms => new Date(ms).toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' });

export function usersPage() {
  const { field, fits } = filter('Filter users');
  const show = ({ items }) => {
    const shown = items.filter(({ name, roles }) => fits(name, ...roles.map(role => role.namespace)));
    return shown.length ? rows('ul.entries.users', shown, row) : empty('No user matches', 'Try fewer letters.');
  };
  const hint = h('span', {}, 'On a machine, ', h('code', {}, 'skein user add'), ' and ', h('code', {}, 'rm'), ' change it.');
  return [top('Users', [hint], field), whenAnswered(polled('/skein/v1/users', USERS_LIFE_MS), 'the users', show)];
}

function row({ name, roles, credentials }) {
  const words = new Set(roles.map(role => `${role.name} ${role.namespace ? `in ${role.namespace}` : 'everywhere'}`));
  const maySignOut = name === cluster.status.user ? !cluster.silence : mayPost(SIGN_OUT_PATH);
  const line = ({ kind, phone, issuedMs, untilMs }) =>
    h(
      'p.route',
      {},
      h('span', {}, phone ?? (kind === 'certificate' ? 'Certificate' : 'Kubeconfig')),
      soft(phone && `since ${day(issuedMs)}, `, untilMs ? `until ${day(untilMs)}` : 'until the next skein rotate'),
      phone && maySignOut && button('Sign this phone out', () => signOut(name, phone), 'button.plain'),
    );
  return h(
    'li',
    { key: name },
    h('div.name', {}, h('h2', {}, name), soft(listed([...words]) || 'no role')),
    h('div.lines', {}, credentials.length ? credentials.map(line) : soft('No valid credential is known')),
  );
}

async function signOut(user, phone) {
  const lines = [`It can no longer act as ${user}. A new code from skein ui signs it in again.`];
  if (!(await ask({ title: `Sign ${phone} out?`, lines, yes: 'Sign out', harmful: true }))) return;
  await attempt(() => request(SIGN_OUT_PATH, { method: 'POST', body: { phone } }), `${phone} is signed out.`);
}
