// The queue list, and the detail view of a queue with its messages.

import { call, path } from "./api.js";
import { count, h, viewUrl, rate, size } from "./dom.js";
import { List } from "./lists.js";
import { Messages } from "./messages.js";
import { dialogForm, button, confirm, definitionList, readTable, table } from "./components.js";
import { publishForm } from "./publishing.js";

const COLUMNS =
  "name,vhost,type,messages,messages_ready,messages_unacknowledged,consumers," +
  "message_stats.publish_details.rate,message_stats.deliver_get_details.rate";

const rateOf = (name) => (queue) => rate(queue.message_stats?.[`${name}_details`]?.rate);

function declare(page) {
  dialogForm({
    title: "Declare a queue",
    fields: [
      { name: "vhost", title: "Virtual host", value: "/", required: true },
      { name: "name", title: "Name", required: true },
      { name: "type", title: "Type", choices: ["classic", "quorum", "stream"] },
      { name: "durable", title: "Durable", kind: "checkbox", value: true },
      { name: "arguments", title: "Arguments", kind: "long", hint: "Example: x-message-ttl = 60000" },
    ],
    action: "Declare",
    async act({ vhost, name, type, durable, arguments: text }) {
      const body = { durable, arguments: { "x-queue-type": type, ...readTable(text) } };
      await call("PUT", path("queues", vhost, name), body);
      page.go(viewUrl("queues", vhost, name));
    },
  });
}

const list = new List({
  apiPath: "queues",
  fields: COLUMNS,
  noun: "queue",
  sort: "name",
  key: (each) => `${each.vhost}/${each.name}`,
  above: (page) => h("div", { class: "bar" }, button("Declare a queue …", () => declare(page))),
  columns: [
    { title: "Name", sort: "name", cell: (each) => h("a", { href: viewUrl("queues", each.vhost, each.name) }, each.name) },
    { title: "Virtual host", sort: "vhost", cell: (each) => each.vhost, optional: true },
    { title: "Type", sort: "type", cell: (each) => each.type, optional: true },
    { title: "Ready", sort: "messages_ready", cell: (each) => count(each.messages_ready), number: true },
    { title: "Unacked", sort: "messages_unacknowledged", cell: (each) => count(each.messages_unacknowledged), number: true },
    { title: "Consumers", sort: "consumers", cell: (each) => count(each.consumers), number: true },
    { title: "Publish rate", sort: "message_stats.publish_details.rate", cell: rateOf("publish"), number: true, optional: true },
    { title: "Delivery rate", sort: "message_stats.deliver_get_details.rate", cell: rateOf("deliver_get"), number: true, optional: true },
  ],
});

export const queues = {
  title: () => "Queues",
  paths: (_, page) => [list.path(page)],
  show: (page) => list.show(page),
};

// -- Queue details

function consumersOf(queue) {
  return table({
    caption: "Consumers",
    rows: queue.consumer_details ?? [],
    key: (each) => each.consumer_tag,
    empty: "none",
    columns: [
      { title: "Tag", cell: (each) => each.consumer_tag },
      { title: "Connection", cell: (each) => each.channel_details?.connection_name ?? "" },
      { title: "Prefetch", cell: (each) => count(each.prefetch_count), number: true },
      { title: "Manual ack", cell: (each) => (each.ack_required ? "yes" : "no"), optional: true },
    ],
  });
}

function bindingsOf(bindings, vhost) {
  return table({
    caption: "Bindings",
    rows: bindings.filter((each) => each.source !== ""),
    key: (each) => `${each.source} ${each.properties_key}`,
    empty: "none (only the default exchange routes to this queue, by its name)",
    columns: [
      { title: "Exchange", cell: (each) => h("a", { href: viewUrl("exchanges", vhost, each.source) }, each.source) },
      { title: "Routing key", cell: (each) => h("code", null, each.routing_key) },
      { title: "Arguments", cell: (each) => h("code", null, JSON.stringify(each.arguments)), optional: true },
    ],
  });
}

function remove(page, vhost, queue) {
  const text = `Delete queue ${queue.name} and its ${count(queue.messages, "message")}?`;
  confirm(text, "Delete", async () => {
    await call("DELETE", path("queues", vhost, queue.name));
    page.go("#/queues");
  });
}

export const queue = {
  title: ([, name]) => name,
  paths: ([vhost, name]) => [path("queues", vhost, name), path("queues", vhost, name, "bindings")],
  show(page) {
    const [vhost, name] = page.names;
    const [first, second] = queue.paths(page.names);
    const found = page.data(first);
    if (!found) return page.missing(first, `Queue ${name} does not exist in virtual host ${vhost}.`);
    const stats = found.message_stats ?? {};
    page.state.messages ??= new Messages(page, vhost, name);
    page.state.messages.follow(JSON.stringify([found.messages, stats.publish, stats.deliver_get, stats.ack]));
    const bindings = page.data(second) ?? [];
    return [
      h(
        "div",
        { class: "bar" },
        button("Publish …", () => publishForm(page, vhost, { key: name }), "main"),
        button("Delete queue …", () => remove(page, vhost, found), "danger"),
      ),
      definitionList([
        ["Messages", `${count(found.messages_ready)} ready, ${count(found.messages_unacknowledged)} unacked, ${size(found.message_bytes)}`],
        ["Rates", `${rateOf("publish")(found)} published, ${rateOf("deliver_get")(found)} delivered, ${rateOf("ack")(found)} acked`],
        ["Type", `${found.type}${found.durable ? ", durable" : ""}${found.exclusive ? ", exclusive" : ""}${found.auto_delete ? ", auto-delete" : ""}`],
        Object.keys(found.arguments).length ? ["Arguments", h("code", null, JSON.stringify(found.arguments))] : null,
        found.policy ? ["Policy", found.policy] : null,
      ]),
      page.state.messages.show(found.messages),
      h("h2", null, "Consumers and bindings"),
      consumersOf(found),
      bindingsOf(bindings, vhost),
    ];
  },
};
