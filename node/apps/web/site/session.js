// Signs in with the code of `skein ui`, and remembers the key and the machine that the user looks from.

const SIGN_IN_ITEM = 'skein.sign-in';
const MACHINE_ITEM = 'skein.machine';

/** Whether a machine serves the page itself, as to a phone. Only the relay has terminals and other machines' views. */
export const isDirect = location.protocol === 'https:';

export const session = {
  /** Empty while signed out. */
  key: '',
  /** The kubeconfig's namespace, or empty. */
  namespace: '',
  /** The machine whose socket the relay reaches; empty unless `skein ui` runs there, as the daemon's user. */
  ownNode: '',
  /** The machine that requests go to; empty for the kubeconfig's. */
  machine: sessionStorage.getItem(MACHINE_ITEM) ?? '',
  /** Why the user is signed out, if there is more to say than that. */
  reason: '',
};

/** The sign-in code in the address, or null. */
export const codeInAddress = () => inAddress('code');
const inAddress = name => new URLSearchParams(location.hash.slice(1)).get(name);

/** Takes the key of an earlier sign-in, or a new one if the address has a code that is still good. */
export async function signIn() {
  const [code, namespace] = [codeInAddress(), inAddress('namespace')];
  if (code !== null) {
    history.replaceState(null, '', location.pathname);
    await redeem(code, namespace ?? '');
  }
  try {
    const { key = '', namespace = '', ownNode = '' } = JSON.parse(localStorage.getItem(SIGN_IN_ITEM)) ?? {};
    Object.assign(session, { key, namespace, ownNode });
  } catch {
    // Another program may have used this port, and so this storage, before.
  }
}

async function redeem(code, namespace) {
  const request = { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify({ code }) };
  try {
    const answer = await fetch('sign-in', request);
    if (!answer.ok) {
      session.reason = 'This link was used before, or is no longer valid. Each link works once.';
      return;
    }
    localStorage.setItem(SIGN_IN_ITEM, JSON.stringify({ namespace, ...(await answer.json()) }));
    setMachine('');
  } catch {
    session.reason = 'The program that printed this link does not answer.';
  }
}

/** Forgets a key that was refused. */
export function signOut() {
  // Another tab may have stored a newer key meanwhile.
  if (localStorage.getItem(SIGN_IN_ITEM)?.includes(session.key)) localStorage.removeItem(SIGN_IN_ITEM);
  session.key = '';
  const why = isDirect ? 'it has expired, or was revoked' : 'skein ui was restarted, or the kubeconfig has expired';
  session.reason ||= `The sign-in has ended: ${why}.`;
}

/** Forgets the key because the user says so. */
export function leave() {
  session.reason = 'This browser has forgotten its credential.';
  signOut();
}

/** Sends this tab's further requests to a machine. */
export function setMachine(name) {
  session.machine = name;
  sessionStorage.setItem(MACHINE_ITEM, name);
}
