// The parts that several pages use.

import { h } from "./dom.js";
import { count, dateTime, percent } from "./format.js";

const ROWS_MAX = 200;
const tableStates = new Map();

/** Draws the page again from the data that it has. */
export const redraw = () => dispatchEvent(new Event("redraw"));
/** Loads the page's data again. */
export const reload = () => dispatchEvent(new Event("reload"));
export const forgetTables = () => tableStates.clear();

export function url(page, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  return `#/${page}${query.size ? `?${query}` : ""}`;
}

export const link = (text, page, parameters) => h("a", { href: url(page, parameters) }, text);
export const badge = (text, tone = "") => h(`span.badge.${tone}`, text);
export const muted = (...text) => h("span.muted", text);
/** A further line of a table cell. */
export const note = (text) => text && h("small.muted", text);
const byName = (row) => row.name;

export function button(text, onclick, style = "", label = null) {
  return h(`button.${style}`, { type: "button", onclick, "aria-label": label }, text);
}

export function heading(title, subtitle, ...actions) {
  return h(
    "header.page-head",
    { "data-key": "heading" },
    h("div", h("h1", { tabindex: -1 }, title), subtitle && h("p.muted", subtitle)),
    h("div.actions", actions),
  );
}

export function section(title, ...content) {
  const [text, ...actions] = [title].flat();
  return h(
    "section",
    { "data-key": text },
    h("div.section-head", h("h2", text), h("div.actions", actions)),
    content,
  );
}

export function empty(title, ...advice) {
  return h("div.card.empty", h("strong", title), h("p.muted", advice));
}

export function notice(tone, ...content) {
  return h(`div.notice.${tone}`, { role: tone === "bad" ? "alert" : null }, content);
}

export function meter(used, capacity, label, warns = true) {
  const share = used / capacity;
  const tone = !warns || share < 0.8 ? "" : share < 0.95 ? "warn" : "bad";
  return h(`progress.${tone}`, { value: Math.min(share, 1), max: 1, "aria-label": label });
}

/** A table cell that shows how much of a capacity or quota is used. */
export function usage(used, capacity, format, warns = true) {
  if (!capacity) return format(used);
  return h(
    "div.usage",
    { title: percent(used / capacity) },
    h("span", format(used), muted(` / ${format(capacity)}`)),
    meter(used, capacity, "Used", warns),
  );
}

export function tile(label, value, ...notes) {
  return h(
    "div.card.tile",
    h("h3", label),
    h("div.figure", value),
    notes.map((note) => (typeof note === "string" ? h("p.muted", note) : note)),
  );
}

/** `pairs` are [name, value]. Those without a value are left out. */
export function facts(...pairs) {
  return h(
    "dl",
    pairs
      .filter(([, value]) => value)
      .map(([name, value]) => h("div", h("dt", name), h("dd", value))),
  );
}

/**
 * A column is {name, cell(row), sort(row), style}. The styles are "number", "name", "buttons", and
 * "extra" and "optional", which windows hide in this order as they get narrower.
 * With `search(row)`, a long table gets a filter. `none` is the title and advice without rows.
 */
export function table({ name, columns, rows, key = byName, search, none }) {
  if (none && !rows.length) return empty(...none);
  if (!tableStates.has(name)) tableStates.set(name, { column: null, sign: 1, filter: "" });
  const state = tableStates.get(name);
  const wanted = state.filter.trim().toLowerCase();
  const shown = rows.filter((row) => !wanted || search(row).toLowerCase().includes(wanted));
  const sort = columns.find((it) => it.name === state.column)?.sort;
  if (sort) shown.sort((a, b) => state.sign * ((sort(a) > sort(b)) - (sort(a) < sort(b))));
  const oninput = (event) => {
    state.filter = event.target.value;
    redraw();
  };
  const placeholder = `Filter ${name}`;
  return h(
    "div.card.table",
    { "data-key": `table ${name}` },
    search &&
      (rows.length > 8 || wanted) &&
      h(
        "div.table-tools",
        { "data-key": "tools" },
        h("input", { type: "search", placeholder, "aria-label": placeholder, oninput }),
      ),
    h(
      "div.scroll",
      { "data-key": "rows" },
      h(
        "table",
        { "aria-label": name },
        h(
          "thead",
          h(
            "tr",
            columns.map((column) => header(column, state)),
          ),
        ),
        h(
          "tbody",
          shown.slice(0, ROWS_MAX).map((row) =>
            h(
              "tr",
              { "data-key": key(row) },
              columns.map(({ cell, style = "" }) => h(`td.${style}`, cell(row))),
            ),
          ),
        ),
      ),
    ),
    !shown.length && h("p.table-note", "Nothing matches the filter."),
    shown.length > ROWS_MAX &&
      h(
        "p.table-note",
        `These are ${ROWS_MAX} of ${count(shown.length)}. Filter or sort to see the others.`,
      ),
  );
}

/** A table of rows with unique names, by which it is filtered. */
export function namedTable(name, columns, rows, ...none) {
  return table({ name, columns, rows, search: byName, none });
}

export function nameColumn(name, cell = byName) {
  return { name, style: "name", sort: byName, cell };
}

export function numberColumn(name, value, format = count, style = "number") {
  return { name, style, sort: value, cell: (row) => format(value(row)) };
}

/** `field` holds Unix milliseconds, or 0 for an event that has not happened. */
export function timeColumn(name, field) {
  const format = (unixMs) => (unixMs ? dateTime(unixMs) : muted("Not yet"));
  return numberColumn(name, (row) => row[field], format, "optional");
}

/** Links to the first and the next page of a listing. */
export function pager(page, here, token, next, carried = {}) {
  return (
    (next || token) &&
    h(
      "div.actions.pages",
      token && link("First page", page, here),
      next && link("Next page", page, { ...here, token: next, ...carried }),
    )
  );
}

/** `select()` selects the text, so that a user can copy it if the browser forbids the clipboard. */
export function copyButton(label, text, select) {
  const copy = async ({ target }) => {
    select(target);
    await navigator.clipboard.writeText(text);
    target.textContent = "Copied";
  };
  return button("Copy", copy, "", `Copy ${label}`);
}

function header({ name, sort, style = "" }, state) {
  const order = state.column === name ? (state.sign > 0 ? "ascending" : "descending") : null;
  const choose = () => {
    state.sign = order ? -state.sign : style.includes("number") ? -1 : 1;
    state.column = name;
    redraw();
  };
  const text = style.includes("buttons") ? h("span.unseen", name) : name;
  return h(`th.${style}`, { scope: "col", "aria-sort": order }, sort ? button(name, choose) : text);
}
