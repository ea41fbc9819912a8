// The frame of the console: navigation, loading, refreshing and the end of a session.
//
// A page is {title, parent, isLive, load(parameters), render(data, parameters, session)}.

import { finishSignOn, get, hasToken, isBackFromIssuer, logOut } from "./api.js";
import { toast } from "./dialogs.js";
import { h, patch } from "./dom.js";
import { clock } from "./format.js";
import { audit } from "./pages/audit.js";
import { cache } from "./pages/cache.js";
import { changes } from "./pages/changes.js";
import { connect } from "./pages/connect.js";
import { functions } from "./pages/functions.js";
import { keys, roles } from "./pages/keys.js";
import { loginPage } from "./pages/login.js";
import { nodes } from "./pages/nodes.js";
import { overview } from "./pages/overview.js";
import { query } from "./pages/query.js";
import { sites } from "./pages/sites.js";
import { icebergTable as table, tables } from "./pages/tables.js";
import { tenant, tenants } from "./pages/tenants.js";
import { topic, topics } from "./pages/topics.js";
import { volume, volumes } from "./pages/volumes.js";
import { forgetTables } from "./table.js";
import { button, heading, notice, url } from "./widgets.js";

const REFRESH_MS = 3000;
const SLOW_MS = 5000;
const OF_ANY_KEY = { volumes, volume, changes, tables, table, topics, topic, functions, query };
const PAGES = {
  operator: { overview, nodes, cache, sites, tenants, tenant, audit },
  tenant: {
    overview: { ...tenant, title: "Overview", parent: null },
    cache,
    ...OF_ANY_KEY,
    connect,
    keys,
    roles,
    audit,
  },
  access_key: { ...OF_ANY_KEY, connect, keys },
};
const FAILURES = {
  unavailable: "The cluster does not respond",
  deadline_exceeded: "The cluster does not respond",
  not_found: "Not found",
  permission_denied: "No permission",
};
const root = document.getElementById("app");
let session = null;
let view = null;

function showLogin(message) {
  clearTimeout(view?.timer);
  session = view = null;
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  document.title = "Log in · Holdfast";
  root.replaceChildren(loginPage(message, enter));
  root.querySelector("input").focus();
}

function enter(identity) {
  session = identity;
  const leave = () =>
    logOut().then(
      () => {
        history.replaceState(null, "", location.pathname);
        showLogin();
      },
      (error) => session && toast(error.message),
    );
  const skip = button("Skip to content", () => root.querySelector("h1").focus(), "skip");
  const role =
    session.access_key?.subject ||
    { operator: "Admin token", tenant: "Tenant", access_key: "Access key" }[session.role];
  root.replaceChildren(
    h(
      "div.frame",
      skip,
      h(
        "aside",
        h("div.brand", h("img", { src: "icon.svg", alt: "" }), "Holdfast"),
        h("nav", { "aria-label": "Pages" }),
        h(
          "div.account",
          h("div", h("strong", session.tenant || "Operator"), h("small", role)),
          button("Log out", leave),
        ),
      ),
      h("main"),
    ),
  );
  navigate();
}

function navigate() {
  if (!session) return;
  clearTimeout(view?.timer);
  const rules = session.access_key?.rules ?? [];
  const readsAudit = rules.some((rule) => rule.actions.includes("audit"));
  const pages = { ...PAGES[session.role], ...(readsAudit && { audit }) };
  const [, wanted, search] = location.hash.match(/^#\/([^?]*)\??(.*)$/s) ?? [];
  const name = Object.hasOwn(pages, wanted) ? wanted : Object.keys(pages)[0];
  const page = pages[name];
  const parameters = Object.fromEntries(new URLSearchParams(search));
  const isSamePage = view?.page === page;
  view = { page, parameters, turn: 0, focusId: isSamePage && document.activeElement.id };
  forgetTables();
  document.title = `${page.title} · Holdfast`;
  patch(
    root.querySelector("nav"),
    Object.entries(pages)
      .filter(([, it]) => !it.parent)
      .map(([key, it]) =>
        h(
          "a",
          { href: url(key), "aria-current": key === (page.parent ?? name) && "page" },
          it.title,
        ),
      ),
  );
  const main = root.querySelector("main");
  main.ariaBusy = "true";
  if (!isSamePage) {
    const loading = h("div.loading", { role: "status" }, "Loading…");
    main.replaceChildren(heading(page.title), loading);
    scrollTo(0, 0);
  }
  load();
}

async function load() {
  const mine = view;
  if (!mine) return;
  const turn = ++mine.turn;
  clearTimeout(mine.timer);
  mine.timer = setTimeout(() => {
    mine.error ??= new Error("The cluster is slow to respond.");
    if (mine.data) draw();
  }, SLOW_MS);
  const outcome = await mine.page.load(mine.parameters).then(
    (data) => ({ data, error: null, loadedMs: Date.now() }),
    (error) => (error.isPermanent ? { error, data: null } : { error }),
  );
  if (mine !== view || turn !== mine.turn) return;
  clearTimeout(mine.timer);
  Object.assign(mine, outcome);
  draw();
  if (mine.error ? !mine.error.isPermanent : mine.page.isLive) {
    mine.timer = setTimeout(() => document.hidden || load(), REFRESH_MS);
  }
}

function draw() {
  const { page, parameters, data, error, loadedMs } = view;
  const main = root.querySelector("main");
  const isFirst = main.ariaBusy !== null;
  if (isFirst) main.replaceChildren();
  main.ariaBusy = null;
  if (data) {
    const stale =
      error &&
      h(
        "div",
        { "data-key": "stale" },
        notice(
          "bad",
          h("strong", `Not updated since ${clock(loadedMs)}. `),
          error.message,
          " Retrying…",
        ),
      );
    patch(main, stale, page.render(data, parameters, session));
  } else {
    const back = history.length > 1 && button("Go back", () => history.back());
    patch(
      main,
      heading(page.title),
      h(
        "div.card.empty",
        { role: "alert", "data-key": "error" },
        h("strong", FAILURES[error.code] ?? "This page could not be loaded"),
        h("p.muted", error.message),
        h("div.actions", button("Try again", load, "primary"), back),
      ),
    );
  }
  if (isFirst && !document.querySelector("dialog")) {
    const target =
      (view.focusId && document.getElementById(view.focusId)) || main.querySelector("h1");
    target.focus({ preventScroll: true });
  }
}

function onKey(event) {
  if (event.key !== "/" || event.target.closest("input, textarea, select, dialog")) return;
  const search = root.querySelector("main input[type=search]");
  if (search) event.preventDefault();
  search?.focus();
}

addEventListener("hashchange", navigate);
addEventListener("reload", load);
addEventListener("redraw", () => view?.data && draw());
addEventListener("session-ended", (event) => showLogin(event.detail));
addEventListener("storage", () => location.reload()); // Another tab has logged in or out.
addEventListener("keydown", onKey);
document.addEventListener("visibilitychange", () => document.hidden || load());

if (isBackFromIssuer() || hasToken()) {
  root.replaceChildren(h("div.loading", { role: "status" }, "Loading…"));
  const entering = isBackFromIssuer() ? finishSignOn() : get("session");
  entering.then(enter, (error) => showLogin(error.message));
} else {
  showLogin();
}
