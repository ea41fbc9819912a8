// The list of tenants, and one tenant's page. That is also the overview for the tenant itself.

import { get, post } from "../api.js";
import { ask, field, showSecrets, toast } from "../dialogs.js";
import { h } from "../dom.js";
import {
  byteRate,
  bytes,
  count,
  counted,
  dateTime,
  dotted,
  duration,
  exactBytes,
  rate,
} from "../format.js";
import { nameColumn, namedTable, numberColumn, usageColumn } from "../table.js";
import {
  badge,
  button,
  facts,
  heading,
  link,
  meterTile,
  muted,
  section,
  tile,
  url,
  usage,
} from "../widgets.js";
import { traffic, trafficColumns } from "./traffic.js";

const [ACTIVE, SUSPENDED, DELETING] = [0, 1, 2];
const stateBadge = (state) =>
  state !== ACTIVE && badge(state === SUSPENDED ? "Suspended" : "Being deleted", "warn");

export const tenants = {
  title: "Tenants",
  isLive: true,
  load: () => get("tenants"),
  render: (rows) => [
    heading("Tenants", counted(rows.length, "tenant"), button("New tenant", create, "primary")),
    namedTable(
      "tenants",
      COLUMNS,
      rows,
      "No tenants yet",
      "A tenant owns spaces and volumes, and has its own API key.",
    ),
  ],
};

const filesOf = ({ volumes }) => [volumes.used_bytes, volumes.quota_bytes];
const storedOf = ({ account }) => [account.stored_bytes, account.storage_limit_bytes];
const metadataOf = ({ account }) => [account.metadata_bytes, account.metadata_limit_bytes];
const COLUMNS = [
  nameColumn("Tenant", ({ name, state }) => [
    link(name, "tenant", { name }),
    " ",
    stateBadge(state),
  ]),
  ...trafficColumns((it) => it.now),
  numberColumn("Memory", (it) => it.usage.memory_bytes, bytes, "number.optional"),
  usageColumn("Size of files", filesOf, bytes, "number.optional"),
  usageColumn("Stored", storedOf, bytes),
  usageColumn("Metadata", metadataOf, bytes, "number.optional"),
  {
    name: "QoS",
    style: "optional",
    sort: (it) => it.qos.weight,
    cell: ({ qos }) => {
      const limits = [
        qos.max_bandwidth && byteRate(qos.max_bandwidth),
        qos.max_ops && `${count(qos.max_ops)} ops/s`,
      ];
      return [`Weight ${qos.weight}`, h("small.muted", dotted(...limits) || "No limits")];
    },
  },
];

function create() {
  ask({
    title: "New tenant",
    action: "Create",
    content: field("Name", "name", {
      required: true,
      hint: "Letters, digits, '.', '_', '-' or '/'.",
    }),
    submit: (values) => post("tenants/create", values),
    done: (result, { name }) =>
      showSecrets(`Tenant ${name} was created`, ["API key", result.api_key]),
  });
}

export const tenant = {
  title: "Tenant",
  parent: "tenants",
  isLive: true,
  load: ({ name = "" }) => get("tenant", { name }),
  render({ tenant: info, spaces, activity }, _, session) {
    const isOperator = session.role === "operator";
    const edit = (label, change) =>
      isOperator && button("Edit", () => change(info), "small", label);
    return [
      heading(
        info.name,
        [`Tenant since ${dateTime(info.created_at_ms).slice(0, 10)} `, stateBadge(info.state)],
        isOperator && link("Audit log", "audit", { tenant: info.name }),
        isOperator && info.state === ACTIVE && button("Suspend", () => suspend(info)),
        isOperator && info.state === SUSPENDED && button("Resume", () => resume(info)),
        isOperator && info.state !== DELETING && button("Delete", () => remove(info)),
      ),
      tiles(info),
      traffic(activity),
      h(
        "div.pair",
        { "data-key": "settings" },
        section(["Quotas", edit("Edit quotas", editQuotas)], h("div.card", quotas(info))),
        section(
          ["Quality of service", edit("Edit quality of service", editQos)],
          h("div.card", qualityOfService(info)),
        ),
      ),
      section(["Limits", edit("Edit limits", editLimits)], h("div.card", limits(info))),
      section(
        "KV spaces",
        namedTable(
          "spaces",
          SPACE_COLUMNS,
          spaces,
          "No KV spaces",
          "An inference engine creates its space when it first connects.",
        ),
      ),
    ];
  },
};

function tiles({ usage: used, volumes, limit_bytes: limit }) {
  const quotaTile = (label, value, quota, format, note) =>
    quota ? meterTile(label, value, quota, format) : tile(label, format(value), note);
  const fullest = `${bytes(used.node_memory_bytes_max)} on the fullest node`;
  return h(
    "div.tiles",
    { "data-key": "tiles" },
    tile("Memory", bytes(used.memory_bytes), limit ? fullest : "On all data nodes"),
    tile("Flash", bytes(used.flash_bytes), "Including redundancy"),
    quotaTile("Size of files", volumes.used_bytes, volumes.quota_bytes, bytes, "No quota"),
    quotaTile(
      "Files",
      volumes.files,
      volumes.quota_files,
      count,
      `In ${counted(volumes.volumes, "volume")}`,
    ),
  );
}

