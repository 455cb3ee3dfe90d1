// Shows the status's troubles and merge conflicts in its own words, with buttons for what can be done from here.

import { mayPatch, mayRestart, restart, settle } from './actions.js';
import { conflictSides } from './conflicts.js';
import { h } from './dom.js';
import { button, command, foldable, mark, rows } from './parts.js';
import { remedyOf } from './remedies.js';
import { link, linkTo, route } from './routes.js';
import { cluster, findWorkload } from './status.js';
import { clock, shortened } from './words.js';

/** How many troubles are shown before "Show more". */
const FIRST_LIMIT = 6;
/** The same for the effects of one trouble. */
const EFFECTS_LIMIT = 5;
/** How many characters of a value fit on its button. */
const BUTTON_CHARS_LIMIT = 22;

/**
 * The troubles for which `fits` holds, if any. One whose cause is among them is shown below that. They need a visible title only below
 * another section.
 */
export function troubles(fits, isTitled = false) {
  const found = cluster.status.troubles.filter(fits);
  if (!found.length) return false;
  const list = rows('ul.troubles', found.filter(({ cause }) => !found.some(({ id }) => id === cause)), trouble, FIRST_LIMIT);
  return h('section', { key: 'troubles' }, h(isTitled ? 'h2' : 'h2.unseen', {}, 'Problems'), list);
}

function trouble(one) {
  const { id, kind, level, title, detail, advice } = one;
  const cause = cluster.status.troubles.find(other => other.id === one.cause);
  const merges = cluster.status.merges.filter(merge => merge.id === id);
  const state = kind === 'conflict' || merges.length > 0 ? 'split' : level === 'error' ? 'bad' : 'busy';
  const sides = kind === 'conflict' && conflictSides(id, Boolean(one.about && mayPatch(one.about)));
  const fields = () => merges.map(merge => h('div.choice', {}, values(merge), h('div.buttons', {}, choices(merge))));
  const text = [
    h('h3', {}, title),
    h('p', {}, [detail, !sides && advice].filter(Boolean).join(' ')),
    one.probeOutput && h('pre.output', {}, one.probeOutput),
    sides,
    merges.length > 0 && foldable(id, 'Field by field', fields),
    !sides && one.command && command(one.command),
    cause && h('p', {}, `Cause: ${cause.title} ${cause.advice}`),
    one.effects > 0 && effects(one),
  ];
  const buttons = h('div.buttons', {}, state !== 'split' && remedies(one));
  return h(`li.trouble.${state}`, { key: id }, mark(state), h('div.what', {}, text), buttons);
}

function effects({ id, effects: total }) {
  const listed = cluster.status.troubles.filter(({ cause }) => cause === id);
  const row = effect => {
    const href = effect.about && linkTo(effect.about);
    const title = href ? h('a', { href }, effect.title) : effect.title;
    return h('li', { key: effect.id }, mark(effect.level === 'error' ? 'bad' : 'busy'), ' ', title, ` ${effect.detail}`);
  };
  const more = total > listed.length && h('p', {}, `and ${total - listed.length} more`);
  return [h('p', {}, 'As a result:'), rows('ul.effects', listed, row, EFFECTS_LIMIT), more];
}

function remedies(trouble) {
  const own = remedyOf(trouble);
  const usual = trouble.about ? usualRemedies(trouble).filter(Boolean) : [];
  return [!usual.some(other => other.textContent === own?.textContent) && own, usual];
}

function usualRemedies({ about, pod: podName, level }) {
  const pod = findWorkload(about)?.pods.find(pod => pod.name === podName);
  // Logs and a restart help only with a pod that has a machine that answers.
  const hasRun = Boolean(pod?.machine) && pod.state !== 'gone';
  const [details, [page]] = [linkTo(about), route()];
  return [
    hasRun && level === 'error' && page === '' && mayRestart(about) && button('Restart', () => restart(about)),
    hasRun && page !== 'pod' && h('a.button', { href: link('pod', about.namespace, pod.name, 'logs') }, 'Logs'),
    details && page === '' && h('a.button', { href: details }, 'Details'),
  ];
}

function values({ about, field, values }) {
  const row = ({ text, user, manager, machine, time, stands }) => {
    const origin = [user && `by ${user}`, manager && `with ${manager}`, `on ${machine}`, `at ${clock(time)}`];
    const fate = stands ? 'is in effect' : 'was discarded';
    return h('li', {}, h('code', {}, text), ` ${fate}, set ${origin.filter(Boolean).join(' ')}`);
  };
  return [h('p', {}, 'Values of ', h('code', {}, field), ` in ${about.kind} ${about.name}:`), h('ul.values', {}, values.map(row))];
}

function choices(merge) {
  const choice = value => {
    const text = `${value.stands ? 'Keep' : 'Use'} ${shortened(value.text, BUTTON_CHARS_LIMIT)}`;
    return button(text, () => settle(merge, value));
  };
  return mayPatch(merge.about) && merge.values.filter(value => value.patch).map(choice);
}
