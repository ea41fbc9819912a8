// The addresses of the gateways, and a snippet for each kind of client.

import { get } from "../api.js";
import { h } from "../dom.js";
import { button, copyButton, heading, notice, picker, reload, section, url } from "../widgets.js";

const code = (text) => h("code", text);

export const connect = {
  title: "Connect",
  load: (parameters) => get("gateways", parameters),
  render({ clients, volumes, volume }) {
    const urlOf = (name) => url("connect", { volume: name });
    return [
      heading(
        "Connect",
        "The cluster's addresses, with a snippet for each kind of client.",
        volumes.length > 1 && picker("Volume", volumes, volume, urlOf),
        button("Refresh", reload),
      ),
      notice(
        "info",
        ["Put an access key's token into ", code("HOLDFAST_API_KEY"), ", its ID into "],
        [code("HOLDFAST_ACCESS_KEY_ID"), " and its secret into "],
        [code("HOLDFAST_SECRET_ACCESS_KEY"), ". For a local cluster, "],
        [code('eval "$(holdfast env)"'), " sets all three."],
        clients.some((it) => it.addresses.some(([, tls]) => tls)) && [
          [" Get the CA's certificate ", code("ca.pem"), " from your operator. A gateway that "],
          "listens on all interfaces appears under its host's name: if you reach it under another ",
          "name, as through a load balancer, use that one.",
        ],
      ),
      clients.map(client),
    ];
  },
};

function client({ title, gateway, addresses, snippet, is_local: isLocal }) {
  if (!snippet) {
    const further = gateway === "iceberg" ? " --s3-url S3_GATEWAY_URL" : "";
    const command = code(`holdfast gateway ${gateway} --token file:gateway.token${further}`);
    const advice = ["No gateway has announced itself. An operator starts one with ", command, "."];
    return section(title, h("p.card.muted", advice));
  }
  const listed = addresses.map(([address, tls]) => (tls ? `${address} (TLS)` : address));
  const select = (it) =>
    getSelection().selectAllChildren(it.closest("section").querySelector("pre"));
  return section(
    [title, copyButton(`the snippet for ${title}`, snippet, select)],
    h(
      "div.card.snippet",
      h(
        "p",
        [gateway ? "Gateways: " : "Metadata nodes: ", code(listed.join(", "))],
        isLocal && h("span.muted", " · Reachable only from the same machine"),
      ),
      h("pre", { tabindex: 0 }, new Text(snippet)),
    ),
  );
}
