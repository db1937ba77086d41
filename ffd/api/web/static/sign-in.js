// The sign-in dialog, and single sign-on: the authorization code flow with PKCE (RFC 7636), as in `ffd login`.

import { fetchFromLeader } from "./leader.js";

/**
 * @typedef {object} Provider An entry of GET /api/v1/login/providers.
 * @property {string} name
 * @property {string} issuer
 * @property {string} client_id
 * @property {string} client_secret
 * @property {string[]} scopes
 * @property {Record<string, string>} login_params
 * @property {"access" | "id"} token
 * @property {boolean} userinfo
 * @property {boolean} strict
 *
 * @typedef {Provider & {tokenEndpoint: string, revocationEndpoint: string}} Client
 * @typedef {{token: string, id?: string, client?: Client, refreshToken?: string, renewAtMs?: number, failure?: string}} Login
 *   Only `token` is set unless it is from single sign-on. `failure` says why the last renewal failed.
 * @typedef {{client: Client, state: string, verifier: string, needsIss: boolean, hash: string}} Pending
 */

const PAGE_URL = new URL(".", location.href).href;
const PENDING_KEY = `ffd.pending ${PAGE_URL}`;
const TIMEOUT_MS = 60_000;
const RENEW_MARGIN_S = 60;
const DEFAULT_LIFETIME_S = 300;

export class SignInError extends Error {
  /** @param {string} message @param {boolean} isFinal Whether trying again cannot help. */
  constructor(message, isFinal = true) {
    super(message);
    this.isFinal = isFinal;
  }
}

/**
 * Ask the daemon whether it accepts a token, or with "", a caller without one.
 * @param {string} token
 * @returns {Promise<"accepted" | "refused" | "unknown">}
 */
