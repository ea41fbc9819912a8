import { get, post } from "../api.js";
import { field, valuesOf } from "../dialogs.js";
import { h } from "../dom.js";
import { bytes, count, counted } from "../format.js";
import { table } from "../table.js";
import { button, empty, heading, muted, notice, redraw } from "../widgets.js";

const EXAMPLES = {
  Tables: "SHOW TABLES",
  "Largest files": "SELECT volume, path, size, mtime FROM system.files ORDER BY size DESC LIMIT 20",
};
const NUMERIC = /^(u?int|float|double|decimal)/;
const DOWNLOAD_MS = 60_000;
const outcomes = new WeakMap(); // By session, so that the next user sees nothing of it.

export const query = {
  title: "Query",
  load: () => get("volumes"),
  // A link's statement only fills the field, because it could change data.
  render(volumes, { statement: linked }, session) {
    if (linked && outcomes.get(session)?.linked !== linked) outcomes.delete(session);
    const outcome = outcomes.get(session) ?? {};
    const run = async (form) => {
      if (outcomes.get(session)?.isRunning || !form.reportValidity()) return;
      const values = valuesOf(form);
      const show = (state) => {
        outcomes.set(session, { ...values, ...state, linked });
        redraw();
      };
      show({ isRunning: true });
      await post("query", values).then(
        (result) => show({ result }),
        (error) => show({ error }),
      );
    };
    const example = ([name, statement]) =>
      button(name, ({ target: { form } }) => {
        form.elements.statement.value = statement;
        run(form);
      });
    const onkeydown = ({ key, ctrlKey, metaKey, target }) => {
      if (key === "Enter" && (ctrlKey || metaKey)) run(target.form);
    };
    const onsubmit = (event) => {
      event.preventDefault();
      run(event.target);
    };
    return [
      heading("Query", "SQL on tables, files, topics and the audit log. Ctrl+Enter runs it."),
      h(
        "form.query",
        { onsubmit, "data-key": "form" },
        field("Statement", "statement", {
          tag: "textarea",
          rows: 6,
          required: true,
          value: outcome.statement ?? linked,
          placeholder: "SELECT * FROM 'holdfast://volume/path/*.parquet' LIMIT 100",
          onkeydown,
        }),
        h(
          "div.actions",
          field("Default volume", "volume", {
            tag: "select",
            options: [["", "None"], ...volumes.map(({ name }) => [name, name])],
            value: outcome.volume ?? "",
          }),
          h("button.primary", { disabled: Boolean(outcome.isRunning) }, "Run"),
          Object.entries(EXAMPLES).map(example),
        ),
      ),
      outcome.isRunning && h("div.loading", { role: "status" }, "Running…"),
      outcome.error && notice("bad", outcome.error.message),
      outcome.result?.warnings.map((text) => notice("warn", text)),
      outcome.result && resultOf(outcome.result),
    ];
  },
};

function download(text) {
  const href = URL.createObjectURL(new Blob([text], { type: "text/csv" }));
  h("a", { href, download: "result.csv" }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
}

function resultOf({ columns, rows, row_count, is_truncated, seconds, spreadsheet, ...cost }) {
  const isComplete = !is_truncated && rows.length === row_count;
  const summary = is_truncated
    ? `The first ${count(rows.length)} rows of a large result. "holdfast sql" returns all of them.`
    : `${isComplete ? "" : `The first ${count(rows.length)} of `}${counted(row_count, "row")} in ` +
      `${seconds.toFixed(2)} s; ${bytes(cost.scanned_bytes)} scanned, ` +
      `${bytes(cost.returned_bytes)} returned.`;
  return [
    h("p.muted.query-summary", { role: "status", "data-key": "summary" }, summary),
    spreadsheet &&
      h(
        "p",
        button("Download for spreadsheets", () => download(spreadsheet)),
      ),
    rows.length
      ? table({
          name: "result",
          columns: columns.map(({ name, type }, index) => ({
            name,
            style: NUMERIC.test(type) ? "number" : "",
            cell: ([row]) => row[index] ?? muted("NULL"),
          })),
          rows: rows.map((row, number) => [row, number]),
          key: ([, number]) => `row ${number}`,
        })
      : empty("No rows"),
  ];
}
