// Tables that can be sorted and filtered, and the common kinds of column.

import { h } from "./dom.js";
import { count, dateTime } from "./format.js";
import { button, empty, muted, redraw, usage } from "./widgets.js";

const ROWS_MAX = 200;
const tableStates = new Map();
const byName = (row) => row.name;

export const forgetTables = () => tableStates.clear();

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

/** `of(row)` returns what is used, and the limit or 0. */
export function usageColumn(name, of, format, style = "number") {
  return { name, style, sort: (row) => of(row)[0], cell: (row) => usage(...of(row), format) };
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
