// Puts numbers, times and lists into words.

/** How many names a sentence lists before it says "and 5 more". */
const NAMES_LIMIT = 8;
const UNITS = {
  ...{ n: 1e-9, u: 1e-6, m: 1e-3, k: 1e3, M: 1e6, G: 1e9, T: 1e12 },
  ...{ Ki: 2 ** 10, Mi: 2 ** 20, Gi: 2 ** 30, Ti: 2 ** 40 },
};
const STATES_WORST_FIRST = ['bad', 'gone', 'busy', 'ok', 'done'];
const collator = new Intl.Collator(undefined, { numeric: true });
const timeFormat = new Intl.DateTimeFormat([], { hour: '2-digit', minute: '2-digit', hourCycle: 'h23' });

export const count = (n, noun) => `${n} ${noun}${n === 1 ? '' : 's'}`;

/** "a, b and c". */
export function listed(names) {
  const more = names.length - NAMES_LIMIT;
  const shown = more > 1 ? [...names.slice(0, NAMES_LIMIT), `${more} more`] : names;
  return shown.length < 2 ? shown.join('') : `${shown.slice(0, -1).join(', ')} and ${shown.at(-1)}`;
}

export const shortened = (text, limit) => (text.length > limit ? `${text.slice(0, limit - 1)}…` : text);

/** How long ago a time was: "5 min". */
export function age(time) {
  const seconds = Math.max(0, Math.round((Date.now() - new Date(time)) / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86400) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

/** The local time of day; empty for what is no time. */
export function clock(time) {
  const date = new Date(time);
  return Number.isNaN(date.getTime()) ? '' : timeFormat.format(date);
}

/** The local day and time, or only the time if it is today. */
export function moment(time) {
  const date = new Date(time);
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? clock(time) : `${date.toLocaleDateString([], { month: 'short', day: 'numeric' })} ${clock(time)}`;
}

/** "Deployment shop/web". */
export const named = ({ kind, namespace, name }) => `${kind} ${namespace ? `${namespace}/` : ''}${name}`;

/** A Kubernetes quantity as a number; 0 if there is none. */
export function amount(quantity) {
  const [, number = 0, unit] = /^([\d.]+(?:e\d+)?)([a-zA-Z]*)$/.exec(quantity ?? '') ?? [];
  return number * (UNITS[unit] ?? 1);
}

export function bytes(n) {
  // A little data must not be rounded to none.
  if (n < UNITS.Ki) return `${Math.round(n)} B`;
  if (n >= UNITS.Gi) return `${(n / UNITS.Gi).toFixed(1)} GiB`;
  return n >= UNITS.Mi ? `${Math.round(n / UNITS.Mi)} MiB` : `${Math.round(n / UNITS.Ki)} KiB`;
}

/** A word of a command, as a shell would need it. */
export const quoted = word => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

export const percent = share => `${Math.round(share * 100)} %`;

export const byName = (a, b) => collator.compare(a.name, b.name);
export const byState = (a, b) => STATES_WORST_FIRST.indexOf(a.state) - STATES_WORST_FIRST.indexOf(b.state);
export const byPlace = (a, b) => collator.compare(a.namespace ?? '', b.namespace ?? '') || byName(a, b);
export const byMetadata = (a, b) => byPlace(a.metadata, b.metadata);
