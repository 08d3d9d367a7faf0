// Draws the topology map: the exchanges and queues of one virtual host, and the routes between them.

import { badge, emptyState } from "./components.js";
import { count, exchangeName, h, viewUrl } from "./dom.js";
import { exactDuration } from "./features.js";
import { graphOf } from "./graph.js";
import { BOX_HEIGHT, inColumns, inGrid, inOutline } from "./layout.js";

const FAMILY = getComputedStyle(document.documentElement).fontFamily;
const FONTS = { name: `500 12.5px ${FAMILY}`, small: `11px ${FAMILY}` }; // as in overview.css
const PADDING = 3; // around a drawing, for outlines
const COLUMN_GAP = 32; // between parts that stand side by side
const MAX_SQUEEZE = 1.15; // the factor by which a part may be narrowed to fit in half the width
const EDGE_NAMES = { binding: "Binding", "dead-letter": "Dead letters", alternate: "Alternate exchange" };
const COMPACT = new Intl.NumberFormat("en", { notation: "compact" });

const canvas = document.createElement("canvas").getContext("2d");

function measure(text, font) {
  canvas.font = FONTS[font];
  return canvas.measureText(text).width;
}

// Shortens a text in the middle, because related names often differ only at the end.
function fit(text, font, width) {
  const characters = [...text];
  let fitted = text;
  for (let kept = Math.min(characters.length - 1, 80); kept > 1 && measure(fitted, font) > width; kept -= 1) {
    const tail = Math.floor(kept / 2);
    fitted = `${characters.slice(0, kept - tail).join("")}…${characters.slice(-tail).join("")}`;
  }
  return fitted;
}

// -- Nodes

const total = (queues, field) => queues.reduce((sum, each) => sum + (each[field] ?? 0), 0);

// Describes what takes messages out of a queue.
function outletOf(queue, routes) {
  if (queue.consumers) return count(queue.consumers, "consumer");
  if (queue.type === "stream") return "stream";
  if (routes.isDelayQueue(queue)) {
    return queue.settings.has("message-ttl") ? `TTL ${exactDuration(queue.settings.get("message-ttl"))}` : "delay queue";
  }
  if (routes.isDeadLetterQueue(queue)) return "dead letters";
  return routes.collectsUnrouted(queue) ? "unrouted" : "no consumer";
}

// Returns {name, title, detail, amount, link} for a node's box.
function describe(node, { routes, filter, unfold }) {
  const name = node.type === "exchange" ? exchangeName(node.name) : node.name;
  if (node.isMissing) return { name, title: `${node.type} ${name}, does not exist`, detail: `${node.type} does not exist` };
  if (node.exchange) {
    const isUnbound = node.name !== "" && !routes.bySource.has(node.name);
    const detail = isUnbound ? `${node.exchange.type}, no bindings` : node.exchange.type;
    return { name, title: `exchange ${name}, ${detail}`, detail, link: { href: viewUrl("exchanges", routes.vhost, node.name) } };
  }
  const messages = total(node.queues, "messages");
  const amount = messages > 0 && `${messages < 10_000 ? count(messages) : COMPACT.format(messages)} ${messages === 1 ? "msg" : "msgs"}`;
  if (node.queues.length === 1) {
    const detail = outletOf(node.queues[0], routes);
    const link = { href: viewUrl("queues", routes.vhost, name) };
    return { name, title: `queue ${name}, ${count(messages, "message")}, ${detail}`, detail, amount, link };
  }
  const onclick = (event) => {
    event.preventDefault();
    if (node.foldedUnder) unfold(node.foldedUnder);
    else filter(node.prefix);
  };
  if (node.foldedUnder) {
    return { name, title: `Show ${name}, ${count(messages, "message")}`, detail: "show all", amount, link: { href: "#/", onclick } };
  }
  const detail = count(node.queues.length, "queue");
  const link = node.prefix === undefined ? { href: "#/queues" } : { href: "#/", onclick };
  return { name, title: `queues ${name}, ${detail}, ${count(messages, "message")}`, detail, amount, link };
}

function drawBox({ node, x, y, width }, context) {
  const { name, title, detail, amount, link } = describe(node, context);
  const inset = node.type === "exchange" ? 15 : 10;
  const room = width - 2 * inset;
  const [select, deselect] = [() => context.highlight(node.id), () => context.highlight(null)];
  return h(
    link ? "svg:a" : "g",
    {
      key: node.id,
      class: `node ${node.type}${node.isMissing ? " missing" : ""}${node.foldedUnder ? " folded" : ""}`,
      transform: `translate(${x},${y})`,
      "aria-label": title,
      role: !link && "img",
      ...link,
      onmouseenter: select,
      onmouseleave: deselect,
      onfocus: select,
      onblur: deselect,
    },
    h("title", null, title),
    h("rect", { width, height: BOX_HEIGHT, rx: node.type === "exchange" ? 16 : 4 }),
    h("text", { x: inset, y: 17, class: "name" }, fit(name, "name", room)),
    h("text", { x: inset, y: 32, class: "small" }, fit(detail, "small", room - (amount ? measure(amount, "small") + 4 : 0))),
    amount && h("text", { x: width - inset, y: 32, class: "small amount", "text-anchor": "end" }, amount),
  );
}

// -- Edges

// Returns the point at a distance from `from` towards `to`, at most halfway.
function towards([x1, y1], [x2, y2], distance) {
  const share = Math.min(distance / (Math.hypot(x2 - x1, y2 - y1) || 1), 0.5);
  return [x1 + (x2 - x1) * share, y1 + (y2 - y1) * share];
}

