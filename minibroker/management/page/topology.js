// The topology diagram: exchanges, bindings, queues and consumers of one virtual host.
//
// The layout depends only on names, so it stays stable while the counters change.

import { count, exchangeName, h, viewUrl } from "./dom.js";

const MAX_ROWS = 40; // the maximum number of queue rows, and of exchanges
const ROW = 46;
const BOX = 34;
const SEPARATOR = /[.\-_:/]/;

function commonPrefix(names) {
  let start = names[0] ?? "";
  for (const name of names) while (!name.startsWith(start)) start = start.slice(0, -1);
  return start;
}

// Returns the rows to draw: one per queue or, if there are too many, one per name prefix.
export function groupQueues(queues) {
  if (queues.length <= MAX_ROWS) return queues.map((each) => ({ name: each.name, queues: [each] }));
  const start = commonPrefix(queues.map((each) => each.name)).length;
  const groups = new Map();
  for (const queue of queues) {
    const end = queue.name.slice(start).search(SEPARATOR);
    const name = end < 0 ? queue.name : queue.name.slice(0, start + end + 1);
    if (!groups.has(name)) groups.set(name, []);
    groups.get(name).push(queue);
  }
  const grouped = [...groups].map(([name, members]) => ({
    name: members.length === 1 ? members[0].name : name,
    queues: members,
  }));
  if (grouped.length <= MAX_ROWS) return grouped;
  grouped.sort((one, other) => other.queues.length - one.queues.length);
  const rest = grouped.slice(MAX_ROWS - 1).flatMap((each) => each.queues);
  const kept = grouped.slice(0, MAX_ROWS - 1);
  return [...kept.sort((one, other) => (one.name < other.name ? -1 : 1)), { queues: rest }];
}

// Returns each exchange's column: the longest chain of exchange bindings that leads to it.
function depths(exchanges, bindings) {
  const found = new Map(exchanges.map((each) => [each.name, 0]));
  for (let pass = 0; pass < Math.min(exchanges.length, 5); pass += 1) {
    for (const each of bindings) {
      if (each.destination_type !== "exchange" || each.source === each.destination) continue;
      if (!found.has(each.source) || !found.has(each.destination)) continue;
      const next = Math.min(found.get(each.source) + 1, 4);
      if (next > found.get(each.destination)) found.set(each.destination, next);
    }
  }
  return found;
}

// Stacks boxes in one column without overlap, each as close as possible to its destinations.
function stack(boxes) {
  boxes.sort((one, other) => one.y - other.y || (one.name < other.name ? -1 : 1));
  let free = 0;
  for (const box of boxes) {
    box.y = Math.max(box.y, free);
    free = box.y + ROW;
  }
  return free;
}

function mean(numbers) {
  return numbers.length ? numbers.reduce((one, other) => one + other, 0) / numbers.length : 0;
}

// Returns the exchanges and queues whose names contain the search text, and their direct neighbors.
function found({ exchanges, bindings, queues }, text) {
  const named = (each) => each.name.toLowerCase().includes(text);
  const names = (some) => new Set(some.filter(named).map((each) => each.name));
  const [sources, ends] = [names(exchanges), names(queues)];
  const toQueue = bindings.filter((each) => each.destination_type === "queue");
  const near = new Set(toQueue.filter((each) => ends.has(each.destination)).map((each) => each.source));
  const reached = new Set(toQueue.filter((each) => sources.has(each.source)).map((each) => each.destination));
  return {
    exchanges: exchanges.filter((each) => sources.has(each.name) || near.has(each.name)),
    queues: queues.filter((each) => ends.has(each.name) || reached.has(each.name)),
  };
}

