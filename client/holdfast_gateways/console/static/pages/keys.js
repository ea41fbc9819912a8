import { get, post } from "../api.js";
import { ask, field, showSecrets, toast } from "../dialogs.js";
import { h } from "../dom.js";
import { dateTime } from "../format.js";
import { badge, button, empty, heading, muted, table } from "../widgets.js";

const ACTIONS = ["read", "list", "write", "delete", "manage", "create", "delete-current", "audit"];
const LIFETIMES = [
  ["1h", "In 1 hour"],
  ["1d", "In 1 day"],
  ["30d", "In 30 days"],
  ["365d", "In 1 year"],
  ["", "Never"],
];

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
      { name: "Permits", style: "name", cell: (it) => it.rules.map((rule) => h("div", scope(rule))) },
      {
        name: "Created",
        style: "optional",
        sort: (it) => it.created_at_ms,
        cell: (it) => dateTime(it.created_at_ms),
      },
      {
        name: "Last used",
        style: "optional",
        sort: (it) => it.last_used_at_ms,
        cell: (it) => (it.last_used_at_ms ? dateTime(it.last_used_at_ms) : muted("Not yet")),
      },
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
      rows.length
        ? table({
            name: "access keys",
            columns,
            key: (it) => it.id,
            rows: rows.toSorted((a, b) => b.created_at_ms - a.created_at_ms),
            search: (it) => [it.id, it.description, it.rules.map(Object.values)].join(" "),
          })
        : empty("No access keys yet", "Give each program its own key, limited to what it needs."),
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
  return [actions, lines.map((line) => h("small.muted", line))];
}

function expiry({ expires_at_ms: at }) {
  if (!at) return muted("Never");
  return at < Date.now() ? badge("Expired", "bad") : dateTime(at);
}

function create() {
  const list = (label, name, hint) => field(label, name, { tag: "textarea", rows: 2, hint });
  ask({
    title: "New access key",
    action: "Create",
    content: [
      field("Description", "description", { maxlength: 256, placeholder: "What the key is for" }),
      h(
        "fieldset",
        h("legend", "Actions"),
        ACTIONS.map((value, index) =>
          h(
            "label",
            h("input", { type: "checkbox", name: "actions", value, checked: index < 2 }),
            value,
          ),
        ),
      ),
      list("Volumes", "volumes", "One on each line. A name may end with *."),
      list("Path prefixes", "prefixes"),
      list("KV spaces", "spaces"),
      list("Topics", "topics", "If all four lists are empty, the key covers everything."),
      list("Further rules", "rules", "One on each line: read,list volume=work prefix=datasets/"),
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
