// The queue list, and the detail view of a queue with its messages.

import { call, path } from "./api.js";
import { charts, SAMPLES } from "./chart.js";
import { connectionLink, givenNames, NAMES } from "./connections.js";
import { declareQueue } from "./declare_queue.js";
import { count, exchangeName, h, size, viewUrl } from "./dom.js";
import { deadLetterTarget, FEATURE_COLUMNS, featureBadges, settingsOf, typeBadge } from "./features.js";
import { JOB_QUEUES } from "./job_queues.js";
import { Jobs } from "./jobs.js";
import { List, VHOST_COLUMN } from "./lists.js";
import { Messages } from "./messages.js";
import {
  actionButton, button, card, confirm, countCell, definitionList, emptyState, nameLink, nameText, pairs, rateCell, routingKey, table,
} from "./components.js";
import { publishForm } from "./publishing.js";

const COLUMNS =
  `name,vhost,${FEATURE_COLUMNS},messages,messages_ready,messages_unacknowledged,messages_dlx,messages_dropped,delayed_jobs,consumers,` +
  "message_stats.publish_details.rate,message_stats.deliver_get_details.rate";

const rateOf = (name) => (queue) => rateCell(queue.message_stats?.[`${name}_details`]?.rate);
const features = (...items) => h("span", { class: "badges features" }, items);

const heldNote = (queue) => queue.messages_dlx > 0 && h("div", { class: "muted" }, `Holds ${count(queue.messages_dlx, "dead letter")}`);
const droppedNote = (queue) => queue.messages_dropped > 0 && h("div", { class: "muted" }, `Has dropped ${count(queue.messages_dropped, "message")}`);
const delayedNote = (queue) => queue.delayed_jobs > 0 && h("div", { class: "muted" }, count(queue.delayed_jobs, "delayed job"));

// Narrow screens have no columns for the type and the features, and show them below the name.
function nameCell(queue) {
  const items = [...(queue.type === "classic" ? [] : [typeBadge(queue)]), ...featureBadges(queue)];
  return [nameLink(queue.name, viewUrl("queues", queue.vhost, queue.name)), heldNote(queue), droppedNote(queue), delayedNote(queue), items.length > 0 && h("div", { class: "below-name" }, features(items))];
}

const list = new List({
  apiPath: "queues",
  fields: COLUMNS,
  noun: "queue",
  sort: "name",
  key: (each) => `${each.vhost}/${each.name}`,
  hint: "Queues appear here as soon as a client declares them.",
  columns: [
    { title: "Name", sort: "name", cell: nameCell },
    VHOST_COLUMN,
    { title: "Type", sort: "type", cell: (each) => (each.type === "classic" ? h("span", { class: "muted" }, each.type) : typeBadge(each)), class: "wide-only" },
    { title: "Features", cell: (each) => features(featureBadges(each)), class: "wide-only" },
    { title: "Ready", sort: "messages_ready", cell: (each) => countCell(each.messages_ready), number: true },
    { title: "Unacked", sort: "messages_unacknowledged", cell: (each) => countCell(each.messages_unacknowledged), number: true, class: "last-on-phone" },
    { title: "Consumers", sort: "consumers", cell: (each) => countCell(each.consumers), number: true, optional: true },
    { title: "Published", sort: "message_stats.publish_details.rate", cell: rateOf("publish"), number: true, optional: true },
    { title: "Delivered", sort: "message_stats.deliver_get_details.rate", cell: rateOf("deliver_get"), number: true, optional: true },
  ],
});

export const queues = {
  title: () => "Queues",
  paths: (_, page) => [list.path(page)],
  actions: (page) => page.may("configure") && button("Declare a queue …", () => declareQueue(page), "main"),
  show: (page) => list.show(page),
};

// -- Queue details

function consumersOf(page, queue) {
  const names = givenNames(page);
  const connection = ({ channel_details: channel }) => channel?.connection_name && connectionLink(channel.connection_name, names.get(channel.connection_name));
  const rows = queue.consumer_details ?? [];
  return table({
    caption: `Consumers (${count(rows.length)})`,
    label: "Consumers",
    rows,
    key: (each) => `${each.channel_details?.name} ${each.consumer_tag}`,
    stacked: true,
    empty: "No consumers.",
    columns: [
      { title: "Connection", cell: connection },
      { title: "Tag", cell: (each) => h("code", null, nameText(each.consumer_tag)) },
      { title: "Ack", cell: (each) => (each.ack_required ? "manual" : "auto") },
      { title: "Prefetch", cell: (each) => (each.prefetch_count ? count(each.prefetch_count) : "none"), number: true },
    ],
  });
}

function bindingsOf(bindings, vhost) {
  const rows = bindings.filter((each) => each.source !== "");
  return table({
    caption: `Bindings (${count(rows.length)})`,
    label: "Bindings",
    rows,
    key: (each) => `${each.source} ${each.properties_key}`,
    empty: "No bindings. Only the default exchange routes to this queue, by its name.",
    columns: [
      { title: "Exchange", cell: (each) => nameLink(each.source, viewUrl("exchanges", vhost, each.source)) },
      { title: "Routing key", cell: (each) => routingKey(each.routing_key) },
      rows.some((each) => pairs(each.arguments)) && { title: "Arguments", cell: (each) => pairs(each.arguments), optional: true },
    ].filter(Boolean),
  });
}

