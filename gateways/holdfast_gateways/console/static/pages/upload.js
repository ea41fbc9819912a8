// The dialog that uploads files into a folder, one after another.

import { post, postFile } from "../api.js";
import { field, show, toast } from "../dialogs.js";
import { h, patch } from "../dom.js";
import { bytes, counted } from "../format.js";
import { table } from "../table.js";
import { badge, button, meter, muted, note, reload } from "../widgets.js";

const HINT = "Choose or drop files of up to 5 GiB each. Closing this dialog cancels the upload.";
const DRAW_MS = 200;
const STATES = {
  waiting: () => muted("Waiting"),
  sending: ({ sent, file }) => meter(sent, file.size || 1, `Upload of ${file.name}`, false),
  done: () => badge("Uploaded", "good"),
  exists: ({ file }, replace) => [
    badge("Not uploaded", "warn"),
    note("A file of this name exists."),
    button("Replace it", replace, "small", `Replace ${file.name}`),
  ],
  failed: (it) => [badge("Failed", "bad"), note(it.message)],
};

/** Returns the attributes of an element on which files can be dropped. `take` gets them. */
export function dropTarget(take) {
  const ondrop = (event) => {
    event.preventDefault();
    const items = [...event.dataTransfer.items].filter((it) => it.kind === "file");
    const files = items.filter((it) => !it.webkitGetAsEntry()?.isDirectory);
    if (files.length < items.length) toast('Upload folders with "holdfast cp -r".');
    if (files.length) take(files.map((it) => it.getAsFile()));
  };
  return { ondrop, ondragover: (event) => event.preventDefault() };
}

/** Without a response there is no `code`, and the server may have received the whole file. */
function outcomeOf({ file: { name }, state, code, message }) {
  if (state === "done") return `${name} was uploaded.`;
  if (code) return `${name} was not uploaded. ${message}`;
  return `The upload of ${name} was interrupted. If all of it had arrived, it is still stored.`;
}

export function upload(volume, folder, dropped = []) {
  const [rows, list, closing] = [[], h("div.uploads"), new AbortController()];
  let [queue, drawTimer] = [Promise.resolve(), null];

  function draw() {
    drawTimer = null;
    const columns = [
      { name: "File", style: "name", cell: ({ file }) => [file.name, note(bytes(file.size))] },
      { name: "State", style: "name", cell: (it) => STATES[it.state](it, () => replace(it)) },
    ];
    const done = rows.filter((it) => it.state === "done").length;
    // A table shows only its first rows, so those that need attention come first.
    const shown = rows.toSorted((a, b) => (a.state === "done") - (b.state === "done"));
    patch(
      list,
      rows.length > 0 && [
        table({ name: "uploads", columns, rows: shown, key: (it) => it.number }),
        h("p.muted", { role: "status" }, `Uploaded ${done} of ${counted(rows.length, "file")}.`),
      ],
    );
  }

  const replace = (row) => row.state === "exists" && enqueue(row, "yes");

  function enqueue(row, replace = "") {
    const update = (changes) => {
      Object.assign(row, changes, { isUnseen: !dialog.open }); // Its close event comes later.
      drawTimer ??= setTimeout(draw, DRAW_MS); // Drawing takes longer than a small upload.
    };
    const target = { volume, path: folder + row.file.name, replace };
    update({ state: "waiting" });
    queue = queue.then(async () => {
      try {
        if (dialog.open) await post("file/check", { ...target, size: String(row.file.size) });
        if (!dialog.open) return;
        update({ state: "sending", sent: 0 });
        const onprogress = ({ loaded }) => update({ sent: loaded });
        await postFile("file/upload", target, row.file, closing.signal, onprogress);
        update({ state: "done" });
      } catch ({ code, message }) {
        update({ state: code === "already_exists" ? "exists" : "failed", code, message });
      }
    });
  }

  function add(files) {
    for (const file of files) {
      rows.push({ file, number: rows.length + 1 });
      enqueue(rows.at(-1));
    }
  }

  const onchange = ({ target }) => {
    add(target.files);
    target.value = "";
  };
  const input = field("Files", "files", { type: "file", multiple: true, hint: HINT, onchange });
  const dialog = show(`Upload to ${volume}/${folder}`, [input, list]);
  Object.assign(dialog, dropTarget(add)).addEventListener("close", async () => {
    const last = rows.find((it) => it.state === "sending" || it.isUnseen);
    const waiting = rows.filter((it) => it.state === "waiting").length;
    if (last && last.sent < last.file.size) closing.abort();
    if (last) await queue;
    const cancelled = waiting > 0 && `The upload of ${counted(waiting, "file")} was cancelled.`;
    if (last || cancelled) toast([last && `${outcomeOf(last)} `, cancelled]);
    reload();
  });
  add(dropped);
}
