import { beginSignOn, get, logIn } from "../api.js";
import { field, form } from "../dialogs.js";
import { h } from "../dom.js";
import { facts, notice } from "../widgets.js";

function signOnForm({ role }) {
  const options = { value: role, required: true, hint: "Written as TENANT/NAME." };
  const button = h("button.primary", "Continue with single sign-on");
  return form([field("Role", "role", options)], button, beginSignOn);
}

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
  const withKey = form(fields, h("button.primary", "Log in"), async (values) =>
    enter(await logIn(values)),
  );
  get("sign-on").then(
    (offer) => offer && withKey.before(signOnForm(offer), h("p.muted", "Or log in with a key:")),
    () => {}, // An attempt to log in reports that the server does not respond.
  );
  return h(
    "main.login",
    h("div.brand", h("img", { src: "icon.svg", alt: "" }), "Holdfast"),
    h("div.card", h("h1", "Log in"), message && notice("warn", message), withKey),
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
