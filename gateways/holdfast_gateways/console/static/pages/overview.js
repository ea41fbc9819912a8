import { get } from "../api.js";
import { h } from "../dom.js";
import { bytes, counted, dotted, duration, NONE } from "../format.js";
import { table } from "../table.js";
import { badge, heading, link, meter, meterTile, muted, section, tile } from "../widgets.js";
import { traffic, trafficColumns } from "./traffic.js";

const BUSIEST_MAX = 5;

export const overview = {
  title: "Overview",
  isLive: true,
  load: () => get("cluster"),
  render: (cluster) => [
    heading(
      "Overview",
      dotted(
        `Cluster ${cluster.cluster_id.slice(0, 8)}`,
        counted(cluster.tenants, "tenant"),
        counted(cluster.spaces, "space"),
      ),
    ),
    health(cluster),
    repair(cluster),
    tiles(cluster),
    traffic(cluster.activity),
    h(
      "div.pair",
      { "data-key": "tables" },
      faultTolerance(cluster),
      cluster.activity && busiest(cluster.activity),
    ),
  ],
};

function health({ findings }) {
  const [tone, verdict] = {
    critical: ["bad", "Requests are failing"],
    warning: ["warn", "The cluster needs attention"],
  }[findings[0]?.severity] ?? ["good", "The cluster is healthy"];
  return h(
    `div.notice.health.${tone}`,
    { "data-key": "health" },
    h("h2", { "aria-live": "polite" }, verdict),
    findings.length
      ? h(
          "ul",
          findings.map((it) => h("li", h("strong", it.problem), " ", it.advice)),
        )
      : h("p", "Every node responds, and none reports missing data."),
  );
}

const sum = (items, value) => items.reduce((total, it) => total + value(it), 0);
const servingOf = (cluster) => cluster.nodes.filter((it) => ["up", "draining"].includes(it.state));

function tiles(cluster) {
  const serving = servingOf(cluster);
  const loads = serving.map((it) => it.load).filter(Boolean);
  const capacityTile = (label, used, capacity, warns, absent) =>
    capacity
      ? meterTile(label, used, capacity, bytes, warns)
      : tile(label, NONE, loads.length ? absent : "Not reported");
  const total = (name) => sum(loads, (it) => it[name]);
  const outOf = (part, all, word) => [String(part), h("small", ` of ${all.length} ${word}`)];
  const hosts = new Set(cluster.nodes.map((it) => it.host || it.id)).size;
  const reachable = cluster.members.filter((it) => it.reachable).length;
  const hasLeader = cluster.leader_id !== 0;
  return h(
    "div.tiles",
    { "data-key": "tiles" },
    tile(
      link("Data nodes", "nodes"),
      hasLeader ? outOf(serving.length, cluster.nodes, "up") : NONE,
      `On ${counted(hosts, "host")}`,
    ),
    tile(
      link("Metadata nodes", "nodes"),
      hasLeader ? outOf(reachable, cluster.members, "up") : NONE,
      hasLeader ? `Node ${cluster.leader_id} leads` : "No leader",
    ),
    capacityTile("Block storage", total("used_bytes"), total("capacity_bytes"), false, ""),
    capacityTile(
      "Durable storage",
      total("durable_used_bytes"),
      total("durable_capacity_bytes"),
      true,
      "No node has flash",
    ),
  );
}

/** Progress is measured from the most work that was left since there last was none. */
function progress({ history, now }, field, label, text) {
  const points = [...history, now];
  const run = points.slice(points.findLastIndex((it) => !it[field]) + 1);
  if (!run.length) return null;
  const peak = Math.max(...run.map((it) => it[field]));
  const done = peak - now[field];
  const elapsedS = (now.time_ms - run.findLast((it) => it[field] === peak).time_ms) / 1000;
  const estimate = done > 0 && `, about ${duration(1 + (now[field] * elapsedS) / done)}`;
  return [h("p", h("strong", `${label}: `), text, estimate), meter(done, peak, label, false)];
}

function repair({ activity, nodes }) {
  if (!activity?.now.chunks_to_rebuild && !activity?.now.groups_to_move) return null;
  const moving = link(counted(nodes.filter((it) => it.groups_to_move).length, "node"), "nodes");
  const chunks = counted(activity.now.chunks_to_rebuild, "chunk");
  return h(
    "div.card.repair",
    { "data-key": "repair" },
    h("h2", "Repair"),
    progress(activity, "groups_to_move", "Rebalancing", ["blocks move between ", moving]),
    progress(activity, "chunks_to_rebuild", "Rebuilding", `${chunks} left`),
  );
}

function faultTolerance({ survivals, leader_id }) {
  const state = (it) => {
    if (!leader_id) return badge("Unknown");
    if (it.groups_lost) return badge("Partly unreadable", "bad");
    if (it.hosts_now < it.failures) return badge("Reduced", "warn");
    return it.failures ? badge("Full", "good") : badge("No redundancy");
  };
  const columns = [
    { name: "Redundancy", cell: (it) => h("code", it.redundancy) },
    {
      name: "Hosts that may fail",
      style: "number",
      cell: (it) => [String(it.hosts_now), muted(` of ${it.failures}`)],
    },
    survivals.some((it) => it.racks) && {
      name: "Racks",
      style: "number",
      cell: (it) => String(it.racks_now),
    },
    { name: "State", cell: state },
  ].filter(Boolean);
  const none = ["Nothing is stored yet", "A redundancy appears once a space or volume uses it."];
  const key = (it) => it.redundancy;
  return section(
    "Fault tolerance",
    table({ name: "redundancies", columns, rows: survivals, key, none }),
  );
}

function busiest(activity) {
  const weight = ([, { rates }]) => rates.read_bytes + rates.written_bytes + rates.requests;
  const rows = Object.entries(activity.tenants)
    .filter(weight)
    .sort((a, b) => weight(b) - weight(a))
    .slice(0, BUSIEST_MAX);
  const columns = [
    { name: "Tenant", style: "name", cell: ([name]) => link(name, "tenant", { name }) },
    ...trafficColumns(([, now]) => now).slice(0, 3),
  ];
  const none = ["No tenant is active", "See the list of ", link("all tenants", "tenants"), "."];
  const key = ([name]) => name;
  return section("Busiest tenants", table({ name: "busiest tenants", columns, rows, key, none }));
}
