// Functions with their lag, failures and lost events, and triggers.

import { get, post } from "../api.js";
import { ask, toast } from "../dialogs.js";
import { h } from "../dom.js";
import { count, counted, dotted } from "../format.js";
import { nameColumn, namedTable, numberColumn, table } from "../table.js";
import { badge, button, heading, link, note, section } from "../widgets.js";

const NO_FUNCTIONS = ["No functions yet", "Start some with holdfast function run pipeline.py."];

function state(problem, ...otherwise) {
  return problem ? [badge("Stopped", "bad"), note(problem)] : otherwise;
}

function functionState(it) {
  if (it.lost && it.problem) return [badge("Losing events", "bad"), note(it.problem)];
  return it.failures
    ? state(it.problem, badge("Has failures", "warn"), note(it.last_error))
    : state(it.problem, it.lag ? badge("Behind") : badge("Up to date", "good"));
}

const FUNCTION_COLUMNS = [
  nameColumn("Function", (it) => [
    link(it.name, "topic", { topic: `fn.${it.name}` }),
    note(it.source),
  ]),
  numberColumn("Lag", (it) => it.lag),
  numberColumn("Failures", (it) => it.failures),
  numberColumn("Lost", (it) => it.lost),
  { name: "State", style: "name", cell: functionState },
  {
    name: "Actions",
    style: "buttons",
    cell: (it) => it.failures > 0 && button("Replay", () => replay(it), "small"),
  },
];
const TRIGGER_COLUMNS = [
  nameColumn("Trigger", (it) => [it.name, note(it.source)]),
  { name: "Topic", style: "optional", cell: (it) => link(it.topic, "topic", { topic: it.topic }) },
  numberColumn("Events", (it) => it.events),
  numberColumn("Backlog", (it) => it.backlog),
  {
    name: "State",
    style: "name",
    cell: (it) =>
      state(
        it.problem,
        badge(it.is_scanning ? "Scanning" : "Active", "good"),
        note(it.overflows > 0 && counted(it.overflows, "overflow")),
      ),
  },
];

export const functions = {
  title: "Functions",
  isLive: true,
  load: () => get("functions"),
  render: ({ functions: rows, triggers }) => [
    heading(
      "Functions",
      dotted(counted(rows.length, "function"), counted(triggers.length, "trigger")),
    ),
    namedTable("functions", FUNCTION_COLUMNS, rows, ...NO_FUNCTIONS),
    section(
      "Triggers",
      table({
        name: "triggers",
        columns: TRIGGER_COLUMNS,
        rows: triggers,
        search: (it) => `${it.name} ${it.source} ${it.topic}`,
        none: ["No triggers yet", "A trigger publishes changes or a schedule to a topic."],
      }),
    ),
  ],
};

function replay({ name, failures }) {
  ask({
    title: `Replay the failures of ${name}?`,
    action: "Replay",
    content: h("p", `The function is called again for ${counted(failures, "event")}.`),
    submit: () => post("functions/replay", { name }),
    done: ({ events }) => toast(`Queued again: ${count(events)}.`),
  });
}
