// The parts that several pages use.

import { h } from "./dom.js";
import { percent } from "./format.js";

/** Draws the page again from the data that it has. */
export const redraw = () => dispatchEvent(new Event("redraw"));
/** Loads the page's data again. */
export const reload = () => dispatchEvent(new Event("reload"));

export function url(page, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  return `#/${page}${query.size ? `?${query}` : ""}`;
}

export const link = (text, page, parameters) => h("a", { href: url(page, parameters) }, text);
export const badge = (text, tone = "") => h(`span.badge.${tone}`, text);
export const muted = (...text) => h("span.muted", text);
/** A further line of a table cell. */
export const note = (text) => text && h("small.muted", text);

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

export function meterTile(label, used, capacity, format, warns = true) {
  const figure = [format(used), h("small", ` of ${format(capacity)}`)];
  return tile(label, figure, meter(used, capacity, label, warns));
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

/** A select whose choice leads to `urlOf(value)`. `options` are values, or [value, text]. */
export function picker(label, options, shown, urlOf) {
  const option = ([value, text = value]) => h("option", { value, selected: value === shown }, text);
  const onchange = ({ target }) => (location.hash = urlOf(target.value));
  const choices = options.map((it) => option([it].flat()));
  return h("select", { id: label.toLowerCase(), onchange, "aria-label": label }, choices);
}
