// The lists of connections and channels, and the detail view of a connection.

import { WHOAMI } from "./access.js";
import { call, path } from "./api.js";
import { count, h, viewUrl, size } from "./dom.js";
import { List, VHOST_COLUMN } from "./lists.js";
import { badge, badges, button, card, confirm, countCell, definitionList, nameLink, nameText, rateCell, table } from "./components.js";

export const NAMES = "connections?columns=name,user_provided_name,client_properties.connection_name";
const STATE_KINDS = { running: "ok", flow: "warn", blocking: "warn", blocked: "bad" };

// The name that the client gave to its connection, if it is usable.
function givenName(each) {
  const given = each?.user_provided_name ?? each?.client_properties?.connection_name;
  return given && typeof given === "string" ? given : undefined;
}

const library = ({ client_properties: it }) => [it?.product, it?.version].filter((part) => part && typeof part === "string").join(" ");
const state = (each) => each.state && badge(each.state, STATE_KINDS[each.state]);
const rateOf = (name) => (each) => rateCell(each.message_stats?.[`${name}_details`]?.rate);

// The name that the client gave to its connection, above the connection's address.
export function connectionLink(address, given) {
  const href = viewUrl("connections", address);
  if (!given) return nameLink(address, href);
  return [nameLink(given, href), h("div", { class: "hint" }, nameText(address))];
}

// Returns the given names of the connections by address. The view must watch `NAMES`.
export const givenNames = (page) => new Map((page.data(NAMES) ?? []).map((each) => [each.name, givenName(each)]));

export const connectionCell = (each) => connectionLink(each.name, givenName(each));

const mayClose = (page, { user }) => page.may("administrator") || user === page.data(WHOAMI).name;

function close(found, onClosed) {
  const given = givenName(found);
  confirm(`Close connection ${given ? `${given} (${found.name})` : found.name}?`, "Close", async () => {
    await call("DELETE", path("connections", found.name));
    onClosed?.();
  });
}

// -- Connections

const connectionList = (page) => new List({
  apiPath: "connections",
  noun: "connection",
  sort: "name",
  stacked: true,
  filterBy: "name or address",
  textsOf: (each) => [each.name, givenName(each)],
  hint: "Clients appear here as soon as they connect.",
  key: (each) => each.name,
  columns: [
    { title: "Connection", sort: "name", cell: connectionCell },
    { title: "Client", cell: library, optional: true },
    { title: "Protocol", cell: (each) => each.protocol, optional: true, class: "nowrap wide-only" },
    { title: "User", sort: "user", cell: (each) => nameText(each.user ?? ""), optional: true },
    { ...VHOST_COLUMN, class: "wide-only" },
    { title: "State", sort: "state", cell: state },
    { title: "Channels", sort: "channels", cell: (each) => countCell(each.channels), number: true },
    { title: "", cell: (each) => mayClose(page, each) && button("Close …", () => close(each), "small"), class: "actions" },
  ],
});

export const connections = {
  title: () => "Connections",
  paths: (_, page) => [connectionList(page).path(page)],
  show: (page) => connectionList(page).show(page),
};

// -- Channels

function mode(channel) {
  return (channel.confirm || channel.transactional) && badge(channel.confirm ? "confirm" : "transactional", "info");
}

function unacked({ messages_unacknowledged: number, prefetch_count: prefetch, consumer_count: consumers }) {
  const isFull = prefetch > 0 && consumers > 0 && number >= prefetch * consumers;
  return isFull ? badge(count(number), "warn", "The prefetch limit is reached: deliveries wait for acks.") : countCell(number);
}

const CHANNEL_COLUMNS = [
  { title: "Channel", sort: "number", cell: (each) => count(each.number) },
  { title: "State", sort: "state", cell: (each) => badges(state(each), mode(each)) },
  { title: "Consumers", sort: "consumer_count", cell: (each) => countCell(each.consumer_count), number: true },
  { title: "Prefetch", sort: "prefetch_count", cell: (each) => countCell(each.prefetch_count), number: true },
  { title: "Unacked", sort: "messages_unacknowledged", cell: unacked, number: true },
  { title: "Unconfirmed", sort: "messages_unconfirmed", cell: (each) => countCell(each.messages_unconfirmed), number: true, class: "wide-only" },
  { title: "Published", sort: "message_stats.publish_details.rate", cell: publishRate, number: true, optional: true },
  { title: "Delivered", sort: "message_stats.deliver_get_details.rate", cell: rateOf("deliver_get"), number: true, optional: true },
];