function deadLetterLink(queue) {
  const target = deadLetterTarget(settingsOf(queue));
  if (!target) return null;
  const { type, name, key } = target;
  const link = nameLink(type === "exchange" ? exchangeName(name) : name, viewUrl(`${type}s`, queue.vhost, name));
  return [`${type} `, link, key !== undefined && [", with routing key ", routingKey(key)]];
}

function settings(queue) {
  const items = definitionList([
    ["Virtual host", nameText(queue.vhost)],
    ["Durable", queue.durable ? "yes" : "no"],
    ["Size of bodies", size(queue.message_bytes ?? 0)],
    ["Dead letters go to", deadLetterLink(queue)],
    ["Held dead letters", queue.messages_dlx > 0 ? count(queue.messages_dlx) : null],
    ["Dropped by the length limit", queue.messages_dropped > 0 ? count(queue.messages_dropped) : null],
    ["Arguments", pairs(queue.arguments)],
    ["From policies", pairs(queue.effective_policy_definition)],
  ]);
  return [h("h2", null, "Settings"), card(null, items)];
}

// RabbitMQ cannot check that it deletes the queue that was shown, so its question promises no count.
async function remove(page, { vhost, name }) {
  const apiPath = path("queues", vhost, name);
  const { last_ref: ref, messages } = await call("GET", apiPath);
  const fields = ref ? [{ name: "isUnlimited", title: "Delete it even if more messages have arrived", kind: "checkbox" }] : [];
  async function act({ isUnlimited }) {
    await call("DELETE", ref ? `${apiPath}?${new URLSearchParams(isUnlimited ? { ref } : { up_to: ref })}` : apiPath);
    page.go("#/queues");
  }
  confirm(`Delete queue ${name} and ${ref ? `its ${count(messages, "message")}` : "all of its messages"}?`, "Delete", act, { fields });
}

const queuePath = ([vhost, name]) => `${path("queues", vhost, name)}?${SAMPLES}`;
const bindingsPath = ([vhost, name]) => path("queues", vhost, name, "bindings");

export const queue = {
  title: ([, name]) => name,
  paths(names, page) {
    const hasConsumers = page.data(queuePath(names))?.consumers > 0;
    const extras = [hasConsumers && NAMES, page.failure(queuePath(names)) && JOB_QUEUES].filter(Boolean);
    return [queuePath(names), bindingsPath(names), ...extras, ...(page.state.messages?.paths() ?? [])];
  },
  badges(page) {
    const found = page.data(queuePath(page.names));
    return found && features(typeBadge(found), featureBadges(found));
  },
  actions(page) {
    const found = page.data(queuePath(page.names));
    if (!found) return null;
    const { vhost, name } = found;
    return [
      page.may("write", vhost, "") && button("Publish …", () => publishForm(page, vhost, { key: name }), "main"),
      page.may("read", vhost, name) && h("a", { class: "button", href: `#/messages?${new URLSearchParams({ vhost, queue: name })}` }, "Message history"),
      page.may("configure", vhost, name) && !found.exclusive && actionButton(page, "Delete queue …", () => remove(page, found), "danger"),
    ];
  },
  show(page) {
    const [vhost, name] = page.names;
    const found = page.data(queuePath(page.names));
    const mayRead = page.may("read", vhost, name);
    const jobs = (counts, stamp) => mayRead && counts && (page.state.jobs ??= new Jobs(page, vhost, name)).show(counts, stamp);
    if (!found) {
      // Delayed and failed jobs outlast their queue.
      const counts = page.data(JOB_QUEUES)?.find((each) => each.vhost === vhost && each.name === name)?.counts;
      const missing = page.missing(queuePath(page.names), `Queue ${name} does not exist in virtual host ${vhost}.`);
      return missing && [missing, Object.values(counts ?? {}).some(Boolean) && jobs(counts)];
    }
    const stats = found.message_stats ?? {};
    const messages = mayRead ? (page.state.messages ??= new Messages(page, vhost, name, "last_ref" in found)) : null;
    const stamp = JSON.stringify([found.last_ref, found.messages, stats.deliver_get, stats.ack]);
    const bindings = page.data(bindingsPath(page.names)) ?? [];
    return [
      h(
        "div",
        { class: "queue-summary", key: "summary" },
        charts(found, stats),
        h("div", { class: "columns" }, h("section", null, bindingsOf(bindings, vhost)), h("section", null, consumersOf(page, found))),
        jobs(found.job_counts, stamp),
      ),
      h("div", { key: "messages" }, messages?.show(found, stamp) ?? [h("h2", null, "Messages"), emptyState("You may not read the messages of this queue.")]),
      h("div", { key: "settings" }, settings(found)),
    ];
  },
};
