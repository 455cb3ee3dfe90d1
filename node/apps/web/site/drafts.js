// Keeps the editors' unsaved text across navigation and reloads, for as long as the tab is open and has the same user.
//
// Browsers write session storage to disk to restore closed tabs, so variables and Secrets are kept in memory only.

import { hold } from './drawing.js';
import { session } from './session.js';

/**
 * @typedef {Record<string, any>} State
 * @typedef {{ fields?: State, secrets?: State }} Draft `secrets` do not survive a reload.
 */

const STORAGE_PREFIX = 'skein.draft ';
/** Errs on the safe side: it also matches a manifest that only refers to a Secret. */
const MENTIONS_SECRET = /Secret\b/;

/** @type {Map<string, { draft: Draft, isFullyStored: boolean }>} By page. */
const drafts = new Map();
/** @type {Map<string, () => void>} The functions that save the open editors, by page. */
const savers = new Map();

/**
 * The state of the current page's editor, with its draft restored. `draftPage` identifies the draft.
 * @param {State} initial
 * @param {(state: State) => Draft | undefined} toDraft Returns undefined if nothing has been edited.
 * @returns {State}
 */
export function draftState(initial, toDraft) {
  const page = location.hash;
  return hold(`draft ${page}`, (/** @type {AbortSignal} */ signal) => {
    const state = { ...initial, ...load(page), draftPage: page };
    savers.set(page, () => save(page, toDraft(state)));
    signal.addEventListener('abort', () => {
      savers.get(page)?.();
      savers.delete(page);
    });
    return state;
  });
}

/**
 * Deletes a page's draft. An editor that is open there is not saved again.
 * @param {string} page
 */
export function discardDraft(page) {
  savers.delete(page);
  save(page, undefined);
}

export function discardAllDrafts() {
  savers.clear();
  drafts.clear();
  for (const key of Object.keys(sessionStorage)) if (key.startsWith(STORAGE_PREFIX)) sessionStorage.removeItem(key);
}

/** @param {string} page */
function load(page) {
  const draft = drafts.get(page)?.draft;
  if (draft) return { ...draft.fields, ...draft.secrets, isRestored: true };
  try {
    const fields = JSON.parse(sessionStorage.getItem(STORAGE_PREFIX + page) ?? 'null');
    return fields && { ...fields, isRestored: true };
  } catch {
    return undefined;
  }
}

/**
 * @param {string} page
 * @param {Draft | undefined} draft
 */
function save(page, draft) {
  drafts.delete(page);
  sessionStorage.removeItem(STORAGE_PREFIX + page);
  if (!draft) return;
  const hasLostSecrets = Boolean(draft.secrets);
  const json = JSON.stringify({ ...draft.fields, hasLostSecrets });
  const isStored = Boolean(draft.fields) && !MENTIONS_SECRET.test(json) && tryToStore(STORAGE_PREFIX + page, json);
  drafts.set(page, { draft, isFullyStored: isStored && !hasLostSecrets });
}

/**
 * @param {string} key
 * @param {string} value
 */
function tryToStore(key, value) {
  try {
    sessionStorage.setItem(key, value);
    return true;
  } catch {
    // A large file can exceed the quota.
    return false;
  }
}

const saveAll = () => savers.forEach(saver => saver());

// Phones discard background tabs without an unload event.
document.addEventListener('visibilitychange', saveAll);
addEventListener('beforeunload', event => {
  saveAll();
  // A login reloads the page, and must not ask whoever logs in about the last user's drafts.
  if (session.key && [...drafts.values()].some(({ isFullyStored }) => !isFullyStored)) event.preventDefault();
});