// MiniBroker counts a channel's publishes only in confirm mode, so "0/s" could be wrong.
function publishRate(channel) {
  if (channel.confirm || channel.message_stats?.publish) return rateOf("publish")(channel);
  return h("span", { class: "muted", title: "Not counted" }, "–");
}

function channelList(page) {
  const names = givenNames(page);
  const owner = ({ connection_details: it }) => it?.name && connectionLink(it.name, names.get(it.name));
  return new List({
    apiPath: "channels",
    noun: "channel",
    sort: "name",
    stacked: true,
    filterBy: "name or address",
    textsOf: (each) => [each.name, names.get(each.connection_details?.name)],
    hint: "Channels appear here as soon as a client opens them.",
    key: (each) => each.name,
    columns: [{ title: "Connection", sort: "name", cell: owner }, ...CHANNEL_COLUMNS],
  });
}

export const channels = {
  title: () => "Channels",
  paths: (_, page) => [NAMES, channelList(page).path(page)],
  show: (page) => channelList(page).show(page),
};

// -- Connection details

const dataOf = (page) => page.data(path("connections", page.names[0]));

function consumersOf(name, consumers) {
  return table({
    caption: "Consumers",
    rows: consumers.filter((each) => each.channel_details?.connection_name === name),
    key: (each) => `${each.channel_details.number} ${each.consumer_tag}`,
    stacked: true,
    empty: "This connection has no consumers.",
    columns: [
      { title: "Queue", cell: ({ queue }) => nameLink(queue.name, viewUrl("queues", queue.vhost, queue.name)) },
      { title: "Consumer tag", cell: (each) => h("code", null, nameText(each.consumer_tag)), optional: true },
      { title: "Acks", cell: (each) => (each.ack_required ? "manual" : "automatic") },
      { title: "Channel", cell: (each) => count(each.channel_details.number), number: true },
      { title: "Prefetch", cell: (each) => countCell(each.prefetch_count), number: true },
    ],
  });
}

export const connection = {
  title: ([name], page) => givenName(dataOf(page)) ?? name,
  paths: ([name]) => [path("connections", name), path("connections", name, "channels"), "consumers"],
  badges: (page) => dataOf(page) && state(dataOf(page)),
  actions(page) {
    const found = dataOf(page);
    return found && mayClose(page, found) && button("Close connection …", () => close(found, () => page.go("#/connections")), "danger");
  },
  show(page) {
    const [first, second, third] = connection.paths(page.names);
    const found = page.data(first);
    if (!found) return page.missing(first, "This connection is closed.");
    const client = definitionList([
      ["Address", nameText(found.name)],
      ["Library", library(found) || null],
      ["User", nameText(found.user)],
      ["Virtual host", nameText(found.vhost)],
    ]);
    const transport = definitionList([
      ["Protocol", [found.protocol, found.ssl && ` over ${found.ssl_protocol ?? "TLS"} ${found.ssl_cipher ?? ""}`]],
      found.connected_at && ["Connected", new Date(found.connected_at).toLocaleString()],
      found.timeout !== undefined && ["Heartbeat", found.timeout ? `${found.timeout} s` : "off"],
      found.recv_oct !== undefined && ["Traffic", `${size(found.recv_oct)} received, ${size(found.send_oct)} sent`],
    ]);
    return [
      h("div", { class: "columns" }, card("Client", client), card("Transport", transport)),
      table({
        caption: "Channels",
        rows: page.data(second) ?? [],
        key: (each) => each.number,
        stacked: true,
        empty: "This connection has no open channels.",
        columns: [{ title: "Channel", cell: (each) => `Channel ${each.number}`, class: "nowrap" }, ...CHANNEL_COLUMNS.slice(1)],
      }),
      consumersOf(found.name, page.data(third) ?? []),
    ];
  },
};