const limited = (value, format) => (value ? format(value) : muted("No limit"));

function quotas({ volumes, limit_bytes: limit }) {
  return facts(
    ["Size of files", limited(volumes.quota_bytes, bytes)],
    ["Number of files", limited(volumes.quota_files, count)],
    ["On each data node", limited(limit, bytes)],
  );
}

function limits(info) {
  const [stored, metadata] = [storedOf, metadataOf].map((of) => usage(...of(info), bytes));
  return facts(["Stored", stored], ["Metadata", metadata]);
}

function qualityOfService({ qos }) {
  return facts(
    ["Weight", String(qos.weight)],
    ["Bandwidth", limited(qos.max_bandwidth, byteRate)],
    ["Operations", limited(qos.max_ops, rate)],
  );
}

function editQuotas({ name, volumes, limit_bytes: limit }) {
  const placeholder = "No limit";
  ask({
    title: `Quotas of ${name}`,
    action: "Save",
    content: [
      field("Size of files", "quota_bytes", {
        value: exactBytes(volumes.quota_bytes),
        placeholder,
        hint: "In all volumes, such as 10 TiB.",
      }),
      field("Number of files", "quota_files", { value: volumes.quota_files || "", placeholder }),
      field("On each data node", "limit_bytes", {
        value: exactBytes(limit),
        placeholder,
        hint: "What its blocks may occupy there, such as 64 GiB.",
      }),
    ],
    submit: (values) => post("tenants/quotas", { ...values, name }),
    done: () => toast("The quotas were saved."),
  });
}

function editLimits({ name, account }) {
  ask({
    title: `Limits of ${name}`,
    action: "Save",
    content: [
      field("Stored", "storage_bytes", {
        value: exactBytes(account.storage_limit_bytes),
        placeholder: "No limit",
        hint: "Flash for files, versions, snapshots and topics, with redundancy.",
      }),
      field("Metadata", "metadata_bytes", {
        value: account.has_default_share ? "" : exactBytes(account.metadata_limit_bytes),
        placeholder: "The default share",
        hint: "Its rows in the metadata store, such as 2 GiB.",
      }),
    ],
    submit: (values) => post("tenants/limits", { ...values, name }),
    done: () => toast("The limits were saved."),
  });
}

function suspend({ name }) {
  ask({
    title: `Suspend ${name}?`,
    action: "Suspend",
    isDangerous: true,
    content: h("p", "All its keys are refused until you resume it. Its data stays."),
    submit: () => post("tenants/suspend", { name }),
    done: () => toast(`${name} was suspended.`),
  });
}

function resume({ name }) {
  ask({
    title: `Resume ${name}?`,
    action: "Resume",
    content: h("p", "Its keys work again."),
    submit: () => post("tenants/resume", { name }),
    done: () => toast(`${name} was resumed.`),
  });
}

function remove({ name }) {
  ask({
    title: `Delete ${name}?`,
    action: "Delete",
    isDangerous: true,
    content: [
      h("p", "Its spaces, volumes, topics and keys are deleted with it. This cannot be undone."),
      field("Type the tenant's name to confirm", "confirmation", { required: true }),
    ],
    submit: (values) => post("tenants/delete", { ...values, name }),
    done() {
      toast(`${name} is being deleted.`);
      location.hash = url("tenants");
    },
  });
}

function editQos({ name, qos }) {
  const placeholder = "No limit";
  ask({
    title: `Quality of service of ${name}`,
    action: "Save",
    content: [
      field("Weight", "weight", {
        value: qos.weight,
        required: true,
        hint: "Its share of a busy node, from 1 to 1,000.",
      }),
      field("Bandwidth", "max_bandwidth", {
        value: exactBytes(qos.max_bandwidth) && `${exactBytes(qos.max_bandwidth)}/s`,
        placeholder,
        hint: "On all data nodes together, such as 500 MiB/s.",
      }),
      field("Operations per second", "max_ops", { value: qos.max_ops || "", placeholder }),
    ],
    submit: (values) => post("tenants/qos", { ...values, name }),
    done: () => toast("The settings were saved, and take effect within seconds."),
  });
}

const SPACE_COLUMNS = [
  nameColumn("Space"),
  { name: "Class", style: "optional", cell: (it) => it.storage_class },
  { name: "Redundancy", style: "optional", cell: (it) => h("code", it.redundancy) },
  { name: "Block size", style: "number.optional", cell: (it) => bytes(it.block_bytes) },
  { name: "Time to live", style: "number.optional", cell: (it) => limited(it.ttl_s, duration) },
  numberColumn("Memory", (it) => it.usage.memory_bytes, bytes),
  numberColumn("Flash", (it) => it.usage.flash_bytes, bytes),
];
