// Access keys and roles, which permit actions through the same kind of rules.

import { get, post } from "../api.js";
import { ask, field, showSecrets, toast } from "../dialogs.js";
import { h } from "../dom.js";
import { dateTime, duration } from "../format.js";
import { nameColumn, namedTable, table, timeColumn } from "../table.js";
import { badge, button, heading, muted, note } from "../widgets.js";

const ACTIONS = ["read", "list", "write", "delete", "manage", "create", "delete-current", "audit"];
const LIFETIMES = [
  ["1h", "In 1 hour"],
  ["1d", "In 1 day"],
  ["30d", "In 30 days"],
  ["365d", "In 1 year"],
  ["", "Never"],
];
const PERMITS = {
  name: "Permits",
  style: "name",
  cell: (it) => it.rules.map((rule) => h("div", scope(rule))),
};

export const keys = {
  title: "Access keys",
  load: () => get("keys"),
  render(rows, _, session) {
    const isTenant = session.role === "tenant";
    const columns = [
      {
        name: "Key",
        style: "name",
        sort: (it) => it.description,
        cell: (it) => [
          it.description || muted("No description"),
          h("small.muted", h("code", it.id)),
        ],
      },
      PERMITS,
      timeColumn("Created", "created_at_ms"),
      timeColumn("Last used", "last_used_at_ms"),
      {
        name: "Expires",
        style: "optional",
        sort: (it) => it.expires_at_ms || Infinity,
        cell: expiry,
      },
      {
        name: "Actions",
        style: "buttons",
        cell: (it) => isTenant && button("Revoke", () => revoke(it), "small", `Revoke ${it.id}`),
      },
    ];
    return [
      heading(
        "Access keys",
        "One key works for S3, gRPC, Python, mounts and this console.",
        isTenant && button("New key", create, "primary"),
      ),
      table({
        name: "access keys",
        columns,
        key: (it) => it.id,
        rows: rows.toSorted((a, b) => b.created_at_ms - a.created_at_ms),
        search: (it) => [it.id, it.description, it.rules.map(Object.values)].join(" "),
        none: ["No access keys yet", "Give each program its own key, limited to what it needs."],
      }),
    ];
  },
};

function scope(rule) {
  const limits = ["volumes", "prefixes", "spaces", "topics"].filter((name) => rule[name].length);
  const lines = limits.map((name) => `${name}: ${rule[name].join(", ")}`);
  const actions = rule.actions.join(", ");
  if (actions === "audit") lines.push("only the audit log");
  if (!lines.length) lines.push("all volumes, spaces and topics");
  if (rule.groups.length) lines.push(`groups: ${rule.groups.join(", ")}`);
  return [actions, lines.map(note)];
}

function expiry({ expires_at_ms: at }) {
  if (!at) return muted("Never");
  return at < Date.now() ? badge("Expired", "bad") : dateTime(at);
}

const list = (label, name, hint, required = false) =>
  field(label, name, { tag: "textarea", rows: 2, hint, required });

function ruleFields() {
  const checkbox = (value, index) =>
    h("label", h("input", { type: "checkbox", name: "actions", value, checked: index < 2 }), value);
  return [
    h("fieldset", h("legend", "Actions"), ACTIONS.map(checkbox)),
    list("Volumes", "volumes", "One on each line. A name may end with *."),
    list("Path prefixes", "prefixes", "A folder (team/), or the start of paths (team*)."),
    list("KV spaces", "spaces"),
    list("Topics", "topics", "If all four lists are empty, the key covers everything."),
    list("Further rules", "rules", "One on each line: read,list volume=work prefix=datasets/"),
  ];
}

function create() {
  ask({
    title: "New access key",
    action: "Create",
    content: [
      field("Description", "description", { maxlength: 256, placeholder: "What the key is for" }),
      ruleFields(),
      field("Expires", "expires_in", { tag: "select", options: LIFETIMES, value: "30d" }),
    ],
    submit: (values) => post("keys/create", values),
    done: (key) =>
      showSecrets(
        "The key was created",
        ["Token", key.token],
        ["S3 access key ID", key.id],
        ["S3 secret access key", key.secret],
      ),
  });
}

function revoke({ id, description }) {
  ask({
    title: `Revoke ${description || id}?`,
    action: "Revoke",
    isDangerous: true,
    content: h(
      "p",
      "Everything that uses the key ",
      h("code", id),
      " loses access within a minute.",
    ),
    submit: () => post("keys/revoke", { id }),
    done: () => toast("The key was revoked."),
  });
}

const ROLE_COLUMNS = [
  nameColumn("Role", (it) => [it.name, note(it.description), note(h("code", it.arn))]),
  {
    name: "Trusts",
    style: "name.optional",
    cell: ({ issuer, audience, claims }) => [
      issuer,
      note(`audience: ${audience}`),
      Object.entries(claims).map(([name, patterns]) => note(`${name}: ${patterns.join(" or ")}`)),
    ],
  },
  PERMITS,
  { name: "Key lifetime", style: "extra", cell: (it) => duration(it.lifetime) },
  timeColumn("Last used", "last_used_at_ms"),
  {
    name: "Actions",
    style: "buttons",
    cell: (it) => button("Delete", () => deleteRole(it), "small", `Delete ${it.name}`),
  },
];

export const roles = {
  title: "Roles",
  load: () => get("roles"),
  render: (rows) => [
    heading(
      "Roles",
      "A role exchanges OIDC tokens for short-lived access keys.",
      button("New role", createRole, "primary"),
    ),
    namedTable("roles", ROLE_COLUMNS, rows, "No roles yet", "A role needs no stored secret."),
  ],
};

function createRole() {
  const text = (label, name, hint, value) => field(label, name, { required: true, hint, value });
  ask({
    title: "New role",
    action: "Create",
    content: [
      text("Name", "name", "Letters, digits, '.', '_' or '-'."),
      field("Description", "description", { maxlength: 256, placeholder: "What the role is for" }),
      text("Issuer", "issuer", "The tokens' iss, which an operator must have permitted."),
      text("Audience", "audience", "What the tokens' aud must contain.", "holdfast"),
      list("Claims", "claims", "One on each line, where * is any text: sub=team-*", true),
      ruleFields(),
      text("Key lifetime", "lifetime", "How long a key works without a renewal: up to 12h.", "1h"),
    ],
    submit: (values) => post("roles/create", values),
    done: (_, { name }) => toast(`Role ${name} was created.`),
  });
}

function deleteRole({ name }) {
  ask({
    title: `Delete role ${name}?`,
    action: "Delete",
    isDangerous: true,
    content: h("p", "Its keys lose access within a minute, and its triggers end."),
    submit: () => post("roles/delete", { name }),
    done: () => toast(`Role ${name} was deleted.`),
  });
}
