// The list of Iceberg tables, and one table's columns and snapshots.

import { get } from "../api.js";
import { h } from "../dom.js";
import { bytes, count, counted, dateTime, NONE } from "../format.js";
import { nameColumn, table } from "../table.js";
import { badge, button, empty, facts, heading, link, reload, section, url } from "../widgets.js";
import { tableNotices } from "./topics.js";

const fullName = (it) => `${it.volume}.${it.namespace}.${it.name}`;
const known = (value, format) => (value == null ? NONE : format(value));
/** A snapshot's total includes the rows that its delete files remove. */
const rowsOf = (it) => `${it.delete_files ? "At most " : ""}${known(it.records, count)}`;

const TABLE_COLUMNS = [
  { name: "Volume", style: "name", sort: (it) => it.volume, cell: (it) => it.volume },
  { name: "Namespace", style: "name", sort: (it) => it.namespace, cell: (it) => it.namespace },
  nameColumn("Table", (it) => link(it.name, "table", it)),
];
const COLUMN_COLUMNS = [
  { name: "Column", style: "name", cell: (it) => it.column_name },
  { name: "Type", style: "name", cell: (it) => h("code", it.data_type) },
];
const SNAPSHOT_COLUMNS = [
  {
    name: "Snapshot",
    style: "name",
    cell: (it) => [it.id, " ", it.is_current && badge("Current")],
  },
  { name: "Committed", style: "optional", cell: (it) => dateTime(it.time_ms) },
  { name: "Operation", cell: (it) => it.operation },
  { name: "Rows", style: "number", cell: rowsOf },
];

const noGateway = () =>
  empty(
    "No SQL gateway is running",
    ["This page reads tables through one. An operator starts it with "],
    [h("code", "holdfast gateway sql"), ", or for a local cluster with "],
    [h("code", "holdfast up --serve console,sql"), "."],
  );

export const tables = {
  title: "Tables",
  load: () => get("tables"),
  render: ({ tables: rows }) => [
    heading("Tables", rows && counted(rows.length, "Iceberg table"), button("Refresh", reload)),
    rows
      ? table({
          name: "tables",
          columns: TABLE_COLUMNS,
          rows,
          key: (it) => url("table", it),
          search: fullName,
          none: ["No tables yet", "Create one with ", link("a query", "query"), " or pyiceberg."],
        })
      : noGateway(),
  ],
};

function feed({ name, table_progress: { lag_records: lag } }) {
  const state = `${counted(lag, "record")} behind`;
  return ["Fed by the topic", [link(name, "topic", { topic: name }), ` (${state})`]];
}

export const icebergTable = {
  title: "Table",
  parent: "tables",
  load: (parameters) => get("table", parameters),
  render({ columns, snapshots, topics, statement }, parameters) {
    if (!columns) return [heading(fullName(parameters)), noGateway()];
    const current = snapshots.find((it) => it.is_current) ?? { records: 0, size: 0 };
    const total = snapshots[0]?.snapshots ?? 0;
    const key = (it) => it.column_name;
    return [
      heading(
        fullName(parameters),
        null,
        button("Refresh", reload),
        button("Query", () => (location.hash = url("query", { statement })), "primary"),
      ),
      ...topics.flatMap(tableNotices),
      h(
        "div.card",
        facts(
          ["Rows", rowsOf(current)],
          ["Size", known(current.size, bytes)],
          ["Snapshots", count(total)],
          ...topics.map(feed),
        ),
      ),
      section("Columns", table({ name: "columns", columns: COLUMN_COLUMNS, rows: columns, key })),
      section(
        total > snapshots.length ? "Newest snapshots" : "Snapshots",
        table({
          name: "snapshots",
          columns: SNAPSHOT_COLUMNS,
          rows: snapshots,
          key: (it) => it.id,
          none: ["No snapshots", "Nothing has been written to this table."],
        }),
      ),
    ];
  },
};
