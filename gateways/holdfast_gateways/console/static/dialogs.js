// Modal dialogs, and the short messages that confirm an action.

import { h, patch } from "./dom.js";
import { button, copyButton, notice, reload } from "./widgets.js";

const TOAST_MS = 5000;
let toastTimer;

export function toast(text) {
  const element = document.getElementById("toast");
  patch(element, h("div", text));
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => patch(element), TOAST_MS);
}

/** Returns a function that awaits `action`, and shows the error that it throws as a toast. */
export function reporting(action) {
  return () => action().catch((error) => toast(error.message));
}

function open(title, content, style = "") {
  const dialog = h(
    `dialog.${style}`,
    { "aria-label": title, onclose: () => dialog.remove() },
    h("h2", title),
    content,
  );
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

export function show(title, content, ...actions) {
  const close = h("button", { autofocus: true, onclick: () => dialog.close() }, "Close");
  const dialog = open(title, [content, h("div.actions", actions, close)], "wide");
  return dialog;
}

export function field(label, name, { hint, tag = "input", options = [], ...attributes } = {}) {
  const choices = options.map(([value, text]) =>
    h("option", { value, selected: value === attributes.value }, text),
  );
  const id = `${attributes.form ?? "field"}-${name}`;
  const described = hint ? `${id}-hint` : null;
  return h(
    "div.field",
    h("label", { for: id }, label),
    h(
      tag,
      {
        id,
        name,
        autocomplete: "off",
        spellcheck: "false",
        "aria-describedby": described,
        ...attributes,
      },
      tag === "textarea" ? new Text(attributes.value ?? "") : choices,
    ),
    hint && h("small.muted", { id: described }, hint),
  );
}

/** Returns a form's fields. The values of checkboxes with one name become lines. */
export function valuesOf(form) {
  const data = new FormData(form);
  return Object.fromEntries([...data.keys()].map((name) => [name, data.getAll(name).join("\n")]));
}

/** Returns a form that awaits `submit(values)`, and shows the error that it throws. */
export function form(content, buttons, submit) {
  const errors = h("div");
  async function onsubmit(event) {
    event.preventDefault();
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    patch(errors);
    try {
      await submit(valuesOf(element));
    } catch (error) {
      patch(errors, notice("bad", error.message));
    }
    element.ariaBusy = null;
  }
  const element = h("form", { onsubmit }, content, errors, h("div.actions", buttons));
  return element;
}

/** Asks for values or for confirmation. `done(result, values)` follows a successful `submit`. */
export function ask({ title, content, action, isDangerous, submit, done }) {
  const cancel = button("Cancel", () => dialog.close());
  const confirm = h(isDangerous ? "button.danger" : "button.primary", action);
  const dialog = open(
    title,
    form(content, [cancel, confirm], async (values) => {
      const result = await submit(values);
      dialog.close();
      reload();
      done(result, values);
    }),
  );
}

/** `secrets` are [label, text]. */
export function showSecrets(title, ...secrets) {
  const rows = secrets.map(([label, text], index) => {
    const row = field(label, `secret-${index}`, { value: text, readonly: true });
    const select = () => row.querySelector("input").select();
    return h("div.secret", row, copyButton(label, text, select));
  });
  show(title, [notice("warn", "Copy it now. It cannot be shown again."), rows]);
}