function rounded(points) {
  const corners = points.slice(1, -1).map((point, n) => `L${towards(point, points[n], 6)}Q${point} ${towards(point, points[n + 2], 6)}`);
  return `M${points[0]}${corners.join("")}L${points.at(-1)}`;
}

const loopBand = (points) => h("path", { class: "loop", d: rounded(points) });

function arrow(points) {
  const [x, y] = points.at(-1);
  const base = towards(points.at(-1), points.at(-2), 7);
  const [across, down] = [(base[1] - y) * 0.55, (base[0] - x) * 0.55];
  return [
    // Drawn from the tip, so that the dashes of merging lines coincide.
    h("path", { class: "line", d: rounded([base, ...points.slice(0, -1).reverse()]) }),
    h("path", { class: "head", d: `M${x},${y}L${base[0] + across},${base[1] + down}L${base[0] - across},${base[1] - down}Z` }),
  ];
}

function drawLine({ edge, points }, { highlighted, isReceiving }, hasHighlight) {
  const { kind, from, to, keys } = edge;
  const isDimmed = hasHighlight && from.id !== highlighted && to.id !== highlighted;
  const isActive = kind === "binding" && to.queues?.some(isReceiving);
  const through = kind === "dead-letter" && to.type === "queue" ? ", through the default exchange" : "";
  const withKeys = keys.size > 0 ? `, routing key ${[...keys].slice(0, 20).join(", ")}${keys.size > 20 ? ", …" : ""}` : "";
  const title = `${EDGE_NAMES[kind]}: ${from.name} → ${exchangeName(to.name)}${through}${withKeys}`;
  const classes = ["edge", kind, isActive && "active", isDimmed && "dimmed"];
  return h("g", { key: edge.id, class: classes.filter(Boolean).join(" "), role: "img", "aria-label": title }, h("title", null, title), arrow(points));
}

// -- The map

function draw({ width, height, boxes, lines, labels }, context) {
  const [outerWidth, outerHeight] = [width + 2 * PADDING, height + 2 * PADDING];
  const hasHighlight = boxes.some((each) => each.node.id === context.highlighted);
  return h(
    "svg",
    { viewBox: `${-PADDING} ${-PADDING} ${outerWidth} ${outerHeight}`, width: outerWidth, height: outerHeight, role: "group" },
    h("g", { key: "loops" }, lines.filter((each) => each.edge.inLoop).map((each) => loopBand(each.points))),
    lines.map((each) => drawLine(each, context, hasHighlight)),
    h("g", { key: "labels" }, labels.map(({ text, x, y, width: room, anchor }) =>
      h("text", { class: "small label", x, y, "text-anchor": anchor }, fit(text, "small", room)),
    )),
    [...boxes].sort((one, other) => one.y - other.y || one.x - other.x).map((each) => drawBox(each, context)),
  );
}

function legend() {
  const sample = (kind, content) => h("svg", { viewBox: "0 0 28 14", width: 28, height: 14, "aria-hidden": "true" }, h("g", { class: kind }, content));
  const box = (kind, rx) => sample(`node ${kind}`, h("rect", { x: 1, y: 1, width: 26, height: 12, rx }));
  const line = (kind) => sample(`edge ${kind}`, arrow([[0, 7], [28, 7]]));
  const entries = [
    [box("exchange", 6), "Exchange"],
    [box("queue", 2), "Queue"],
    ...Object.entries(EDGE_NAMES).map(([kind, name]) => [line(kind), name]),
    [sample(null, loopBand([[0, 7], [28, 7]])), "Retry loop"],
    [line("binding active"), "Traffic"],
  ];
  return h("ul", { class: "legend", "aria-label": "Legend" }, entries.map((each) => h("li", null, each)));
}

// Draws the map, `width` pixels wide. `context` is {routes, search, filter(text), highlighted, highlight(id),
// unfolded, unfold(id), isReceiving(queue)}.
export function map(context, width) {
  const { parts, unconnected, hiddenCount } = graphOf(context.routes, context.search, context.unfolded);
  if (parts.length === 0 && unconnected.length === 0) {
    const text = context.search ? "No exchanges or queues match the filter." : `No exchanges or queues in virtual host ${context.routes.vhost} yet.`;
    return emptyState(text);
  }
  const available = width - 2 * PADDING;
  const half = (width - COLUMN_GAP) / 2 - 2 * PADDING;
  const figures = parts.map((part) => {
    const full = inColumns(part, available, measure);
    const narrow = parts.length > 1 && !part.hasLoop && full?.width <= half * MAX_SQUEEZE && inColumns(part, half, measure);
    const drawing = narrow || full || inOutline(part, available);
    const caption = part.hasLoop && h("figcaption", null, badge("Retry loop", "info"));
    return { isNarrow: Boolean(narrow), element: h("figure", { key: part.id }, caption, draw(drawing, context)) };
  });
  const elements = (isNarrow) => figures.filter((each) => each.isNarrow === isNarrow).map((each) => each.element);
  return [
    legend(),
    elements(false),
    elements(true).length > 0 && h("div", { class: "side-by-side", key: "narrow" }, elements(true)),
    unconnected.length > 0 &&
      h(
        "figure",
        { key: "unconnected" },
        parts.length > 0 && h("figcaption", { class: "muted" }, context.search ? "Other matches" : "Without bindings"),
        draw(inGrid(unconnected, available), context),
      ),
    hiddenCount > 0 && h("p", { class: "muted" }, `${count(hiddenCount, "more exchange is", "more exchanges are")} not shown. Filter by name to find them.`),
  ];
}
