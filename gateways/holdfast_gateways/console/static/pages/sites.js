import { get } from "../api.js";
import { h } from "../dom.js";
import { bytes, counted, dotted, duration, NONE } from "../format.js";
import { table } from "../table.js";
import { badge, empty, heading, muted, section } from "../widgets.js";

export const sites = {
  title: "Sites",
  isLive: true,
  load: () => get("sites"),
  render: ({ local, peers, volumes, policies }) => {
    if (!local) {
      return [heading("Sites"), none("This cluster is not a site", "holdfast site init")];
    }
    return [
      heading("Sites", dotted(`This is ${local.name}`, local.address, labels(local))),
      section("Links", peers.length ? links(peers) : none("No other site", "holdfast site token")),
      section(
        "Shared volumes",
        volumes.length ? shared(volumes) : none("No shared volume", "holdfast volume share"),
      ),
      section(
        "Residency policies",
        policies.length ? rules(policies) : none("No policy", "holdfast policy set"),
      ),
    ];
  },
};

const none = (title, command) => empty(title, "Start with ", h("code", command), ".");
const note = (text) => text && h("div.remark", h("small.muted", text));
const named = (name, detail) => [h("strong", name), h("small.muted", detail)];

function labels(site) {
  const pairs = Object.entries(site.labels).map((pair) => pair.join("="));
  return pairs.sort().join(", ");
}

function links(rows) {
  const state = ({ is_up: isUp }) => (isUp ? badge("Up", "good") : badge("Down", "bad"));
  const columns = [
    { name: "Site", style: "name", cell: ({ info }) => named(info.name, info.address) },
    { name: "Link", cell: ({ link }) => [state(link), note(link.problem)] },
    { name: "Labels", cell: ({ info }) => labels(info) || muted(NONE) },
    { name: "Tenants", style: "optional", cell: (it) => it.tenants.join(", ") || muted(NONE) },
    { name: "Sent", style: "number.extra", cell: ({ link }) => bytes(link.sent_bytes) },
    { name: "Received", style: "number.extra", cell: ({ link }) => bytes(link.received_bytes) },
  ];
  return table({ name: "links", columns, rows, key: (it) => it.info.name });
}

function role({ sharing, copy: { site } }) {
  if (site === sharing.standby) return "Standby";
  if (sharing.replicas.includes(site)) return "Replica";
  if (sharing.uncached.includes(site)) return "Reads only";
  return sharing.sites.includes(site) ? "Cache" : "Purging";
}

function lag({ sharing, copy }) {
  if (!sharing.replicas.includes(copy.site)) return muted(NONE);
  if (!copy.has_replica) return badge("Copying", "warn");
  if (!copy.lag_changes) return badge("Up to date", "good");
  return dotted(counted(copy.lag_changes, "change"), copy.lag_ms && duration(copy.lag_ms / 1000));
}

function remarks({ held_bytes: held, problem }) {
  return [note(held ? `holds ${bytes(held)} of deleted data at the home` : ""), note(problem)];
}

function shared(volumes) {
  const rows = volumes.flatMap((volume) => volume.copies.map((copy) => ({ ...volume, copy })));
  const moving = ({ moving_to: site }) => site && `moving to ${site}`;
  const columns = [
    { name: "Volume", style: "name", sort: (it) => it.name, cell: (it) => h("strong", it.name) },
    { name: "Home", cell: (it) => [it.sharing.home, note(it.problem || moving(it.sharing))] },
    { name: "Site", sort: (it) => it.copy.site, cell: (it) => it.copy.site },
    { name: "Role", cell: role },
    { name: "Lag", sort: (it) => it.copy.lag_ms, cell: (it) => [lag(it), remarks(it.copy)] },
  ];
  const key = (it) => `${it.name} ${it.copy.site}`;
  return table({ name: "shared volumes", columns, rows, key, search: key });
}

function state({ purging, problems }) {
  const notes = problems.map(note);
  if (purging.length) return [badge(`Purging at ${purging.join(", ")}`, "warn"), notes];
  return [problems.length ? badge("Not met", "warn") : badge("In force", "good"), notes];
}

function rules(policies) {
  const rows = policies.flatMap((it) => it.rules.map((rule, index) => ({ ...it, rule, index })));
  const selectors = (name, field, between = " or ") => ({
    name,
    cell: ({ rule }) => rule[field].join(between) || muted(NONE),
  });
  const columns = [
    { name: "Tenant", style: "name", cell: (it) => named(it.tenant, it.volume || "All volumes") },
    selectors("Store", "store"),
    selectors("Also cache", "cache"),
    selectors("Also read", "read"),
    selectors("Replicas", "replicas", " and "),
    { name: "Exports", cell: ({ rule }) => (rule.no_export ? "Forbidden" : muted(NONE)) },
    { name: "State", cell: state },
  ];
  const key = (it) => `${it.tenant} ${it.volume} ${it.index}`;
  return table({ name: "policies", columns, rows, key, search: key });
}
