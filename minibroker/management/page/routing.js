// The routing test: shows which bindings would match a message, and why. Nothing is published.

import { call, path, ApiError } from "./api.js";
import { exchangeName, h, viewUrl } from "./dom.js";
import { form, readTable } from "./components.js";

function binding(each, vhost) {
  const kind = each.kind === "reply" ? "reply address" : each.kind;
  const href = each.kind === "reply" ? null : viewUrl(`${each.kind}s`, vhost, each.destination);
  return h(
    "li",
    { class: each.matched ? "yes" : "no" },
    each.matched ? "✓ " : "✗ ",
    `${kind} `,
    href ? h("a", { href }, each.destination) : each.destination,
    each.routing_key && [", bound with ", h("code", null, each.routing_key)],
    `: ${each.because}`,
  );
}

function hop(each, vhost) {
  const { alternate } = each;
  return h(
    "li",
    null,
    h("b", null, exchangeName(each.exchange)),
    ` (${each.type}), ${each.came}`,
    h(
      "ul",
      { class: "route" },
      each.bindings.map((one) => binding(one, vhost)),
      alternate &&
        h("li", { class: alternate.taken ? "yes" : "no" }, `${alternate.taken ? "✓" : "✗"} alternate exchange ${alternate.exchange}: ${alternate.because}`),
      each.notes.map((note) => h("li", { class: "muted" }, note)),
      each.held_for !== null && h("li", null, `The message is delayed here for ${each.held_for} ms, then routed:`, h("ul", { class: "route" }, each.later.map((one) => hop(one, vhost)))),
    ),
  );
}

function outcome(found, vhost) {
  if (found.refused) return h("p", { class: "error" }, `The message would be rejected: ${found.refused}`);
  if (found.unroutable) {
    return h("p", { class: "error" }, "The message is unroutable: it would be dropped, or returned if it is mandatory.");
  }
  return h(
    "p",
    null,
    "The message would be routed to ",
    found.queues.map((each, number) => [
      number > 0 && ", ",
      h("a", { href: viewUrl("queues", vhost, each.name) }, each.name),
      each.notes.length > 0 && ` (${each.notes.join("; ")})`,
    ]),
    found.held.length > 0 && ` after a delay of ${found.held[0].milliseconds} ms`,
    ".",
  );
}

export const routingTest = {
  title: () => "Test routing",
  paths: () => ["whoami"],
  show(page) {
    const { found, vhost } = page.state;
    return [
      form({
        key: "try",
        fields: [
          { name: "vhost", title: "Virtual host", value: page.query.get("vhost") ?? "/", required: true },
          { name: "exchange", title: "Exchange", value: page.query.get("exchange") ?? "", hint: "Leave empty for the default exchange" },
          { name: "routing_key", title: "Routing key" },
          { name: "headers", title: "Headers", kind: "long", hint: "One name = value per line, or a JSON object" },
        ],
        action: "Show routing",
        async act(values) {
          const apiPath = path("exchanges", values.vhost, values.exchange || "amq.default", "explain");
          const properties = { headers: readTable(values.headers) };
          try {
            const answer = await call("POST", apiPath, { routing_key: values.routing_key, properties });
            page.set({ found: answer, vhost: values.vhost });
          } catch (error) {
            if (error instanceof ApiError && error.status === 405) {
              throw new Error("Routing tests require MiniBroker; RabbitMQ does not support them.");
            }
            throw error;
          }
        },
      }),
      found &&
        h(
          "section",
          { "aria-live": "polite" },
          outcome(found, vhost),
          h("ul", { class: "route" }, found.hops.map((each) => hop(each, vhost))),
          found.notes.map((note) => h("p", { class: "warning" }, note)),
        ),
    ];
  },
};
