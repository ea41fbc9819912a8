// What a clone has changed, and its merge into the origin.

import { get, post } from "../api.js";
import { ask, field, reporting, show, toast } from "../dialogs.js";
import { h } from "../dom.js";
import { bytes, counted, NONE } from "../format.js";
import { table } from "../table.js";
import { badge, button, empty, heading, link, muted, pager, reload, url } from "../widgets.js";

const TONES = { added: "good", changed: "warn", deleted: "bad" };
const LINES = { "+": "span.good", "-": "span.bad", "@": "span.muted" };
const SIDES = [
  ["", "Merge nothing, and list the conflicts"],
  ["clone", "Take the clone's side"],
  ["origin", "Keep the origin's side"],
];

export const changes = {
  title: "Changes",
  parent: "volumes",
  load: (parameters) => get("changes", parameters),
  render({ info, changes: rows, next, state }, { token }) {
    const origin = info.origin.split("@")[0] || "its origin";
    const hasChanges = rows.length > 0 || next || token;
    const here = { volume: info.name };
    return [
      heading(
        `Changes of ${info.name}`,
        ["Since it was cloned or last merged. ", link("Browse its files", "volume", here)],
        button("Refresh", () => (token ? (location.hash = url("changes", here)) : reload())),
        hasChanges && button("Merge", () => merge(info.name, origin, state), "primary"),
      ),
      hasChanges
        ? table({ name: "changes", columns: columnsOf(info.name), rows, key: keyOf })
        : empty("No changes", `There is nothing to merge into ${origin}.`),
      pager("changes", here, token, next, { state }),
    ];
  },
};

const keyOf = (it) => `${it.kind} ${it.path}`;

function columnsOf(volume) {
  const isDirectory = (it) => it.path.endsWith("/");
  const name = (it) => [
    it.kind === "renamed" && muted(`${it.source} → `),
    isDirectory(it)
      ? it.path
      : button(
          it.path,
          reporting(() => showPatch(volume, it)),
          "link.file",
        ),
  ];
  const size = (it) => (isDirectory(it) ? muted(NONE) : bytes(it.size));
  return [
    { name: "Change", cell: (it) => badge(it.kind, TONES[it.kind]) },
    { name: "Path", style: "name", cell: name },
    { name: "What differs", style: "optional", cell: (it) => it.fields.join(", ") || muted(NONE) },
    { name: "Size", style: "number", cell: size },
  ];
}

async function showPatch(volume, { path, source }) {
  const { text } = await get("changes/patch", { volume, path, source });
  const lines = text.split(/(?<=\n)/).map((it) => h(LINES[it[0]] ?? "span", new Text(it)));
  show(path, h("pre", { tabindex: 0 }, lines));
}

function merge(volume, origin, state) {
  ask({
    title: `Merge ${volume} into ${origin}?`,
    action: "Merge",
    content: [
      h("p", "All changes are applied at once. Nothing is merged if this review is outdated."),
      field("If there is a conflict", "prefer", { tag: "select", options: SIDES }),
    ],
    submit: (values) => post("changes/merge", { ...values, volume, state }),
    done({ is_merged: isMerged, conflicts, count, outcomes }) {
      if (!isMerged) return showConflicts(conflicts, count);
      location.hash = url("changes", { volume });
      toast(`The merge made ${counted(count, "change")} to ${origin}.`);
      if (outcomes.length) show("What both sides had changed", pathTable("Outcome", outcomes));
    },
  });
}

function pathTable(name, rows) {
  const columns = [
    { name: "Path", style: "name", cell: ([path]) => path },
    { name, cell: ([, text]) => text },
  ];
  return table({ name: "conflicts", columns, rows, key: ([path]) => path });
}

function showConflicts(rows, count) {
  show(`Nothing was merged: ${counted(count, "conflict")}`, [
    pathTable("Conflict", rows),
    h("p.muted", "Merge again, and choose a side."),
  ]);
}
