// The list of volumes, and the browser of one volume's files and snapshots.

import { get, post } from "../api.js";
import { ask, field, reporting, show, toast, valuesOf } from "../dialogs.js";
import { h } from "../dom.js";
import { bytes, count, counted, dateTime, NONE } from "../format.js";
import { nameColumn, namedTable, numberColumn, table, timeColumn, usageColumn } from "../table.js";
import {
  button,
  empty,
  facts,
  heading,
  link,
  muted,
  note,
  notice,
  pager,
  picker,
  reload,
  section,
  url,
} from "../widgets.js";
import { dropTarget, upload } from "./upload.js";

const NAME_HINT = "Letters, digits, '.', '_' or '-'.";

const hasWholeVolumes = (it) =>
  !it.prefixes.length && (it.volumes.length || !(it.spaces.length || it.topics.length));
const mayManage = ({ access_key: key }) =>
  !key || key.rules.some((it) => it.actions.includes("manage") && hasWholeVolumes(it));

export const volumes = {
  title: "Volumes",
  isLive: true,
  load: () => get("volumes"),
  render: (rows, _, session) => [
    heading(
      "Volumes",
      counted(rows.length, "volume"),
      mayManage(session) && button("New volume", create, "primary"),
    ),
    namedTable(
      "volumes",
      COLUMNS,
      rows,
      session.access_key ? "This key covers no volume" : "No volumes yet",
      "A volume is a tree of files. It is also an S3 bucket, and it can be mounted.",
    ),
  ],
};

// A key for folders is not told about the whole volume.
const ofWhole = (column) => ({ ...column, cell: (it) => (it.hides_usage ? "" : column.cell(it)) });

const COLUMNS = [
  nameColumn("Volume", (it) => [
    link(it.name, "volume", { volume: it.name }),
    note(it.origin && `Clone of ${it.origin}`),
  ]),
  ofWhole(usageColumn("Size", (it) => [it.used_bytes + it.upload_bytes, it.quota_bytes], bytes)),
  ofWhole(usageColumn("Files", (it) => [it.files, it.quota_files], count)),
  ofWhole(numberColumn("Snapshots", (it) => it.snapshots, count, "number.optional")),
  { name: "Redundancy", style: "optional", cell: (it) => h("code", it.redundancy) },
  timeColumn("Created", "created_at_ms"),
];

function create() {
  ask({
    title: "New volume",
    action: "Create",
    content: [
      field("Name", "name", { required: true, hint: NAME_HINT }),
      field("Quota", "quota_bytes", { placeholder: "No limit", hint: "Such as 500 GiB." }),
    ],
    submit: (values) => post("volumes/create", values),
    done: (_, { name }) => toast(`Volume ${name} was created.`),
  });
}

export const volume = {
  title: "Volume",
  parent: "volumes",
  load: (parameters) => get("volume", parameters),
  render(data, { prefix = "", token }, session) {
    const { info, snapshots } = data;
    const [live, snapshot] = info.name.split("@");
    const isManager = mayManage(session);
    const folder = folderOf(prefix);
    const isHere = (it) => folder.startsWith(it) || folderOf(it) === folder;
    const isWritable = !snapshot && data.permitted.create.some(isHere);
    const send = (dropped) => upload(live, folder, dropped);
    const refuse = () => toast(snapshot ? "A snapshot is read-only." : "This folder is read-only.");
    return [
      heading(
        info.name,
        info.hides_usage
          ? info.redundancy
          : `${bytes(info.used_bytes)} · ${counted(info.files, "file")} · ${info.redundancy}`,
        button("Refresh", reload),
        info.origin &&
          button("Changes", () => (location.hash = url("changes", { volume: info.name }))),
        isManager && button("Clone", () => clone(info.name)),
        isManager && !snapshot && button("Take snapshot", () => takeSnapshot(live)),
        isWritable && button("Upload", () => send(), "primary"),
      ),
      snapshot &&
        notice(
          "info",
          `This is the read-only snapshot of ${dateTime(info.created_at_ms)}. `,
          link("Go to the live volume", "volume", { volume: live, prefix }),
        ),
      h(
        "section",
        { "data-key": "files", ...dropTarget(isWritable ? send : refuse) },
        pathBar(info.name, prefix, snapshots),
        data.denied ? denied(data) : files(data, prefix, token, isWritable),
      ),
      section("Snapshots", snapshotTable(live, snapshots, prefix, isManager)),
    ];
  },
};

const folderOf = (prefix) => prefix.slice(0, prefix.lastIndexOf("/") + 1);
/** As in S3, a path may have an empty component. */
const nameOr = (name) => name || muted("(empty name)");

function pathBar(name, prefix, snapshots) {
  const folder = folderOf(prefix);
  const parts = folder.split("/").slice(0, -1);
  const crumbs = parts.map((part, index) => [
    muted(" / "),
    link(nameOr(part), "volume", {
      volume: name,
      prefix: `${parts.slice(0, index + 1).join("/")}/`,
    }),
  ]);
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = url("volume", { volume: name, prefix: folder + valuesOf(event.target).start });
  };
  const label = "Find names that start with…";
  return h(
    "div.section-head",
    h("nav.crumbs", { "aria-label": "Path" }, link(name, "volume", { volume: name }), crumbs),
    h(
      "form.actions",
      { onsubmit, role: "search" },
      snapshots.length > 0 && versions(name, prefix, snapshots),
      h("input", {
        id: "start",
        name: "start",
        type: "search",
        value: prefix.slice(folder.length),
        placeholder: label,
        "aria-label": label,
        autocomplete: "off",
      }),
    ),
  );
}

