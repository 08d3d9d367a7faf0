// The warnings on the overview, most severe first.

import { count, duration, h, place } from "./dom.js";

const MOST = 8;

const link = (queue) => h("a", { href: place("queues", queue.vhost, queue.name) }, queue.name);

function alarms(nodes) {
  const found = [];
  for (const node of nodes ?? []) {
    if (node.mem_alarm) found.push("Memory alarm: publishers are blocked.");
    if (node.disk_free_alarm) found.push("Disk alarm: publishers are blocked.");
  }
  return found.map((text) => ({ weight: Infinity, content: [text] }));
}

function ofQueue(queue, flow, now) {
  const grew = flow.grew(queue);
  if (!queue.consumers && grew > 0) {
    const content = [
      link(queue), ` is growing and has no consumer: ${count(queue.messages, "message")}.`,
    ];
    return { weight: 1e9 + queue.messages, content };
  }
  const held = flow.holdsFor(queue, now);
  if (held) {
    const unacked = count(queue.messages_unacknowledged, "message");
    const content = [link(queue), `: its consumers hold ${unacked} and have acked none for `,
      duration(held), "."];
    return { weight: 1e6 + held, content };
  }
  if (!queue.consumers && queue.messages) {
    const content = [link(queue), ` has ${count(queue.messages, "message")} and no consumer.`];
    return { weight: queue.messages, content, notable: true };
  }
  return null;
}

function unrouted(stats) {
  const returned = stats?.return_unroutable ?? 0;
  const dropped = stats?.drop_unroutable ?? 0;
  if (!returned && !dropped) return [];
  const went = [
    dropped && `${count(dropped, "message")} ${dropped === 1 ? "was" : "were"} unroutable and dropped`,
    returned && `${count(returned, "message")} ${returned === 1 ? "was" : "were"} unroutable and returned to the publisher`,
  ].filter(Boolean);
  const content = [`${went.join("; ")}. `, h("a", { href: "#/try" }, "Test routing")];
  return [{ weight: dropped ? 1e8 : 1e3, content, notable: !dropped }];
}

export function troubles({ overview, nodes, queues, flow, now }) {
  const found = [
    ...alarms(nodes),
    ...unrouted(overview?.message_stats),
    ...queues.map((queue) => ofQueue(queue, flow, now)).filter(Boolean),
  ].sort((one, other) => other.weight - one.weight);
  if (found.length === 0) return null;
  const more = found.length - MOST;
  return h(
    "ul",
    { class: "troubles", "aria-label": "Warnings" },
    found
      .slice(0, MOST)
      .map(({ content, notable }) => h("li", { class: notable && "notable" }, content)),
    more > 0 && h("li", { class: "notable" }, `… and ${more} more queues without a consumer.`),
  );
}
