// The list of topics, and one topic's consumer groups and partitions.

import { get } from "../api.js";
import { bytes, count, counted, dateTime, dotted, duration } from "../format.js";
import { empty, heading, link, numberColumn, section, table } from "../widgets.js";

function retention({ retention_ms: ms, retention_bytes: size, cleanup_policy: policy }) {
  if (policy === "compact") return "Compacted";
  const limits = [ms >= 0 && duration(ms / 1000), size >= 0 && `${bytes(size)} per partition`];
  return dotted(policy === "compact,delete" && "Compacted", ...limits) || "No limit";
}

const TOPIC_COLUMNS = [
  {
    name: "Topic",
    style: "name",
    sort: (it) => it.name,
    cell: (it) => link(it.name, "topic", { topic: it.name }),
  },
  numberColumn("Partitions", (it) => it.partitions),
  numberColumn("Size", (it) => it.used_bytes, bytes),
  { name: "Retention", style: "optional", cell: retention },
  { name: "Created", style: "optional", cell: (it) => dateTime(it.created_at_ms) },
];
const GROUP_COLUMNS = [
  { name: "Group", style: "name", sort: (it) => it.name, cell: (it) => it.name },
  numberColumn("Lag", (it) => it.lag),
  { name: "Last commit", style: "optional", cell: (it) => dateTime(it.committed_at_ms) },
];
const PARTITION_COLUMNS = [
  { name: "Partition", cell: (it) => it.partition },
  numberColumn("First offset", (it) => it.start_offset),
  numberColumn("End offset", (it) => it.end_offset),
  numberColumn("Size", (it) => it.nbytes, bytes),
];
const byName = (it) => it.name;

export const topics = {
  title: "Topics",
  isLive: true,
  load: () => get("topics"),
  render: (rows) => [
    heading("Topics", counted(rows.length, "topic")),
    rows.length
      ? table({ name: "topics", columns: TOPIC_COLUMNS, rows, key: byName, search: byName })
      : empty("No topics yet", "Create one with a Kafka client, or with holdfast topic create."),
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
      section(
        "Consumer groups",
        groups.length
          ? table({ name: "groups", columns: GROUP_COLUMNS, rows: groups, key: byName })
          : empty("No groups", "A group appears here once it has committed an offset."),
      ),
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