function versions(shown, prefix, snapshots) {
  const options = snapshots
    .toReversed()
    .map(({ name }) => [name, `Snapshot ${name.split("@")[1]}`]);
  const live = [shown.split("@")[0], "Live volume"];
  return picker("Version", [live, ...options], shown, (volume) =>
    url("volume", { volume, prefix }),
  );
}

function denied({ info, denied: reason, permitted: { list: prefixes } }) {
  if (!prefixes.length) return empty("No permission", reason);
  return empty(
    "This key is limited to some paths",
    prefixes.map((it) => h("span.choice", link(it, "volume", { volume: info.name, prefix: it }))),
  );
}

function files({ info, entries, next }, prefix, token, isWritable) {
  const folder = folderOf(prefix);
  const rows = entries.filter((it) => it.path !== folder);
  const pages = pager("volume", { volume: info.name, prefix }, token, next);
  if (!rows.length) {
    const advice = isWritable && "Drop files here to upload them.";
    return [empty(prefix === folder ? "No files here" : "No name starts like that", advice), pages];
  }
  const nameCell = ({ path, kind, target }) =>
    kind === "directory"
      ? h(
          "a.folder",
          { href: url("volume", { volume: info.name, prefix: path }) },
          nameOr(path.slice(folder.length, -1)),
          "/",
        )
      : [
          button(
            path.slice(folder.length),
            reporting(() => preview(info.name, path)),
            "link.file",
          ),
          target && muted(` → ${target}`),
        ];
  const columns = [
    { name: "Name", style: "name", cell: nameCell },
    {
      name: "Size",
      style: "number",
      cell: (it) => (it.kind === "file" ? bytes(it.size) : muted(NONE)),
    },
    { name: "Modified", style: "number.optional", cell: (it) => dateTime(it.mtime * 1000) },
  ];
  return [table({ name: "files", columns, rows, key: (it) => it.path }), pages];
}

async function preview(name, path) {
  const file = { volume: name, path };
  const download = reporting(async () => {
    h("a", { href: (await post("file/link", file)).url, download: true }).click();
  });
  const { entry, text, is_cut: isCut, denied: reason } = await get("file", file);
  const absent = reason ?? (text === "" ? "The file is empty." : "The file is not text.");
  show(
    path,
    [
      facts(
        ["Size", counted(entry.size, "byte")],
        ["Modified", dateTime(entry.mtime_ns / 1e6)],
        ["ETag", entry.etag],
        ["Link to", entry.target],
        ...Object.entries(entry.metadata),
      ),
      text ? h("pre", { tabindex: 0 }, new Text(text)) : h("p.muted", absent),
      text && isCut && h("p.muted", "These are its first 64 KiB."),
    ],
    !reason && button("Download", download, "primary"),
  );
}

function snapshotTable(live, snapshots, prefix, isManager) {
  const nameOf = (it) => it.name.split("@")[1];
  const act = (text, action, it) =>
    button(text, () => action(live, nameOf(it)), "small", `${text}: ${nameOf(it)}`);
  const columns = [
    {
      name: "Snapshot",
      style: "name",
      cell: (it) => link(nameOf(it), "volume", { volume: it.name, prefix }),
    },
    { name: "Taken", style: "optional", cell: (it) => dateTime(it.created_at_ms) },
    { name: "Size", style: "number", cell: (it) => bytes(it.used_bytes) },
    { name: "Files", style: "number.optional", cell: (it) => count(it.files) },
    {
      name: "Actions",
      style: "buttons",
      cell: (it) =>
        isManager && [act("Roll back", rollBack, it), act("Delete", deleteSnapshot, it)],
    },
  ];
  return table({
    name: "snapshots",
    columns,
    rows: snapshots.toReversed(),
    key: nameOf,
    search: nameOf,
    none: ["No snapshots", "A snapshot keeps the volume as it is now, and copies no data."],
  });
}

function takeSnapshot(name) {
  const value = dateTime(Date.now()).replace(" ", "_").replaceAll(":", "");
  ask({
    title: `Snapshot of ${name}`,
    action: "Take snapshot",
    content: field("Name", "name", { value, required: true, hint: NAME_HINT }),
    submit: (values) => post("snapshots/create", { ...values, volume: name }),
    done: (_, values) => toast(`Snapshot ${values.name} was taken.`),
  });
}

function clone(name) {
  ask({
    title: `Clone ${name}`,
    action: "Clone",
    content: field("Name of the new volume", "name", { required: true, hint: NAME_HINT }),
    submit: (values) => post("snapshots/clone", { ...values, volume: name }),
    done: (_, values) => (location.hash = url("volume", { volume: values.name.trim() })),
  });
}

function rollBack(live, name) {
  ask({
    title: `Roll ${live} back to ${name}?`,
    action: "Roll back",
    isDangerous: true,
    content: h("p", "Changes since the newest snapshot are lost for good. All snapshots stay."),
    submit: () => post("snapshots/rollback", { volume: live, name }),
    done: () => toast(`${live} was rolled back to ${name}.`),
  });
}

function deleteSnapshot(live, name) {
  ask({
    title: `Delete snapshot ${name}?`,
    action: "Delete",
    isDangerous: true,
    content: h("p", "This cannot be undone. The volume and its clones are not affected."),
    submit: () => post("snapshots/delete", { volume: live, name }),
    done() {
      toast(`Snapshot ${name} was deleted.`);
      if (new URLSearchParams(location.hash.split("?")[1]).get("volume") === `${live}@${name}`) {
        location.hash = url("volume", { volume: live });
      }
    },
  });
}
