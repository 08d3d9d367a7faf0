// The exchange list, and the detail view of an exchange with its bindings.

import { call, path } from "./api.js";
import { count, exchangeName, h, viewUrl } from "./dom.js";
import { List, VHOST_COLUMN } from "./lists.js";
import {
  actionButton, badge, badges, button, callout, card, confirm, definitionList, dialogForm, emptyState, nameLink, nameText, pairs, rateCell,
  readTable, routingKey, table,
} from "./components.js";
import { vhostField } from "./pickers.js";
import { publishForm } from "./publishing.js";

const TYPES = ["direct", "fanout", "topic", "headers"];

const apiName = (name) => (name === "" ? "amq.default" : name);
const rateOf = (name) => (each) => rateCell(each.message_stats?.[`${name}_details`]?.rate);
const historyUrl = ({ vhost, name }) => `#/messages?${new URLSearchParams({ vhost, exchange: apiName(name) })}`;
const alternateOf = (each) => each.arguments?.["alternate-exchange"] ?? each.effective_policy_definition?.["alternate-exchange"];

function features(each) {
  return [
    each.durable && badge("durable"),
    each.auto_delete && badge("auto-delete"),
    each.internal && badge("internal"),
    typeof alternateOf(each) === "string" && badge("alternate", null, `Unroutable messages go to ${alternateOf(each)}`),
  ];
}

