// The user's credentials. Pages get the headers for every API call from `authorize`.
//
// There is no cookie, so the browser never adds credentials to another site's request. The bearer token is in
// localStorage, where all tabs share it. A provider may accept each refresh token only once, so tabs renew under a lock.
// A page shows the data and the permissions of one login, so it reloads when that login is replaced or deleted.

import { finishSignIn, renew, revoke, showSignIn, SignInError, whoami } from "./sign-in.js";

/** @typedef {import("./sign-in.js").Login} Login */

const STORAGE_KEY = `ffd.login ${new URL(".", location.href).pathname}`;
const RENEW_RETRY_MS = 10_000;
const SPENT_LOCK_MS = 60_000;
const LOCK_POLL_MS = 50;

/** @type {Promise<void> | undefined} */
let recovery;
/** The token that `authorize` returned last. */
let sent = "";
/** The ID of the page's login. @type {string | undefined} */
let owner;
/** Why the sign-in that led to this page failed. */
let signInFailure = "";

/** @returns {Login | null} */
function load() {
  try {
    return JSON.parse(localStorage.getItem(STORAGE_KEY) ?? "null");
  } catch {
    return null;
  }
}

/** @param {Login | null} login */
function save(login) {
  if (login) localStorage.setItem(STORAGE_KEY, JSON.stringify(login));
  else localStorage.removeItem(STORAGE_KEY);
}

/** Return what identifies a login across renewals. @param {Login | null} login */
function idOf(login) {
  return login?.id ?? login?.token ?? "";
}

/** Reload the page. The promise never resolves, so that no request is repeated as another user. @returns {Promise<never>} */
function restart() {
  location.reload();
  return new Promise(() => {});
}

/** Take the credentials that `ffd web` or an identity provider has put in the URL, and remove them from it. */
async function acceptRedirect() {
  const params = new URLSearchParams(location.search);
  if (!params.has("key") && !params.has("state")) return;
  history.replaceState(null, "", location.pathname + location.hash);
  try {
    if (params.has("state")) return save(await finishSignIn(params));
    // The prefix keeps a link from signing the user in with someone else's token.
    const token = `ffd-web.${params.get("key")}`;
    const verdict = await whoami(token);
    // While the daemon is unreachable, another site's link must not replace the user's own login.
    const isReplaceable = (load()?.token ?? token).startsWith("ffd-web.");
    if (verdict === "accepted" || (verdict === "unknown" && isReplaceable)) save({ token });
  } catch (error) {
    if (!(error instanceof SignInError)) throw error;
    signInFailure = error.message;
  }
}

const ready = acceptRedirect().then(() => {
  owner = idOf(load());
});

/** @param {number} ms */
function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** Renew the saved login if it has the token `stale`. Keep it if the provider is only unreachable. @param {string} stale */
async function renewSaved(stale) {
  const login = load();
  if (!login?.refreshToken || login.token !== stale) return;
  const renewed = await renew(login).catch((error) => {
    if (!(error instanceof SignInError)) throw error;
    const refreshToken = error.isFinal ? "" : login.refreshToken;
    return { ...login, refreshToken, renewAtMs: Date.now() + RENEW_RETRY_MS, failure: error.message };
  });
  if (idOf(load()) === idOf(login)) save(renewed);
  else await revoke(renewed); // The user has signed out meanwhile.
}

/**
 * Renew the token `stale`, or wait until another tab has.
 *
 * A released lock can reach another tab before a change to localStorage does, and that tab would use the spent refresh
 * token. So each token has its own lock, which stays held after the renewal.
 * @param {string} stale
 */
async function renewOnce(stale) {
  while (load()?.token === stale) {
    const hasTried = await new Promise((resolve, reject) => {
      navigator.locks.request(`${STORAGE_KEY} ${stale}`, { ifAvailable: true }, async (lock) => {
        if (lock) await renewSaved(stale);
        resolve(Boolean(lock));
        if (lock && load()?.token !== stale) await sleep(SPENT_LOCK_MS);
      }).catch(reject);
    });
    if (hasTried) return;
    await sleep(LOCK_POLL_MS);
  }
}

/**
 * Return the headers for an API call. They are empty before sign-in, which the daemon's own user does not need.
 * @returns {Promise<Record<string, string>>}
 */
export async function authorize() {
  await ready;
  await recovery;
  const login = load();
  if (login?.refreshToken && Date.now() >= (login.renewAtMs ?? 0)) await renewOnce(login.token);
  if (idOf(load()) !== owner) return restart();
  sent = load()?.token ?? "";
  if (sent) return { Authorization: `Bearer ${sent}` };
  // Only an IP address or localhost can identify the daemon's user. For other names, the daemon may answer 403.
  if (/^(localhost|[\d.]+|\[.*\])$/.test(location.hostname) || (await whoami("")) !== "refused") return {};
  await onUnauthorized();
  return authorize();
}

async function recover() {
  if (sent && load()?.refreshToken) await renewOnce(sent);
  const login = load();
  if ((await whoami(login?.token ?? "")) !== "refused" || idOf(load()) !== owner) return;
  if (login?.refreshToken && login.failure) {
    setInterval(() => renewOnce(login.token).then(() => load()?.token !== login.token && restart()), RENEW_RETRY_MS);
    save(await showSignIn(signInFailure || `Your session cannot be renewed now. ${login.failure} This page keeps trying.`));
  } else if (login && (await whoami("")) === "accepted") {
    save(null);
  } else {
    save(await showSignIn(signInFailure || (login ? "Your session has ended. Sign in again." : "")));
  }
  await restart();
}

/**
 * Get new credentials after a response with status 401. Repeat the call when the promise resolves.
 * @returns {Promise<void>}
 */
export function onUnauthorized() {
  recovery ??= recover().finally(() => {
    recovery = undefined;
  });
  return recovery;
}

/** Return whether there is a login for `signOut` to end. */
export function canSignOut() {
  return load() !== null;
}

/** Forget the login in all tabs, and revoke it at the identity provider. */
export async function signOut() {
  const login = load();
  save(null);
  owner = "";
  recovery = new Promise(() => {}); // No request may start, and nothing may reload the page before the provider answers.
  document.getElementById("page")?.replaceChildren("Signing out…");
  if (login) await revoke(login);
  await restart();
}

addEventListener("storage", () => ready.then(() => idOf(load()) !== owner && restart()));
