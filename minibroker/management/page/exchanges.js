// The exchange list, and the detail view of an exchange with its bindings.

import { call, path } from "./api.js";
import { count, exchangeName, h, viewUrl } from "./dom.js";
import { List } from "./lists.js";
import { dialogForm, button, confirm, definitionList, readTable, table } from "./components.js";
import { publishForm } from "./publishing.js";

const TYPES = ["direct", "fanout", "topic", "headers"];

function declare(page) {
  dialogForm({
    title: "Declare an exchange",
    fields: [
      { name: "vhost", title: "Virtual host", value: "/", required: true },
      { name: "name", title: "Name", required: true },
      { name: "type", title: "Type", choices: TYPES },
      { name: "durable", title: "Durable", kind: "checkbox", value: true },
      { name: "arguments", title: "Arguments", kind: "long", hint: "Example: alternate-exchange = unrouted" },
    ],
    action: "Declare",
    async act({ vhost, name, type, durable, arguments: text }) {
      await call("PUT", path("exchanges", vhost, name), { type, durable, arguments: readTable(text) });
      page.go(viewUrl("exchanges", vhost, name));
    },
  });
}

const list = new List({
  apiPath: "exchanges",
  noun: "exchange",
  sort: "name",
  key: (each) => `${each.vhost}/${each.name}`,
  above: (page) => h("div", { class: "bar" }, button("Declare an exchange …", () => declare(page))),
  columns: [
    { title: "Name", sort: "name", cell: (each) => h("a", { href: viewUrl("exchanges", each.vhost, each.name) }, exchangeName(each.name)) },
    { title: "Virtual host", sort: "vhost", cell: (each) => each.vhost, optional: true },
    { title: "Type", sort: "type", cell: (each) => each.type },
    { title: "Durable", cell: (each) => (each.durable ? "yes" : "no"), optional: true },
  ],
});

export const exchanges = {
  title: () => "Exchanges",
  paths: (_, page) => [list.path(page)],
  show: (page) => list.show(page),
};

// -- Exchange details

const apiName = (name) => (name === "" ? "amq.default" : name);

function unbind(page, vhost, each) {
  const kind = each.destination_type === "queue" ? "q" : "e";
  const apiPath = path("bindings", vhost, "e", each.source, kind, each.destination, each.properties_key);
  confirm(`Remove the binding to ${each.destination} with routing key “${each.routing_key}”?`, "Remove", async () => {
    await call("DELETE", apiPath);
    page.refresh();
  });
}

function bind(page, vhost, name) {
  dialogForm({
    title: `Add a binding from ${name}`,
    fields: [
      { name: "kind", title: "Destination type", choices: [["q", "Queue"], ["e", "Exchange"]] },
      { name: "to", title: "Destination name", required: true },
      { name: "key", title: "Routing key" },
      { name: "arguments", title: "Arguments", kind: "long" },
    ],
    action: "Bind",
    act: ({ kind, to, key, arguments: text }) =>
      call("POST", path("bindings", vhost, "e", name, kind, to), { routing_key: key, arguments: readTable(text) }),
  });
}

export const exchange = {
  title: ([, name]) => exchangeName(name),
  paths: ([vhost, name]) => {
    const apiPath = path("exchanges", vhost, apiName(name));
    return [apiPath, `${apiPath}/bindings/source`];
  },
  show(page) {
    const [vhost, name] = page.names;
    const [first, second] = exchange.paths(page.names);
    const found = page.data(first);
    if (!found) return page.missing(first, `Exchange ${name} does not exist in virtual host ${vhost}.`);
    const bindings = page.data(second) ?? [];
    const deletable = name !== "" && !name.startsWith("amq.");
    return [
      h(
        "div",
        { class: "bar" },
        button("Publish …", () => publishForm(page, vhost, { exchange: name }), "main"),
        h("a", { class: "button", href: `#/try?vhost=${encodeURIComponent(vhost)}&exchange=${encodeURIComponent(name)}` }, "Test routing"),
        name !== "" && button("Add binding …", () => bind(page, vhost, name)),
        deletable &&
          button(
            "Delete exchange …",
            () =>
              confirm(`Delete exchange ${name} and its ${count(bindings.length, "binding")}?`, "Delete", async () => {
                await call("DELETE", path("exchanges", vhost, name));
                page.go("#/exchanges");
              }),
            "danger",
          ),
      ),
      definitionList([
        ["Type", `${found.type}${found.durable ? ", durable" : ""}${found.internal ? ", internal" : ""}${found.auto_delete ? ", auto-delete" : ""}`],
        Object.keys(found.arguments).length ? ["Arguments", h("code", null, JSON.stringify(found.arguments))] : null,
        found.policy ? ["Policy", found.policy] : null,
      ]),
      h("h2", null, "Bindings"),
      table({
        rows: bindings,
        key: (each) => `${each.destination_type} ${each.destination} ${each.properties_key}`,
        empty: "No bindings: messages published to this exchange are unroutable.",
        columns: [
          {
            title: "Destination",
            cell: (each) => [
              each.destination_type === "exchange" && "exchange ",
              h("a", { href: viewUrl(`${each.destination_type}s`, vhost, each.destination) }, each.destination),
            ],
          },
          { title: "Routing key", cell: (each) => h("code", null, each.routing_key) },
          { title: "Arguments", cell: (each) => h("code", null, JSON.stringify(each.arguments)), optional: true },
          { title: "", cell: (each) => name !== "" && button("Remove …", () => unbind(page, vhost, each)) },
        ],
      }),
    ];
  },
};