export function layout({ exchanges, bindings, queues, search, width }) {
  const real = bindings.filter((each) => each.source !== "");
  const ends = new Set(real.flatMap((each) => [each.source, `${each.destination_type} ${each.destination}`]));
  let shown = exchanges.filter(
    (each) =>
      each.name !== "" &&
      (!each.name.startsWith("amq.") || ends.has(each.name) || ends.has(`exchange ${each.name}`)),
  );
  let matching = queues;
  if (search) {
    const some = found({ exchanges: shown, bindings: real, queues }, search.toLowerCase());
    [shown, matching] = [some.exchanges, some.queues];
  }
  const hiddenCount = Math.max(shown.length - MAX_ROWS, 0);
  shown = shown.slice(0, MAX_ROWS);
  const depth = depths(shown, real);
  const columns = Math.max(0, ...depth.values()) + (shown.length ? 3 : 2);
  const step = Math.max(width / columns, 118);
  const box = Math.min(step - 34, 200);

  const rows = groupQueues(matching).map((each) => ({ ...each, x: (columns - 2) * step, y: 0, width: box }));
  const rowOf = new Map(rows.flatMap((row) => row.queues.map((queue) => [queue.name, row])));
  const boxes = new Map(
    shown.map((each) => [
      each.name,
      { name: each.name, exchange: each, x: depth.get(each.name) * step, y: 0, width: box },
    ]),
  );
  const edges = new Map();
  for (const each of real) {
    const from = boxes.get(each.source);
    const to = each.destination_type === "queue" ? rowOf.get(each.destination) : boxes.get(each.destination);
    if (!from || !to || from === to) continue;
    const id = `${each.source}\n${each.destination_type}\n${to.name}`;
    if (!edges.has(id)) edges.set(id, { id, from, to, keys: [] });
    edges.get(id).keys.push(each.routing_key || (Object.keys(each.arguments ?? {}).length ? "headers" : ""));
  }
  // Group the queues by source exchange, then sort them by name.
  const order = [...boxes.keys()].sort();
  for (const row of rows) {
    const sources = [...edges.values()].filter((each) => each.to === row).map((each) => order.indexOf(each.from.name));
    row.rank = sources.length ? Math.min(...sources) : order.length;
  }
  rows.sort((one, other) => one.rank - other.rank || ((one.name ?? "~") < (other.name ?? "~") ? -1 : 1));
  rows.forEach((row, line) => (row.y = line * ROW));
  let height = rows.length * ROW;
  for (let column = columns - 3; column >= 0; column -= 1) {
    const here = [...boxes.values()].filter((each) => depth.get(each.name) === column);
    for (const each of here) {
      each.y = mean([...edges.values()].filter((edge) => edge.from === each).map((edge) => edge.to.y));
    }
    height = Math.max(height, stack(here));
  }
  return { boxes: [...boxes.values()], rows, edges: [...edges.values()], step, box, height, width: columns * step, hiddenCount };
}

const fit = (text, width) => {
  const maxLength = Math.max(Math.floor((width - 14) / 6.6), 3);
  return text.length <= maxLength ? text : `${text.slice(0, maxLength - 1)}…`;
};

const curve = (x1, y1, x2, y2) => {
  const bend = Math.max((x2 - x1) / 2, 12);
  return `M${x1},${y1}C${x1 + bend},${y1} ${x2 - bend},${y2} ${x2},${y2}`;
};

function drawBox({ x, y, width, href, onclick, title, name, subtitle, unused, extra }) {
  return h(
    "g",
    { class: unused && "unused", transform: `translate(${x},${y})`, key: `box ${x > 0} ${name}` },
    h(
      "svg:a",
      { href, onclick, "aria-label": title },
      h("title", null, title),
      h("rect", { width, height: BOX, rx: 5 }),
      extra,
      h("text", { x: 7, y: 14 }, fit(name, width)),
      h("text", { x: 7, y: 28, class: "small" }, fit(subtitle, width * 1.08)),
    ),
  );
}

function exchangeBox(each, edges, vhost) {
  const unused = !edges.some((edge) => edge.from === each || edge.to === each);
  const subtitle = unused ? `${each.exchange.type}, no bindings` : each.exchange.type;
  const title = `exchange ${each.name}, ${subtitle}`;
  const href = viewUrl("exchanges", vhost, each.name);
  return drawBox({ ...each, href, title, subtitle, unused });
}

