// The list of topics, and one topic's consumer groups and partitions.

import { get } from "../api.js";
import { bytes, count, counted, dotted, duration } from "../format.js";
import { nameColumn, namedTable, numberColumn, table, timeColumn } from "../table.js";
import { heading, link, notice, section } from "../widgets.js";

function retention({ retention_ms: ms, retention_bytes: size, cleanup_policy: policy }) {
  if (policy === "compact") return "Compacted";
  const limits = [ms >= 0 && duration(ms / 1000), size >= 0 && `${bytes(size)} per partition`];
  return dotted(policy === "compact,delete" && "Compacted", ...limits) || "No limit";
}

const TOPIC_COLUMNS = [
  nameColumn("Topic", (it) => link(it.name, "topic", { topic: it.name })),
  numberColumn("Partitions", (it) => it.partitions),
  numberColumn("Size", (it) => it.used_bytes, bytes),
  { name: "Retention", style: "optional", cell: retention },
  timeColumn("Created", "created_at_ms"),
];
const GROUP_COLUMNS = [
  nameColumn("Group"),
  numberColumn("Lag", (it) => it.lag),
  timeColumn("Last commit", "committed_at_ms"),
];
const PARTITION_COLUMNS = [
  { name: "Partition", cell: (it) => it.partition },
  numberColumn("First offset", (it) => it.start_offset),
  numberColumn("End offset", (it) => it.end_offset),
  numberColumn("Size", (it) => it.nbytes, bytes),
];
const NO_TOPICS = [
  "No topics yet",
  "Create one with a Kafka client, or with holdfast topic create.",
];
const NO_GROUPS = ["No groups", "A group appears here once it has committed an offset."];

/** Returns the notices about a topic's table. */
export function tableNotices({ name, table_progress: progress }) {
  if (!progress) return [];
  const { problem, activity, error_rows: rows, error_example: example } = progress;
  const subject = `The table of ${name}`;
  const errors = `${subject} has ${counted(rows, "error row")}, such as: ${example}.`;
  const advice = ` Correct its schema and run holdfast topic reparse ${name}, or delete them.`;
  return [
    problem && notice("bad", `${subject} waits: ${problem}`),
    activity && notice("warn", `${subject} is busy: ${activity}`),
    rows && notice("warn", errors, advice),
  ].filter(Boolean);
}

export const topics = {
  title: "Topics",
  isLive: true,
  load: () => get("topics"),
  render: (rows) => [
    heading("Topics", counted(rows.length, "topic")),
    namedTable("topics", TOPIC_COLUMNS, rows, ...NO_TOPICS),
  ],
};

export const topic = {
  title: "Topic",
  parent: "topics",
  isLive: true,
  load: (parameters) => get("topic", parameters),
  render({ info, groups }) {
    const records = info.ranges.reduce((sum, it) => sum + it.end_offset - it.start_offset, 0);
    const kept = `Retention: ${retention(info)}`;
    return [
      heading(info.name, dotted(counted(records, "record"), bytes(info.used_bytes), kept)),
      ...tableNotices(info),
      section("Consumer groups", namedTable("groups", GROUP_COLUMNS, groups, ...NO_GROUPS)),
      section(
        "Partitions",
        table({
          name: "partitions",
          columns: PARTITION_COLUMNS,
          rows: info.ranges,
          key: (it) => count(it.partition),
        }),
      ),
    ];
  },
};