export async function whoami(token) {
  if (!/^[!-~]*$/.test(token)) return "refused";
  try {
    const headers = new Headers(token ? { Authorization: `Bearer ${token}` } : {});
    const response = await fetchFromLeader("../api/v1/whoami", { headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    return response.ok ? "accepted" : [401, 403].includes(response.status) ? "refused" : "unknown";
  } catch {
    return "unknown";
  }
}

/**
 * Get a JSON object from the provider, or post a form to it.
 * @param {string} url
 * @param {Record<string, string>} [form]
 * @returns {Promise<Record<string, any>>}
 */
async function request(url, form) {
  const body = form && new URLSearchParams(Object.entries(form).filter(([, value]) => value));
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const options = body ? { method: "POST", body, redirect: /** @type {const} */ ("error") } : {};
  const response = await fetch(url, { ...options, signal, credentials: "omit" }).catch(() => {
    throw new SignInError(`Cannot reach ${url}. It must allow requests from ${location.origin} (CORS).`, false);
  });
  const result = (await response.json().catch(() => null)) ?? {};
  if (response.ok && !result.error) return result;
  const reason = result.error_description ?? result.error ?? `status ${response.status}`;
  throw new SignInError(`The identity provider refused the request: ${reason}`, result.error === "invalid_grant");
}

/** @param {Uint8Array} bytes */
function base64url(bytes) {
  const text = btoa(String.fromCharCode(...bytes));
  return text.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

/** @param {unknown} url */
function isSecure(url) {
  return typeof url === "string" && /^(https:\/\/|http:\/\/(localhost|127(\.\d+){3}|\[::1\])(:\d+)?\/)/.test(url);
}

/**
 * Send the browser to the provider, which returns it to this page.
 * @param {Provider} provider
 */
async function startSignIn(provider) {
  if (!isSecureContext) throw new SignInError("Single sign-on needs an https address.");
  const found = await request(`${provider.issuer.replace(/\/+$/, "")}/.well-known/openid-configuration`);
  if (found.issuer !== provider.issuer || !isSecure(found.authorization_endpoint) || !isSecure(found.token_endpoint)) {
    throw new SignInError(`The identity provider does not call itself ${provider.issuer}, or does not use https.`);
  }
  const random = () => base64url(crypto.getRandomValues(new Uint8Array(32)));
  const revocationEndpoint = isSecure(found.revocation_endpoint) ? found.revocation_endpoint : "";
  /** @type {Pending} */
  const pending = {
    client: { ...provider, tokenEndpoint: found.token_endpoint, revocationEndpoint },
    state: random(),
    verifier: random(),
    needsIss: provider.strict && found.authorization_response_iss_parameter_supported === true,
    hash: location.hash,
  };
  const challenge = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(pending.verifier));
  const params = {
    ...provider.login_params,
    response_type: "code",
    client_id: provider.client_id,
    redirect_uri: PAGE_URL,
    scope: provider.scopes.join(" "),
    state: pending.state,
    code_challenge: base64url(new Uint8Array(challenge)),
    code_challenge_method: "S256",
  };
  const url = new URL(found.authorization_endpoint);
  for (const [name, value] of Object.entries(params)) url.searchParams.set(name, value);
  sessionStorage.setItem(PENDING_KEY, JSON.stringify(pending));
  location.assign(url);
}

/**
 * Exchange the code in the provider's redirect for a login. This restores the URL's fragment before it first waits.
 * @param {URLSearchParams} params
 */
export async function finishSignIn(params) {
  /** @type {Pending | null} */
  const pending = JSON.parse(sessionStorage.getItem(PENDING_KEY) ?? "null");
  if (!pending || pending.state !== params.get("state")) throw new SignInError("This tab did not start that sign-in.");
  sessionStorage.removeItem(PENDING_KEY);
  history.replaceState(null, "", location.pathname + pending.hash);
  if (pending.needsIss && !params.has("iss")) {
    throw new SignInError(
      "The answer does not name its identity provider. Make the provider send `iss`, as it announces, " +
        "or set strict = false in [[oidc.issuers]].",
    );
  }
  if (params.has("iss") && params.get("iss") !== pending.client.issuer) {
    throw new SignInError("The answer did not come from the identity provider that you chose.");
  }
  const code = params.get("code");
  if (!code) throw new SignInError(`Sign-in failed: ${params.get("error_description") ?? params.get("error")}`);
  const grant = { grant_type: "authorization_code", code, redirect_uri: PAGE_URL, code_verifier: pending.verifier };
  const login = await exchange(pending.client, grant);
  if ((await whoami(login.token)) === "refused") {
    throw new SignInError("The daemon does not accept your account's token. `ffd login` prints the reason.");
  }
  return { ...login, id: pending.state };
}

/**
 * @param {Client} client
 * @param {Record<string, string>} grant
 * @returns {Promise<Login>}
 */
async function exchange(client, grant) {
  const { client_id, client_secret, login_params } = client;
  const sentAtMs = Date.now();
  const form = { ...grant, client_id, client_secret, resource: login_params.resource ?? "" };
  const result = await request(client.tokenEndpoint, form);
  const fields = client.token === "id" && client.userinfo ? ["id", "access"] : [client.token];
  const tokens = fields.map((field) => result[`${field}_token`]);
  if (!tokens.every(Boolean)) throw new SignInError(`The identity provider sent no ${client.token} token.`);
  const lifetimes = [Number(result.expires_in), jwtLifetime(tokens[0])].filter((seconds) => seconds > 0);
  const lifetime = lifetimes.length ? Math.min(...lifetimes) : DEFAULT_LIFETIME_S;
  return {
    token: tokens.join("~"),
    client,
    refreshToken: result.refresh_token ?? grant.refresh_token,
    renewAtMs: sentAtMs + 1000 * (lifetime - Math.min(RENEW_MARGIN_S, lifetime / 4)),
  };
}

/** Return a token's lifetime in seconds, because `expires_in` does not describe an ID token. @param {string} token */
function jwtLifetime(token) {
  try {
    const claims = JSON.parse(atob(token.split(".")[1].replaceAll("-", "+").replaceAll("_", "/")));
    return claims.exp - claims.iat;
  } catch {
    return 0;
  }
}

/** Return a login with new tokens. @param {Login} login @returns {Promise<Login>} */
export async function renew({ id, client, refreshToken }) {
  if (!client || !refreshToken) throw new SignInError("This login cannot be renewed.");
  return { ...(await exchange(client, { grant_type: "refresh_token", refresh_token: refreshToken })), id };
}

/** Revoke a login's refresh token, if the provider can be reached and supports that. @param {Login} login */
export async function revoke({ client, refreshToken }) {
  if (!client?.revocationEndpoint || !refreshToken) return;
  const { client_id, client_secret } = client;
  const form = { client_id, client_secret, token: refreshToken, token_type_hint: "refresh_token" };
  await request(client.revocationEndpoint, form).catch(() => undefined);
}

/**
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {Partial<HTMLElementTagNameMap[K]>} properties
 * @param {(Node | string)[]} children
 */
function element(tag, properties, ...children) {
  const node = document.createElement(tag);
  Object.assign(/** @type {object} */ (node), /** @type {object} */ (properties));
  node.append(...children);
  return node;
}

/**
 * Show the sign-in dialog, and return the login once the user has entered a valid token.
 * @param {string} message
 * @returns {Promise<Login>}
 */
export async function showSignIn(message) {
  const response = await fetch("../api/v1/login/providers").catch(() => null);
  // Behind `ffd web`, the answer is an error whose hint says how to sign in.
  /** @type {{providers?: Provider[], hint?: string}} */
  const result = (await response?.json().catch(() => null)) ?? {};
  const hint = response?.status === 401 ? result.hint : undefined;
  const providers = result.providers ?? [];
  const status = element("p", { role: "alert" }, message);
  const buttons = providers.map((provider) => {
    const onclick = () => startSignIn(provider).catch((error) => status.replaceChildren(error.message));
    const text = providers.length > 1 ? `Sign in with ${provider.name}` : "Use single sign-on";
    return element("button", { type: "button", className: "primary", onclick }, text);
  });
  const input = element("input", { type: "password", name: "token", required: true, autocomplete: "current-password" });
  const form = element("form", {}, element("label", {}, "Token", input), element("button", {}, "Sign in"));
  const title = element("h1", { id: "sign-in-title" }, "Sign in to ffd");
  const advice = element("p", {}, hint ?? "Or run `ffd web --local`, which uses the command line's credentials.");
  const dialog = element("dialog", { id: "sign-in" }, title, status, ...(hint ? [] : [...buttons, form]), advice);
  dialog.setAttribute("aria-labelledby", title.id);
  dialog.onclose = () => dialog.isConnected && dialog.showModal();
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    form.onsubmit = async (event) => {
      event.preventDefault();
      const token = input.value.trim();
      const verdict = token ? await whoami(token) : "refused";
      if (verdict === "accepted") {
        dialog.remove();
        return resolve({ token });
      }
      status.textContent = verdict === "refused" ? "The daemon does not accept this token." : "Cannot reach the daemon.";
    };
  });
}
