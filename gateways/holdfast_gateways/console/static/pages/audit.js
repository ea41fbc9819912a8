import { get, post } from "../api.js";
import { ask, field, reporting, show, toast, valuesOf } from "../dialogs.js";
import { h } from "../dom.js";
import { count, counted, dateTime, dotted, NONE } from "../format.js";
import { table } from "../table.js";
import {
  badge,
  button,
  empty,
  facts,
  heading,
  link,
  muted,
  note,
  notice,
  reload,
  url,
} from "../widgets.js";

const OUTCOMES = { done: ["Done", "good"], failed: ["Failed", "warn"], denied: ["Denied", "bad"] };
const CATEGORIES = ["operator", "admin", "write", "read", "refusal", "authentication", "query"];
const LEVELS = [
  ["off", "Nothing"],
  ["writes", "Writes"],
  ["all", "Reads and writes"],
];
const SWITCH = [
  ["off", "Not recorded"],
  ["on", "Recorded"],
];
const PERIODS = [
  ["", "Any time"],
  ["1h", "Last hour"],
  ["1d", "Last 24 hours"],
  ["7d", "Last 7 days"],
];

export const audit = {
  title: "Audit log",
  load: (parameters) => get("audit", parameters),
  render({ records, older, evicted }, parameters, session) {
    const { cursor, ...filters } = parameters;
    const isOperator = session.role === "operator";
    const isFiltered = Object.keys(filters).length > 0;
    return [
      heading(
        "Audit log",
        "Newest first, in your time zone. Select a time to see the whole record.",
        button("Refresh", reload),
        session.role === "tenant" && button("Settings", reporting(settings)),
        button("Verify", verify),
      ),
      filterForm(filters, isOperator),
      evicted.map((it) =>
        notice(
          "warn",
          `The ${it.category} log of ${it.tenant || "the cluster"} `,
          `was full, and has lost its records up to ${dateTime(it.evicted_until_ms)}.`,
        ),
      ),
      records.length
        ? table({
            name: "audit records",
            columns: columns(isOperator),
            rows: records,
            key: (it) => it.position,
          })
        : empty(
            older ? "No matches so far" : "No records",
            isFiltered
              ? link("Clear the filters", "audit")
              : "Administrative acts and refusals appear here.",
          ),
      h(
        "div.actions.pages",
        cursor && link("Newest", "audit", filters),
        older && link("Older records", "audit", { ...filters, cursor: older }),
      ),
    ];
  },
};

function filterForm(filters, isOperator) {
  const apply = (event) => {
    event.preventDefault();
    location.hash = url("audit", valuesOf(event.currentTarget.form ?? event.currentTarget));
  };
  const text = (label, name, placeholder = "Any") =>
    field(label, name, { type: "search", value: filters[name], placeholder });
  const choice = (label, name, options) =>
    field(label, name, { tag: "select", options, value: filters[name] ?? "", onchange: apply });
  const anyOf = (names) => [["", "Any"], ...names.map((it) => [it, it])];
  return h(
    "form.filters",
    { onsubmit: apply, role: "search", "data-key": "filters" },
    isOperator && text("Tenant", "tenant"),
    text("Actor", "actor"),
    text("Subject", "subject"),
    text("Action", "action"),
    text("Volume", "volume"),
    text("Path starts with", "prefix"),
    choice("Outcome", "outcome", anyOf(Object.keys(OUTCOMES))),
    choice("Category", "category", anyOf(CATEGORIES)),
    choice("Period", "since", PERIODS),
    h("button", "Filter"),
  );
}

const targetOf = (it) => it.target !== "description=" && it.target;
const objectOf = (it) =>
  it.category === "query" ? it.detail : targetOf(it) || (it.volume && `${it.volume}/${it.path}`);

/** The detail of an act begins with the keys that it concerns, or a revoked key's description. */
const keysOf = (it) =>
  ["admin", "operator"].includes(it.category) &&
  it.detail.match(/^(?:description= )?(description=.+|((id|revoked)=\S+ ?)+)/)?.[1];

function columns(isOperator) {
  return [
    { name: "Time", cell: (it) => button(dateTime(it.time_ms), () => details(it), "link.time") },
    isOperator && {
      name: "Tenant",
      style: "name.optional",
      cell: (it) => it.tenant || muted(NONE),
    },
    {
      name: "Actor",
      style: "name.optional",
      cell: (it) => [it.actor, h("small.muted", dotted(it.subject, it.protocol, it.address))],
    },
    {
      name: "Action",
      style: "name",
      cell: (it) => [it.action, h("small.muted.clipped", objectOf(it)), note(keysOf(it))],
    },
    {
      name: "Outcome",
      cell: (it) => [
        badge(...OUTCOMES[it.outcome]),
        it.count > 1 && muted(` × ${count(it.count)}`),
      ],
    },
  ].filter(Boolean);
}

function details(it) {
  const period = `${dateTime(it.first_seen_ms)} to ${dateTime(it.last_seen_ms)}`;
  const repeats = `${count(it.count)} times, from ${period}`;
  show(
    it.action,
    facts(
      ["Time", new Date(it.time_ms).toISOString()],
      ["Outcome", [it.outcome, it.code && ` (${it.code})`]],
      ["Repeated", it.count > 1 && repeats],
      ["Tenant", it.tenant],
      ["Actor", it.actor],
      ["Subject", it.subject],
      ["Key", it.key],
      ["Object", it.category === "query" ? dotted(it.volume, it.target) : objectOf(it)],
      ["Source", it.source],
      ["Detail", it.detail],
      ["Protocol", it.protocol],
      ["Address", it.address],
      ["Claimed address (not verified)", it.claimed_address],
      ["Gateway", it.gateway],
      ["Data node", it.node],
      ["Log", `${it.category}, record ${it.sequence}`],
    ),
  );
}

async function settings() {
  const { default_level, statements } = await get("audit/settings");
  ask({
    title: "Audit settings",
    content: [
      field("New volumes and topics record", "default_level", {
        tag: "select",
        options: LEVELS,
        value: default_level,
        hint: "Those that exist keep their level.",
      }),
      field("SQL statements", "statements", {
        tag: "select",
        options: SWITCH,
        value: statements ? "on" : "off",
      }),
    ],
    action: "Save",
    submit: (values) => post("audit/settings", values),
    done: () => toast("Saved the audit settings."),
  });
}

async function verify() {
  toast("Verifying the hash chains…");
  try {
    const { records, problems } = await post("audit/verify");
    if (!problems.length)
      return toast(`The log is intact: ${counted(records, "record")} verified.`);
    show(
      "The audit log is damaged",
      h(
        "ul",
        problems.map((it) => h("li", it)),
      ),
    );
  } catch (error) {
    toast(`${error.message} For a large log, use "holdfast audit verify".`);
  }
}