function declare(page) {
  dialogForm({
    title: "Declare an exchange",
    fields: [
      { name: "name", title: "Name", required: true },
      { name: "type", title: "Type", choices: TYPES, half: true },
      { ...vhostField(), half: true },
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
  hidden: { applies: (each) => each.name.startsWith("amq.") && !each.message_stats?.publish_in, title: "idle built-in exchange" },
  columns: [
    { title: "Name", sort: "name", cell: (each) => nameLink(exchangeName(each.name), viewUrl("exchanges", each.vhost, each.name)) },
    VHOST_COLUMN,
    { title: "Type", sort: "type", cell: (each) => badge(each.type, "info") },
    { title: "Features", cell: (each) => badges(features(each)), optional: true },
    { title: "In", sort: "message_stats.publish_in_details.rate", cell: rateOf("publish_in"), number: true, optional: true },
    { title: "Out", sort: "message_stats.publish_out_details.rate", cell: rateOf("publish_out"), number: true, optional: true },
    { title: "", cell: (each) => h("a", { href: historyUrl(each) }, "Messages"), class: "actions", optional: true },
  ],
});

export const exchanges = {
  title: () => "Exchanges",
  paths: (_, page) => [list.path(page)],
  actions: (page) => page.may("configure") && button("Declare an exchange …", () => declare(page), "main"),
  show: (page) => list.show(page),
};

// -- Exchange details

function unbind(page, vhost, each) {
  const kind = each.destination_type === "queue" ? "q" : "e";
  // A browser removes "." and ".." from a URL. The broker unescapes this key twice.
  const key = each.properties_key.replaceAll(".", "%2E");
  const apiPath = path("bindings", vhost, "e", each.source, kind, each.destination, key);
  confirm(`Remove the binding to ${each.destination} with routing key “${each.routing_key}”?`, "Remove", async () => {
    await call("DELETE", apiPath);
    page.refresh();
  });
}

function bind(page, vhost, name) {
  dialogForm({
    title: `Add a binding from ${name}`,
    fields: [
      { name: "kind", title: "Destination type", choices: [["q", "Queue"], ["e", "Exchange"]], half: true },
      { name: "to", title: "Destination name", required: true, half: true },
      { name: "key", title: "Routing key" },
      { name: "arguments", title: "Arguments", kind: "long" },
    ],
    action: "Bind",
    act: ({ kind, to, key, arguments: text }) =>
      call("POST", path("bindings", vhost, "e", name, kind, to), { routing_key: key, arguments: readTable(text) }),
  });
}

async function remove(page, { vhost, name }) {
  const apiPath = path("exchanges", vhost, name);
  async function review() {
    const [{ type, messages_delayed: held }, bindings] = await Promise.all([call("GET", apiPath), call("GET", `${apiPath}/bindings/source`)]);
    const text = `This ${type} exchange has ${count(bindings.length, "binding")}.`;
    const loss = held > 0 && callout("warn", `This also deletes the delayed messages or jobs that it holds: ${count(held)} now.`);
    return h("div", { key: `${text} ${Boolean(loss)}` }, h("p", null, text), loss);
  }
  async function act() {
    await call("DELETE", apiPath);
    page.go("#/exchanges");
  }
  confirm(`Delete exchange ${name}?`, "Delete", act, { review, reviewed: await review() });
}

function summary(found) {
  const stats = found.message_stats ?? {};
  const alternate = alternateOf(found);
  const traffic = (name) => [count(stats[name], "message"), ", ", rateOf(name)(found)];
  const settings = definitionList([
    ["Virtual host", nameText(found.vhost)],
    typeof alternate === "string" && ["Alternate exchange", nameLink(exchangeName(alternate), viewUrl("exchanges", found.vhost, alternate))],
    ["Arguments", pairs(found.arguments) ?? h("span", { class: "muted" }, "none")],
    found.messages_delayed !== undefined && ["Delayed messages", count(found.messages_delayed)],
    found.policy && ["Policy", nameLink(found.policy, "#/policies")],
  ]);
  return h(
    "div",
    { class: "columns" },
    card("Traffic", definitionList([["In", traffic("publish_in")], ["Out", traffic("publish_out")]])),
    card("Settings", settings),
  );
}

function bindingsOf(page, found, bindings) {
  const { vhost, name } = found;
  const destination = (each) => [
    nameLink(each.destination, viewUrl(`${each.destination_type}s`, vhost, each.destination)),
    each.destination_type === "exchange" && [" ", badge("exchange")],
  ];
  const consequence =
    name === "" ? "The default exchange routes to each queue by its name."
    : alternateOf(found) ? "Messages go to the alternate exchange."
    : "Messages published to this exchange are unroutable.";
  const mayBind = (to) => name !== "" && page.may("read", vhost, name) && page.may("write", vhost, to);
  return [
    h("div", { class: "bar section-head" }, h("h2", null, "Bindings"), mayBind() && button("Add binding …", () => bind(page, vhost, name))),
    table({
      label: "Bindings",
      rows: bindings,
      key: (each) => `${each.destination_type} ${each.destination} ${each.properties_key}`,
      stacked: true,
      empty: emptyState("No bindings.", consequence),
      columns: [
        { title: "Destination", cell: destination },
        { title: "Routing key", cell: (each) => routingKey(each.routing_key) },
        bindings.some((each) => pairs(each.arguments)) && { title: "Arguments", cell: (each) => pairs(each.arguments) },
        mayBind() && { title: "", cell: (each) => mayBind(each.destination) && button("Remove …", () => unbind(page, vhost, each), "small"), class: "actions" },
      ].filter(Boolean),
    }),
  ];
}

const dataOf = (page) => exchange.paths(page.names).map((each) => page.data(each));

export const exchange = {
  title: ([, name = ""]) => exchangeName(name),
  paths: ([vhost, name = ""]) => {
    const apiPath = path("exchanges", vhost, apiName(name));
    return [apiPath, `${apiPath}/bindings/source`];
  },
  badges(page) {
    const [found] = dataOf(page);
    return found && badges(badge(found.type, "info"), features(found));
  },
  actions(page) {
    const [found] = dataOf(page);
    if (!found) return null;
    const { vhost, name } = found;
    return [
      page.may("write", vhost, name) && button("Publish …", () => publishForm(page, vhost, { exchange: name }), "main"),
      page.may("read", vhost) && h("a", { class: "button", href: historyUrl(found) }, "Message history"),
      h("a", { class: "button", href: `#/try?${new URLSearchParams({ vhost, exchange: name })}` }, "Test routing"),
      name !== "" && !name.startsWith("amq.") && page.may("configure", vhost, name) && actionButton(page, "Delete exchange …", () => remove(page, found), "danger"),
    ];
  },
  show(page) {
    const [vhost, name] = page.names;
    const [found, bindings] = dataOf(page);
    if (!found) return page.missing(exchange.paths(page.names)[0], `Exchange ${name} does not exist in virtual host ${vhost}.`);
    return [summary(found), bindings && bindingsOf(page, found, bindings)];
  },
};
