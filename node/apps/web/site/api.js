// Talks to the cluster: through the relay of `skein ui`, by request or by WebSocket, or to a machine itself.

import { changed } from './drawing.js';
import { isDirect, session, signOut } from './session.js';

const REQUEST_TIMEOUT_MS = 20_000;
/** The longest line of a stream, in characters; the rest of a longer one is dropped. */
const LINE_LIMIT = 4 << 20;
/** The relay closes a socket with this code plus the HTTP status. */
const CLOSE_CODE_BASE = 4000;
const CLOSE_NORMAL = 1000;
const NOT_FOUND = 404;
const UNREACHABLE = 502;
const CONNECTION_LOST = 'The connection was lost.';
/** The status of a failure when the relay itself does not answer. */
export const NO_RELAY = 0;

/** A refused or unanswered request, with its HTTP status. */
export class Failure extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** Whether a `Failure` says nothing of what became of the request. */
export const isUnanswered = ({ status }) => status === NO_RELAY || status === UNREACHABLE;

/** A template tag that percent-encodes what is put into a path or query. */
export const encoded = (texts, ...values) => String.raw({ raw: texts }, ...values.map(encodeURIComponent));

const at = (machine, path) => (machine ? encoded`/at/${machine}` : '') + path;

function failure(status, message, key = session.key) {
  if (status === 401 && session.key && key === session.key) {
    signOut();
    changed();
  }
  return new Failure(status, message || `The answer was ${status}.`);
}

/** Names one action of the user. Writes with the same name are one operation in the history. */
export const newOperation = () => crypto.randomUUID();

/**
 * Sends a request and returns the JSON answer, or throws a `Failure` in the API's own words.
 * `onwarning` gets what the API warns of. A write is an operation of its own, unless it is given an `operation`.
 * One that `isRepeatable` is sent a second time if the first is lost. A `key` replaces the session's.
 */
export async function request(path, options = {}) {
  const { method = 'GET', body, type = 'application/json', machine = session.machine, key = session.key, onwarning } = options;
  const headers = { authorization: `Bearer ${key}`, ...(body && { 'content-type': type }) };
  if (options.accept) headers.accept = options.accept;
  if (method !== 'GET') headers['kubectl-session'] = options.operation ?? newOperation();
  const signal = AbortSignal.timeout(options.timeoutMs ?? REQUEST_TIMEOUT_MS);
  const doubt = method === 'GET' ? '' : ' Check whether it was done before you try again.';
  let answer, text;
  try {
    const send = () => fetch(at(machine, path), { method, headers, body: body && JSON.stringify(body), signal });
    // Chromium drops what it has not sent yet when an interface of its computer changes. On a node, each pod's start does that.
    answer = await (method === 'GET' || options.isRepeatable ? send().catch(send) : send());
    text = await answer.text();
  } catch {
    throw new Failure(NO_RELAY, `${isDirect ? location.host : 'skein ui'} does not answer.${doubt}`);
  }
  if (answer.headers.has('skein-unreachable')) throw new Failure(UNREACHABLE, sentence(messageOf(text)) + doubt);
  if (!answer.ok) throw failure(answer.status, messageOf(text), key);
  const warning = answer.headers.get('warning');
  if (warning) onwarning?.(warning.replace(/^299 \S+ "|"$/g, '').replace(/", 299 \S+ "/g, '; '));
  return (options.parse ?? JSON.parse)(text);
}

const sentence = text => (text.endsWith('.') ? text : `${text}.`);

function messageOf(text) {
  try {
    return JSON.parse(text).message ?? text;
  } catch {
    // A reverse proxy's error page.
    return /^\s*<(!doctype|html)/i.test(text) ? 'The proxy in front of the cluster returned an error page.' : text;
  }
}

/** How Kubernetes' API takes a token from a WebSocket, which can set no header. */
function bearerProtocol() {
  const encodedKey = btoa(session.key).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
  return `base64url.bearer.authorization.k8s.io.${encodedKey}`;
}

/**
 * Opens a WebSocket until `signal` aborts. `closed` resolves to the reason of a normal end, or rejects with a
 * `Failure`.
 */
