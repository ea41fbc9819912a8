// The charts and table columns of traffic, for the cluster, a node or a tenant.

import { chart } from "../chart.js";
import { h } from "../dom.js";
import { byteRate, latency, NONE, percent, rate } from "../format.js";
import { empty, muted, section } from "../widgets.js";

const CHARTS = [
  {
    title: "Throughput",
    format: byteRate,
    isBytes: true,
    peakMin: 4096,
    series: [
      { name: "Read", value: (it) => it.rates.read_bytes },
      { name: "Write", value: (it) => it.rates.written_bytes },
    ],
  },
  {
    title: "Latency",
    format: latency,
    isLog: true,
    peakMin: 1e-4,
    emptyText: "No reads or writes",
    series: [
      { name: "Read p99", value: (it) => it.read_p99_s || null },
      { name: "Write p99", value: (it) => it.write_p99_s || null },
      { name: "Read p50", value: (it) => it.read_p50_s || null },
    ],
  },
  {
    title: "Hit rate",
    format: percent,
    peakMin: 1,
    emptyText: "No prompts",
    series: [{ name: "Of the preceding hour", value: (it) => it.hit_rate }],
  },
  {
    title: "Requests",
    format: rate,
    peakMin: 4,
    series: [
      { name: "All", value: (it) => it.rates.requests },
      { name: "Throttled", value: (it) => it.rates.throttled },
      { name: "Busy", value: (it) => it.rates.busy },
    ],
  },
];

export function traffic(activity) {
  const title = ["Traffic", muted("At the data nodes, up to the last 15 minutes")];
  if (!activity) return section(title, empty("No traffic figures", "They need a metadata leader."));
  const points = [...activity.history, activity.now];
  return section(
    title,
    h(
      "div.charts",
      CHARTS.map((it) => chart({ ...it, points })),
    ),
  );
}

/** `activityOf(row)` returns the row's present activity, if it has any. */
export function trafficColumns(activityOf) {
  const column = (name, value, format, style) => {
    const valueOf = (row) => (activityOf(row) ? value(activityOf(row)) : null);
    const cell = (row) => (valueOf(row) === null ? muted(NONE) : format(valueOf(row)));
    return { name, style, cell, sort: (row) => valueOf(row) ?? -1 };
  };
  return [
    column("Read", (it) => it.rates.read_bytes || null, byteRate, "number"),
    column("Write", (it) => it.rates.written_bytes || null, byteRate, "number.optional"),
    column("Read p99", (it) => it.read_p99_s || null, latency, "number.optional"),
    column("Hit rate", (it) => it.hit_rate, percent, "number.extra"),
  ];
}
