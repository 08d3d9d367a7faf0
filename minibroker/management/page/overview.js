// The overview: warnings, message rate charts and the topology diagram.

import { chart, levels, rates } from "./chart.js";
import { h } from "./dom.js";
import { Flow } from "./flow.js";
import { layout, map, nothing } from "./map.js";
import { button } from "./parts.js";
import { troubles } from "./troubles.js";

const SPAN = "lengths_age=600&lengths_incr=5&msg_rates_age=600&msg_rates_incr=5";
const OVERVIEW = `overview?${SPAN}`;
const QUEUES =
  "queues?columns=name,vhost,type,messages,messages_unacknowledged,consumers," +
  "message_stats.publish,message_stats.deliver_get,message_stats.ack&disable_stats=false";
const EXCHANGES = "exchanges?columns=name,vhost,type";
const BINDINGS = "bindings";
const NODES = "nodes?columns=name,mem_alarm,disk_free_alarm";

const flow = new Flow();
let lookedAt = null;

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

function picture(page, queues, now) {
  const exchanges = page.answer(EXCHANGES) ?? [];
  const bindings = page.answer(BINDINGS) ?? [];
  const vhosts = [...new Set(exchanges.map((each) => each.vhost))].sort();
  const { search = "", zoom = 1, large = false } = page.state;
  const vhost = page.state.vhost ?? busiest(vhosts, queues);
  const here = (each) => each.vhost === vhost;
  const laid = layout({
    exchanges: exchanges.filter(here),
    bindings: bindings.filter(here),
    queues: queues.filter(here),
    search,
    width: page.width,
  });
  const moves = (queue) => ({ come: flow.comesTo(queue, now), go: flow.leaves(queue, now) });
  const empty = laid.boxes.length === 0 && laid.rows.length === 0;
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
          ? h("p", { class: "quiet" }, "No exchanges or queues match the filter.")
          : nothing(vhost)
        : map({ laid, vhost, moves, zoom, search: (name) => page.set({ search: name, found: name }) }),
      laid.left > 0 && h("p", { class: "quiet" }, `${laid.left} more exchanges are not shown. Filter by name to find them.`),
    ),
  ];
}

export const overview = {
  title: () => "Overview",
  paths: () => [OVERVIEW, QUEUES, EXCHANGES, BINDINGS, NODES],
  show(page) {
    const about = page.answer(OVERVIEW);
    const queues = page.answer(QUEUES);
    if (!about || !queues) return null;
    const now = performance.now();
    if (queues !== lookedAt) {
      flow.look(queues, now);
      lookedAt = queues;
    }
    return [
      troubles({ overview: about, nodes: page.answer(NODES), queues, flow, now }),
      charts(about),
      h("h2", null, "Topology"),
      picture(page, queues, now),
    ];
  },
};
