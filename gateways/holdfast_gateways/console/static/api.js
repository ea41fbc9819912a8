// Calls the console's API. The CSRF token is kept in this origin's storage, which other ports of
// the same host cannot read, unlike the cookie.

const TOKEN = "csrf-token";
const CSRF = "X-Holdfast-CSRF";
const SIGN_ON = "sign-on";
const LOGINS = ["api/login", "api/sign-on/finish"];
const DEADLINE_MS = 60_000;

export const hasToken = () => localStorage.getItem(TOKEN) !== null;

export function get(route, parameters = {}) {
  return request(`api/${route}?${new URLSearchParams(parameters)}`, {});
}

export function post(route, values = {}) {
  return request(`api/${route}`, { method: "POST", body: JSON.stringify(values) });
}

/** Sends a file as the body. Unlike `fetch`, XMLHttpRequest reports its progress. */
export function postFile(route, parameters, file, signal, onprogress) {
  const send = (url, { headers }) =>
    new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const sent = new XMLHttpRequest();
      sent.open("POST", url);
      sent.setRequestHeader(CSRF, headers[CSRF]);
      sent.upload.onprogress = onprogress;
      sent.onload = () => resolve({ status: sent.status, json: () => JSON.parse(sent.response) });
      sent.onerror = sent.onabort = reject;
      signal.onabort = () => sent.abort();
      sent.send(file);
    });
  return request(`api/${route}?${new URLSearchParams(parameters)}`, {}, send);
}

export async function logIn(values, route = "login") {
  const session = await post(route, values);
  localStorage.setItem(TOKEN, session.csrf_token);
  return session;
}

/** Leaves for the issuer. Only this tab has the verifier, so only it can finish the sign-on. */
export async function beginSignOn({ role }) {
  const values = { role, redirect_uri: location.origin + location.pathname };
  const { url, verifier } = await post("sign-on", values);
  sessionStorage.setItem(SIGN_ON, JSON.stringify({ ...values, verifier, hash: location.hash }));
  location.assign(url);
}

export const isBackFromIssuer = () => new URLSearchParams(location.search).has("state");

export async function finishSignOn() {
  const { code, state, error } = Object.fromEntries(new URLSearchParams(location.search));
  const begun = JSON.parse(sessionStorage.getItem(SIGN_ON));
  sessionStorage.removeItem(SIGN_ON);
  history.replaceState(null, "", location.pathname + (begun?.hash ?? ""));
  if (!begun) throw new Error("This sign-on was not started in this tab: start it again.");
  if (error) throw new Error(`The issuer refused the sign-on: ${error.slice(0, 64)}.`);
  return logIn({ ...begun, code, state }, "sign-on/finish");
}

export async function logOut() {
  await post("logout");
  localStorage.removeItem(TOKEN);
}

async function request(url, options, send = fetch) {
  const token = localStorage.getItem(TOKEN);
  const headers = { "Content-Type": "application/json", [CSRF]: token ?? "" };
  let response, body;
  try {
    response = await send(url, { ...options, headers, signal: AbortSignal.timeout(DEADLINE_MS) });
    body = await response.json();
  } catch {
    throw new Error("The console's server does not respond.");
  }
  if (response.status === 200) return body;
  const line = body.message.trim().replace(/[\t\n\r]+/g, " ");
  const message = line[0].toUpperCase() + line.slice(1).replace(/\.?$/, ".");
  if (response.status === 401 && !LOGINS.includes(url) && token === localStorage.getItem(TOKEN)) {
    localStorage.removeItem(TOKEN);
    dispatchEvent(new CustomEvent("session-ended", { detail: message }));
  }
  throw Object.assign(new Error(message), { isPermanent: response.status < 500, code: body.code });
}
