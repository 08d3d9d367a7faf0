// The routing test: shows which bindings would match a message, and why. Nothing is published.

import { call, path, ApiError } from "./api.js";
import { exchangeName, h, viewUrl } from "./dom.js";
import { badge, callout, card, emptyState, form, nameLink, readTable, routingKey } from "./components.js";
import { icon } from "./icons.js";
import { vhostField } from "./pickers.js";

function verdict(matched, subject, reason) {
  return h(
    "li",
    { class: matched ? "yes" : "no" },
    icon(matched ? "check" : "close"),
    h("div", null, h("span", { class: "visually-hidden" }, matched ? "Match: " : "No match: "), subject, h("div", { class: "hint" }, reason)),
  );
}

function binding(each, vhost) {
  const target =
    each.kind === "reply"
      ? `reply address ${each.destination}`
      : [`${each.kind} `, nameLink(each.destination, viewUrl(`${each.kind}s`, vhost, each.destination))];
  return verdict(each.matched, [target, Boolean(each.routing_key) && [", bound with ", routingKey(each.routing_key)]], each.because);
}

function hop(each, vhost) {
  const { alternate } = each;
  const matchesFirst = [...each.bindings].sort((one, other) => other.matched - one.matched);
  return h(
    "li",
    null,
    h("b", null, exchangeName(each.exchange)),
    " ",
    badge(each.type, "info"),
    h("span", { class: "muted" }, ` ${each.came}`),
    h(
      "ul",
      { class: "route" },
      matchesFirst.map((one) => binding(one, vhost)),
      alternate && verdict(alternate.taken, `alternate exchange ${alternate.exchange}`, alternate.because),
      each.notes.map((note) => h("li", { class: "muted" }, note)),
      each.held_for !== null && h("li", null, `The message is delayed here for ${each.held_for} ms, then routed:`, h("ul", { class: "route" }, each.later.map((one) => hop(one, vhost)))),
    ),
  );
}

function outcome(found, vhost) {
  if (found.refused) return callout("bad", `The message would be rejected: ${found.refused}`);
  if (found.unroutable) return callout("bad", "The message is unroutable: it would be dropped, or returned if it is mandatory.");
  const link = (queue) => nameLink(queue.name, viewUrl("queues", vhost, queue.name));
  const { accepting = [], refusing = [] } = Object.groupBy(found.queues, (each) => (each.takes ? "accepting" : "refusing"));
  accepting.push(...found.later.map((name) => ({ name, notes: [] }))); // the queues behind a delayed exchange
  const failures = refusing.map((each) => callout("bad", "Queue ", link(each), ` would not accept the message: it ${each.notes.join("; ")}.`));
  if (refusing.length > 0 && accepting.length === 0) return failures;
  const success = callout(
    refusing.length > 0 || accepting.length === 0 ? "info" : "ok",
    "The message would be routed to ",
    accepting.length === 0 && "no queue",
    accepting.map((each, number) => [number > 0 && ", ", link(each), each.notes.length > 0 && ` (${each.notes.join("; ")})`]),
    found.held.length > 0 && ` after a delay of ${found.held[0].milliseconds} ms`,
    ".",
  );
  return [failures, success];
}

async function explain(page, { vhost, exchange, routing_key: key, headers }) {
  const apiPath = path("exchanges", vhost, exchange || "amq.default", "explain");
  try {
    const found = await call("POST", apiPath, { routing_key: key, properties: { headers: readTable(headers) } });
    page.set({ found, vhost, error: null });
  } catch (error) {
    const isUnsupported = error instanceof ApiError && error.status === 405;
    page.set({ found: null, error: isUnsupported ? "Routing tests require MiniBroker; RabbitMQ does not support them." : error.message });
  }
}

function result({ found, vhost, error }) {
  if (error) return callout("bad", error);
  if (!found) return emptyState("Enter an exchange and a routing key to see which bindings match.");
  return card(
    null,
    outcome(found, vhost),
    found.notes.map((note) => callout("warn", note)),
    h("ul", { class: "route" }, found.hops.map((each) => hop(each, vhost))),
  );
}

export const routingTest = {
  title: () => "Test routing",
  description: "See which queues a message would reach, and why. Nothing is published.",
  paths: () => ["whoami"],
  show(page) {
    const given = { vhost: "/", exchange: "", routing_key: "", headers: "", ...Object.fromEntries(page.query) };
    if (page.query.has("routing_key") || page.query.has("run")) page.state.test ??= explain(page, given);
    const act = (values) => {
      page.setQuery({ ...values, run: "1" }); // so that Back returns to this test
      return (page.state.test = explain(page, values));
    };
    page.state.vhostField ??= vhostField(page.query.get("vhost"));
    const fields = [
      { name: "exchange", title: "Exchange", value: given.exchange, hint: "Leave empty for the default exchange", half: true },
      { ...page.state.vhostField, half: true },
      { name: "routing_key", title: "Routing key", value: given.routing_key },
      { name: "headers", title: "Headers", value: given.headers, kind: "long", hint: "One name = value per line, or a JSON object" },
    ];
    return h(
      "div",
      { class: "columns top" },
      card(null, form({ key: "try", fields, action: "Show routing", act })),
      h("div", { "aria-live": "polite" }, result(page.state)),
    );
  },
};
