import { get, post } from "../api.js";
import { ask, toast } from "../dialogs.js";
import { h } from "../dom.js";
import { bytes, count, counted, dotted, NONE } from "../format.js";
import { table } from "../table.js";
import { badge, button, empty, heading, muted, notice, section, usage } from "../widgets.js";
import { trafficColumns } from "./traffic.js";

const STATES = {
  up: ["Up", "good"],
  draining: ["Draining", "warn"],
  down: ["Down", "bad"],
  out: ["Out", "bad"],
};

export const nodes = {
  title: "Nodes",
  isLive: true,
  load: () => get("cluster"),
  render: (cluster) => [
    heading(
      "Nodes",
      dotted(
        `Map epoch ${cluster.epoch}`,
        counted(cluster.group_count, "placement group"),
        `feature level ${cluster.level}`,
      ),
    ),
    !cluster.leader_id && notice("bad", "There is no metadata leader, so these states may be old."),
    section(
      "Data nodes",
      cluster.nodes.length
        ? dataNodes(cluster)
        : empty("No data node has joined", "Start one with ", h("code", "holdfast datanode"), "."),
    ),
    section("Metadata nodes", members(cluster)),
    section("Gateways", gateways(cluster)),
  ],
};

function dataNodes({ nodes: rows, activity }) {
  const capacity = (name, prefix, warns) => {
    const of = ({ load }) => [load?.[`${prefix}used_bytes`], load?.[`${prefix}capacity_bytes`]];
    return {
      name,
      style: "number.optional",
      sort: (it) => of(it)[0] / of(it)[1] || 0,
      cell: (it) => (of(it)[1] ? usage(...of(it), bytes, warns) : muted(NONE)),
    };
  };
  const columns = [
    {
      name: "Node",
      style: "name",
      sort: (it) => it.id,
      cell: (it) => [
        h("strong", `${it.id} · ${it.host}`),
        h("small.muted", dotted(it.tcp_address, it.rack)),
      ],
    },
    { name: "State", sort: (it) => it.state, cell: (it) => [badge(...STATES[it.state]), work(it)] },
    { ...capacity("Blocks", "", false), style: "number.extra" },
    capacity("Durable", "durable_", true),
    ...trafficColumns((it) => activity?.nodes[it.id]).slice(0, 3),
    { name: "Actions", style: "buttons", cell: drainButton },
  ];
  const search = (it) => `${it.id} ${it.host} ${it.rack} ${it.tcp_address} ${it.state}`;
  return table({ name: "data nodes", columns, rows, key: (it) => it.id, search });
}

function work({ state, load, groups, groups_to_move: moving }) {
  if (state === "down" || state === "out") return null;
  const chunks = load?.chunks_to_rebuild;
  const text =
    (chunks && `${counted(chunks, "chunk")} to rebuild`) ||
    (moving && `${counted(moving, "group")} to move`) ||
    (state === "draining" && !groups && load?.blocks === 0 && "Ready for removal");
  return text && h("small.muted", text);
}

function drainButton(node) {
  const [action, route, text] =
    {
      up: [
        "Drain",
        "nodes/drain",
        "Its blocks move to the other nodes. It serves them until they have.",
      ],
      draining: ["Undrain", "nodes/undrain", "It gets its share of the blocks again."],
    }[node.state] ?? [];
  const title = `${action} node ${node.id}`;
  return (
    action &&
    button(
      action,
      () =>
        ask({
          title: `${title} (${node.host})?`,
          content: h("p", text),
          action,
          submit: () => post(route, { node: String(node.id) }),
          done: () =>
            toast(`Node ${node.id} is ${node.state === "up" ? "draining" : "back in service"}.`),
        }),
      "small",
      title,
    )
  );
}

function members({ members: rows, leader_id: leader, commit_index: commit }) {
  const role = (it) => (it.leader ? "Leader" : it.learner ? "Learner" : "Follower");
  const state = (it) =>
    it.reachable ? ["Up", "good"] : leader ? ["Unreachable", "bad"] : ["Unknown"];
  const columns = [
    {
      name: "Node",
      style: "name",
      cell: (it) => [h("strong", String(it.id)), h("small.muted", it.address)],
    },
    { name: "State", cell: (it) => badge(...state(it)) },
    { name: "Role", cell: role },
    {
      name: "Log entries behind",
      style: "number.optional",
      cell: (it) => (leader ? count(Math.max(0, commit - it.match_index)) : muted(NONE)),
    },
  ];
  return table({ name: "metadata nodes", columns, rows, key: (it) => it.id });
}

function gateways({ gateways: rows }) {
  const columns = [
    { name: "Protocol", sort: (it) => it.protocol, cell: (it) => it.protocol },
    { name: "Address", style: "name", cell: (it) => h("code", it.gateway.address) },
    { name: "TLS", cell: (it) => (it.gateway.tls ? "Yes" : "No") },
  ];
  const none = ["No gateway is listed", "A gateway appears here if it has a gateway token."];
  return table({ name: "gateways", columns, rows, key: (it) => it.gateway.instance, none });
}
