// The warnings on the overview, most severe first.

import { count, duration, h, viewUrl } from "./dom.js";

const MAX_WARNINGS = 8;

const link = (queue) => h("a", { href: viewUrl("queues", queue.vhost, queue.name) }, queue.name);

function alarms(nodes) {
  const found = [];
  for (const node of nodes ?? []) {
    if (node.mem_alarm) found.push("Memory alarm: publishers are blocked.");
    if (node.disk_free_alarm) found.push("Disk alarm: publishers are blocked.");
  }
  return found.map((text) => ({ severity: Infinity, content: [text] }));
}

function ofQueue(queue, flow, now) {
  const growth = flow.growth(queue);
  if (!queue.consumers && growth > 0) {
    const content = [
      link(queue), ` is growing and has no consumer: ${count(queue.messages, "message")}.`,
    ];
    return { severity: 1e9 + queue.messages, content };
  }
  const stalled = flow.stalledFor(queue, now);
  if (stalled) {
    const unacked = count(queue.messages_unacknowledged, "message");
    const content = [link(queue), `: its consumers hold ${unacked} and have acked none for `,
      duration(stalled), "."];
    return { severity: 1e6 + stalled, content };
  }
  if (!queue.consumers && queue.messages) {
    const content = [link(queue), ` has ${count(queue.messages, "message")} and no consumer.`];
    return { severity: queue.messages, content, minor: true };
  }
  return null;
}

function unrouted(stats) {
  const returned = stats?.return_unroutable ?? 0;
  const dropped = stats?.drop_unroutable ?? 0;
  if (!returned && !dropped) return [];
  const parts = [
    dropped && `${count(dropped, "message")} ${dropped === 1 ? "was" : "were"} unroutable and dropped`,
    returned && `${count(returned, "message")} ${returned === 1 ? "was" : "were"} unroutable and returned to the publisher`,
  ].filter(Boolean);
  const content = [`${parts.join("; ")}. `, h("a", { href: "#/try" }, "Test routing")];
  return [{ severity: dropped ? 1e8 : 1e3, content, minor: !dropped }];
}

export function warnings({ overview, nodes, queues, flow, now }) {
  const found = [
    ...alarms(nodes),
    ...unrouted(overview?.message_stats),
    ...queues.map((queue) => ofQueue(queue, flow, now)).filter(Boolean),
  ].sort((one, other) => other.severity - one.severity);
  if (found.length === 0) return null;
  const more = found.length - MAX_WARNINGS;
  return h(
    "ul",
    { class: "warnings", "aria-label": "Warnings" },
    found
      .slice(0, MAX_WARNINGS)
      .map(({ content, minor }) => h("li", { class: minor && "warning" }, content)),
    more > 0 && h("li", { class: "warning" }, `… and ${more} more queues without a consumer.`),
  );
}
