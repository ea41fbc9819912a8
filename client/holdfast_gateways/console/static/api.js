// Calls the console's API. The CSRF token is kept in this origin's storage, which other ports of
// the same host cannot read, unlike the cookie.

const TOKEN = "csrf-token";
const DEADLINE_MS = 60_000;

export const hasToken = () => localStorage.getItem(TOKEN) !== null;

export function get(route, parameters = {}) {
  return request(`api/${route}?${new URLSearchParams(parameters)}`, {});
}

export function post(route, values = {}) {
  return request(`api/${route}`, { method: "POST", body: JSON.stringify(values) });
}

export async function logIn(values) {
  const session = await post("login", values);
  localStorage.setItem(TOKEN, session.csrf_token);
  return session;
}

export async function logOut() {
  await post("logout");
  localStorage.removeItem(TOKEN);
}

async function request(url, options) {
  const token = localStorage.getItem(TOKEN);
  const headers = { "Content-Type": "application/json", "X-Holdfast-CSRF": token ?? "" };
  let response, body;
  try {
    response = await fetch(url, { ...options, headers, signal: AbortSignal.timeout(DEADLINE_MS) });
    body = await response.json();
  } catch {
    throw new Error("The console's server does not respond.");
  }
  if (response.ok) return body;
  const message = body.message[0].toUpperCase() + body.message.slice(1).replace(/\.?$/, ".");
  if (response.status === 401 && url !== "api/login" && token === localStorage.getItem(TOKEN)) {
    localStorage.removeItem(TOKEN);
    dispatchEvent(new CustomEvent("session-ended", { detail: message }));
  }
  throw Object.assign(new Error(message), { isPermanent: response.status < 500, code: body.code });
}
