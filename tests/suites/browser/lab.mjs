// Reaches the cluster without the page: its API through the relay, the lab's faults, and waiting for a condition.

import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';

/** How long any condition may take. */
export const PATIENCE_MS = 60_000;
const POLL_MS = 150;
/** Whether this is a long series. Otherwise only the short case runs. */
export const IS_LONG = 'SKEIN_ROUNDS' in process.env;

/** Resolves to the first truthy result of `check`. Errors count as "not yet", and the last one is reported. */
export async function until(what, check) {
  let last = '';
  for (const end = Date.now() + PATIENCE_MS; Date.now() < end; await sleep(POLL_MS)) {
    try {
      const result = await check();
      if (result) return result;
    } catch (error) {
      last = `: ${error.message}`;
    }
  }
  throw new Error(`timed out waiting until ${what}${last}`);
}

/** A client of the API behind a relay. */
export function apiOf(origin, key, moreHeaders = {}) {
  const send = async (method, path, body, type = 'application/json') => {
    const headers = { authorization: `Bearer ${key}`, 'content-type': type, origin, ...moreHeaders };
    const answer = await fetch(origin + path, { method, headers, body: body && JSON.stringify(body) });
    const text = await answer.text();
    if (answer.ok && !answer.headers.has('skein-unreachable')) return JSON.parse(text);
    throw new Error(`${method} ${path}: ${answer.status} ${text}`);
  };
  const get = path => send('GET', path);
  return {
    get,
    create: (path, body) => send('POST', path, body),
    patch: (path, body) => send('PATCH', path, body, 'application/merge-patch+json'),
    delete: path => send('DELETE', path),
    /** A workload of the status, by its name. */
    workload: async name => (await get('/skein/v1/status')).workloads.find(({ about }) => about.name === name),
  };
}

const input = createInterface({ input: process.stdin });
const answers = input[Symbol.asyncIterator]();

/** Has the lab cause a fault: `partition`, `heal`, `stop h1` or `start h1`. */
export async function fault(name) {
  console.log(`@${name}`);
  const { value } = await answers.next();
  if (value !== 'done') throw new Error(`the lab answered @${name} with ${value}`);
}

/** Has the lab run a line of shell on h1, and resolves to what it printed. The lab ends the test if it fails. */
export async function run(script) {
  console.log(`@run ${script}`);
  return JSON.parse((await answers.next()).value);
}

/** Lets the process end although the lab keeps its input open. */
export function endFaults() {
  input.close();
  process.stdin.destroy();
}
