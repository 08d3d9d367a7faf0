// The overview: warnings, message rate charts and the topology diagram.

import { chart, levels, rates } from "./chart.js";
import { h } from "./dom.js";
import { Flow } from "./flow.js";
import { layout, map, emptyMessage } from "./topology.js";
import { button } from "./components.js";
import { warnings } from "./warnings.js";

const SPAN = "lengths_age=600&lengths_incr=5&msg_rates_age=600&msg_rates_incr=5";
const OVERVIEW = `overview?${SPAN}`;
const QUEUES =
  "queues?columns=name,vhost,type,messages,messages_unacknowledged,consumers," +
  "message_stats.publish,message_stats.deliver_get,message_stats.ack&disable_stats=false";
const EXCHANGES = "exchanges?columns=name,vhost,type";
const BINDINGS = "bindings";
const NODES = "nodes?columns=name,mem_alarm,disk_free_alarm";

const flow = new Flow();
let lastQueues = null;

function charts(overview) {
  const stats = overview.message_stats ?? {};
  const totals = overview.queue_totals ?? {};
  const moving = [
    ["Published", "publish"],
    ["Delivered", "deliver_get"],
    ["Acked", "ack"],
  ].map(([title, name]) => {
    const details = stats[`${name}_details`] ?? {};
    return chart(title, rates(details.samples), details.rate ?? 0, true);
  });
  const samples = totals.messages_details?.samples;
  return h(
    "div",
    { class: "charts" },
    moving,
    chart("Queued messages", levels(samples), totals.messages ?? 0, false),
  );
}

function busiest(vhosts, queues) {
  const counts = new Map(vhosts.map((each) => [each, 0]));
  for (const queue of queues) counts.set(queue.vhost, (counts.get(queue.vhost) ?? 0) + 1);
  return [...counts].sort((one, other) => other[1] - one[1])[0]?.[0] ?? "/";
}

function topology(page, queues, now) {
  const exchanges = page.data(EXCHANGES) ?? [];
  const bindings = page.data(BINDINGS) ?? [];
  const vhosts = [...new Set(exchanges.map((each) => each.vhost))].sort();
  const { search = "", zoom = 1, large = false } = page.state;
  const vhost = page.state.vhost ?? busiest(vhosts, queues);
  const inVhost = (each) => each.vhost === vhost;
  const diagram = layout({
    exchanges: exchanges.filter(inVhost),
    bindings: bindings.filter(inVhost),
    queues: queues.filter(inVhost),
    search,
    width: page.width,
  });
  const activity = (queue) => ({ incoming: flow.isReceiving(queue, now), outgoing: flow.isDelivering(queue, now) });
  const empty = diagram.boxes.length === 0 && diagram.rows.length === 0;
  return [
    h(
      "div",
      { class: "bar" },
      vhosts.length > 1 &&
        h(
          "select",
          { "aria-label": "Virtual host", onchange: (event) => page.set({ vhost: event.target.value }) },
          vhosts.map((each) => h("option", { value: each, selected: each === vhost }, each)),
        ),
      h("input", {
        type: "search",
        placeholder: "Filter by name  ( / )",
        "aria-label": "Filter exchanges and queues by name",
        id: "search",
        key: `search ${page.state.found ?? ""}`,
        value: search,
        oninput: (event) => page.set({ search: event.target.value }),
      }),
      button("−", () => page.set({ zoom: Math.max(zoom / 1.25, 0.4) }), null),
      button("+", () => page.set({ zoom: Math.min(zoom * 1.25, 3) }), null),
      button(large ? "Exit full screen" : "Full screen", () => page.set({ large: !large })),
    ),
    h(
      "div",
      { class: large ? "map large" : "map", tabindex: "0", role: "region", "aria-label": "Topology diagram" },
      large && h("div", { class: "bar" }, button("Exit full screen", () => page.set({ large: false }))),
      empty
        ? search
          ? h("p", { class: "muted" }, "No exchanges or queues match the filter.")
          : emptyMessage(vhost)
        : map({ diagram, vhost, activity, zoom, search: (name) => page.set({ search: name, found: name }) }),
      diagram.hiddenCount > 0 && h("p", { class: "muted" }, `${diagram.hiddenCount} more exchanges are not shown. Filter by name to find them.`),
    ),
  ];
}

export const overview = {
  title: () => "Overview",
  paths: () => [OVERVIEW, QUEUES, EXCHANGES, BINDINGS, NODES],
  show(page) {
    const summary = page.data(OVERVIEW);
    const queues = page.data(QUEUES);
    if (!summary || !queues) return null;
    const now = performance.now();
    if (queues !== lastQueues) {
      flow.update(queues, now);
      lastQueues = queues;
    }
    return [
      warnings({ overview: summary, nodes: page.data(NODES), queues, flow, now }),
      charts(summary),
      h("h2", null, "Topology"),
      topology(page, queues, now),
    ];
  },
};