export function connect(path, protocol, signal) {
  const url = location.origin.replace(/^http/, 'ws') + at(session.machine, path);
  const socket = new WebSocket(url, [protocol, isDirect ? bearerProtocol() : `skein.key.${session.key}`]);
  // A page cannot read why a handshake has failed.
  let lost = isDirect
    ? "The connection could not be opened. A reverse proxy must pass WebSockets, and an iPhone must trust the cluster's CA."
    : CONNECTION_LOST;
  socket.addEventListener('open', () => (lost = CONNECTION_LOST));
  socket.binaryType = 'arraybuffer';
  const close = () => {
    socket.onmessage = null;
    // The browser reports a socket that is closed during its handshake as an error.
    if (socket.readyState === WebSocket.CONNECTING) socket.onopen = () => socket.close();
    else socket.close();
  };
  signal?.addEventListener('abort', close);
  const closed = new Promise((resolve, reject) => {
    socket.onclose = ({ code, reason }) => {
      signal?.removeEventListener('abort', close);
      if (code === CLOSE_NORMAL || signal?.aborted) resolve(reason);
      else if (code > CLOSE_CODE_BASE) reject(failure(code - CLOSE_CODE_BASE, reason));
      else reject(new Failure(NO_RELAY, lost));
    };
  });
  return { socket, closed };
}

/** A socket takes none of the browser's six HTTP/1.1 connections to the relay. */
function bytesBySocket(path, onbytes, signal) {
  const { socket, closed } = connect(path, 'skein.stream', signal);
  socket.onmessage = ({ data }) => onbytes(data);
  return closed;
}

/** A machine speaks HTTP/2, which has room for all streams. */
async function bytesByFetch(path, onbytes, signal) {
  try {
    const answer = await fetch(path, { headers: { authorization: `Bearer ${session.key}` }, signal });
    if (!answer.ok) throw failure(answer.status, messageOf(await answer.text()));
    const reader = answer.body.getReader();
    for (let part = await reader.read(); !part.done; part = await reader.read()) onbytes(part.value);
  } catch (error) {
    if (error instanceof Failure) throw error;
    if (!signal?.aborted) throw new Failure(NO_RELAY, CONNECTION_LOST);
  }
}

/** Calls `online` for each line of a long answer. */
export const stream = (path, online, signal) =>
  byLine(onbytes => (isDirect ? bytesByFetch : bytesBySocket)(path, onbytes, signal), online, signal);

/** The same for the answer to a POST, which may take hours. */
export async function postForLines(path, body, online, key = session.key) {
  const headers = { authorization: `Bearer ${key}`, 'content-type': 'application/json' };
  const doubt = ' It may still be running. Check whether it was done before you try again.';
  const lost = () => {
    throw new Failure(NO_RELAY, `The connection was lost.${doubt}`);
  };
  const answer = await fetch(path, { method: 'POST', headers, body: JSON.stringify(body) }).catch(lost);
  if (answer.headers.has('skein-unreachable')) throw new Failure(UNREACHABLE, sentence(messageOf(await answer.text())) + doubt);
  if (!answer.ok) throw failure(answer.status, messageOf(await answer.text()), key);
  const reader = answer.body.getReader();
  const readAll = async onbytes => {
    for (let part = await reader.read().catch(lost); !part.done; part = await reader.read().catch(lost)) onbytes(part.value);
  };
  await byLine(readAll, online);
}

async function byLine(readAll, online, signal) {
  const decoder = new TextDecoder();
  let rest = '';
  const onbytes = data => {
    const lines = decoder.decode(data, { stream: true }).split('\n');
    lines[0] = rest + lines[0];
    rest = lines.pop().slice(0, LINE_LIMIT);
    for (const line of lines) online(line);
  };
  await readAll(onbytes);
  if (rest && !signal?.aborted) online(rest);
}

/** Reads JSON over a socket: for what is slow, or may be gone by now, which `fetch` would log as an error. */
export async function read(path) {
  const lines = [];
  await stream(path, line => lines.push(line), AbortSignal.timeout(REQUEST_TIMEOUT_MS));
  if (!lines.length) throw new Failure(UNREACHABLE, 'There was no answer in time.');
  return JSON.parse(lines.join('\n'));
}

/** The same, but resolves to undefined for what does not exist. */
export function readIfThere(path) {
  return read(path).catch(error => {
    if (error.status !== NOT_FOUND) throw error;
  });
}