function rowBox(row, vhost, search) {
  const messages = row.queues.reduce((sum, each) => sum + (each.messages ?? 0), 0);
  const one = row.queues.length === 1 && row.name !== undefined;
  const consumers = row.queues.reduce((sum, each) => sum + (each.consumers ?? 0), 0);
  const name = one ? row.name : row.name === undefined ? "other queues" : `${row.name}…`;
  const subtitle = one ? count(messages, "message") : `${count(row.queues.length, "queue")}, ${count(messages)}`;
  const unused = consumers === 0;
  const full = Math.min(Math.log10(messages + 1) / 6, 1) * row.width;
  return drawBox({
    ...row,
    name,
    subtitle,
    unused,
    title: `${one ? "queue" : "queues"} ${name}, ${subtitle}${unused ? ", no consumer" : ""}`,
    href: one ? viewUrl("queues", vhost, row.name) : "#/",
    onclick: one
      ? undefined
      : (event) => {
          event.preventDefault();
          if (row.name !== undefined) search(row.name);
        },
    extra: messages > 0 && h("rect", { class: "depth", y: BOX - 3, width: full, height: 3 }),
  });
}

// Draws the result of `layout`. `activity(queue)` returns whether messages are entering and leaving it.
export function map({ diagram, vhost, activity, search, zoom }) {
  const { boxes, rows, edges, step, box, height, width } = diagram;
  const flows = new Map(
    rows.map((row) => {
      const found = row.queues.map(activity);
      return [row, { incoming: found.some((each) => each.incoming), outgoing: found.some((each) => each.outgoing) }];
    }),
  );
  // If messages flow out of an exchange, also animate the bindings that lead to it.
  const through = new Set();
  for (let pass = 0; pass < 5; pass += 1) {
    for (const { from, to } of edges) if (through.has(to) || flows.get(to)?.incoming) through.add(from);
  }
  const middle = BOX / 2;
  const lines = edges.map((each) => {
    const keys = [...new Set(each.keys)].filter(Boolean);
    const y1 = each.from.y + middle;
    const y2 = each.to.y + middle;
    const [x1, x2] = [each.from.x + box, each.to.x];
    const moving = flows.get(each.to)?.incoming || through.has(each.to);
    const label = keys.length > 3 ? `${keys.length} keys` : keys.join(", ");
    return h(
      "g",
      { key: each.id },
      h("title", null, keys.join("\n") || "no routing key"),
      h("path", { class: moving ? "edge active" : "edge", d: curve(x1, y1, x2, y2) }),
      edges.length < 80 &&
        h("text", { class: "small", x: x2 - 5, y: y2 - 4, "text-anchor": "end" }, fit(label, step - box + 44)),
    );
  });
  const consumerLabels = rows.map((row) => {
    const consumers = row.queues.reduce((sum, each) => sum + (each.consumers ?? 0), 0);
    const y = row.y + middle;
    const from = row.x + box;
    if (!consumers) return null;
    return h(
      "g",
      { key: `readers ${row.name}` },
      h("path", { class: flows.get(row).outgoing ? "edge active" : "edge", d: curve(from, y, from + 30, y) }),
      h("text", { class: "small", x: from + 35, y: y + 4 }, fit(count(consumers, "consumer"), step - 24)),
    );
  });
  return h(
    "svg",
    {
      viewBox: `-4 -14 ${width + 8} ${height + 20}`,
      width: (width + 8) * zoom,
      height: (height + 20) * zoom,
      role: "group",
      "aria-label": "Exchanges, bindings, queues and consumers",
    },
    lines,
    consumerLabels,
    boxes.map((each) => exchangeBox(each, edges, vhost)),
    rows.map((row) => rowBox(row, vhost, search)),
  );
}

export const emptyMessage = (vhost) =>
  h("p", { class: "muted" }, `No exchanges or queues in virtual host ${exchangeName(vhost)} yet. They appear here as soon as a client declares them.`);
