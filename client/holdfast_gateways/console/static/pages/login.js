import { logIn } from "../api.js";
import { field, form } from "../dialogs.js";
import { h } from "../dom.js";
import { facts, notice } from "../widgets.js";

export function loginPage(message, enter) {
  const fields = [
    field("Key or token", "key", { type: "password", required: true }),
    h(
      "details",
      h("summary", "Name the tenant"),
      field("Tenant", "tenant", {
        hint: "Needed for an API key in a cluster of over 256 tenants.",
      }),
    ),
  ];
  return h(
    "main.login",
    h("div.brand", h("img", { src: "icon.svg", alt: "" }), "Holdfast"),
    h(
      "div.card",
      h("h1", "Log in"),
      message && notice("warn", message),
      form(fields, h("button.primary", "Log in"), async (values) => enter(await logIn(values))),
    ),
    facts(
      ["Operators", ["Use the token that ", h("code", "holdfast admin-token"), " prints."]],
      [
        "Tenants",
        [
          "Use your API key or an access key's token. For a local cluster, ",
          h("code", "holdfast env"),
          " prints the API key.",
        ],
      ],
    ),
  );
}
