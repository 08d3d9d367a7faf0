// The connection list, and the detail view of a connection with its channels.

import { call, path } from "./api.js";
import { count, h, viewUrl, rate, size } from "./dom.js";
import { List } from "./lists.js";
import { button, confirm, definitionList, table } from "./components.js";

const client = (each) => {
  const properties = each.client_properties ?? {};
  return each.user_provided_name ?? properties.connection_name ?? [properties.product, properties.version].filter(Boolean).join(" ");
};

function close(name, onClosed) {
  confirm(`Close connection ${name}?`, "Close", async () => {
    await call("DELETE", path("connections", name));
    onClosed?.();
  });
}

const list = new List({
  apiPath: "connections",
  noun: "connection",
  sort: "name",
  key: (each) => each.name,
  columns: [
    { title: "Name", sort: "name", cell: (each) => h("a", { href: viewUrl("connections", each.name) }, each.name) },
    { title: "Client", cell: client },
    { title: "User", sort: "user", cell: (each) => each.user, optional: true },
    { title: "State", sort: "state", cell: (each) => each.state },
    { title: "Channels", sort: "channels", cell: (each) => count(each.channels), number: true },
    { title: "", cell: (each) => button("Close …", () => close(each.name)), optional: true },
  ],
});

export const connections = {
  title: () => "Connections",
  paths: (_, page) => [list.path(page)],
  show: (page) => list.show(page),
};

export const connection = {
  title: ([name]) => name,
  paths: ([name]) => [path("connections", name), path("connections", name, "channels")],
  show(page) {
    const [name] = page.names;
    const [first, second] = connection.paths(page.names);
    const found = page.data(first);
    if (!found) return page.missing(first, "This connection is closed.");
    return [
      h("div", { class: "bar" }, button("Close connection …", () => close(name, () => page.go("#/connections")), "danger")),
      definitionList([
        ["Client", client(found)],
        ["User", `${found.user} in virtual host ${found.vhost}`],
        ["Protocol", found.protocol],
        ["State", found.state],
        found.connected_at ? ["Connected", new Date(found.connected_at).toLocaleString()] : null,
        found.timeout === undefined ? null : ["Heartbeat", `${found.timeout} s`],
        found.recv_oct === undefined ? null : ["Traffic", `${size(found.recv_oct)} from the client, ${size(found.send_oct)} to the client`],
        found.ssl ? ["TLS", `${found.ssl_protocol ?? ""} ${found.ssl_cipher ?? ""}`] : null,
      ]),
      table({
        caption: "Channels",
        rows: page.data(second) ?? [],
        key: (each) => each.number,
        empty: "none",
        columns: [
          { title: "Number", cell: (each) => count(each.number), number: true },
          { title: "Consumers", cell: (each) => count(each.consumer_count), number: true },
          { title: "Prefetch", cell: (each) => count(each.prefetch_count), number: true },
          { title: "Unacked", cell: (each) => count(each.messages_unacknowledged), number: true },
          { title: "Unconfirmed", cell: (each) => count(each.messages_unconfirmed), number: true },
          { title: "Publish rate", cell: (each) => rate(each.message_stats?.publish_details?.rate), number: true, optional: true },
        ],
      }),
    ];
  },
};
