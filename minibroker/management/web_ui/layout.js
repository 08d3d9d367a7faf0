// Positions the nodes and edges of one connected part of the topology map.
//
// Messages flow from left to right if the columns fit, and from top to bottom otherwise. Both layouts depend
// only on names and settings, so they stay stable while the counters change. They return
// {width, height, boxes, lines, labels}: a box is {node, x, y, width}, a line is {edge, points}, and a label is
// {text, x, y, width, anchor}.

import { byName } from "./graph.js";

export const BOX_HEIGHT = 40;
const MIDDLE = BOX_HEIGHT / 2;
const ROW_GAP = 10;
const LANE = 9; // the distance between parallel lines
const MARGIN = 14; // the shortest straight piece next to a box
const QUEUE_WIDTH = { min: 150, usual: 170, max: 260 };
const EXCHANGE_WIDTH = { min: 110, usual: 124, max: 260 };
const LABEL_WIDTH = { min: 44, max: 170 };
const INDENT = 22;
const OUTLINE_WIDTH = 420;

const sum = (numbers) => numbers.reduce((one, other) => one + other, 0);

function labelOf(edges) {
  const keys = [...new Set(edges.flatMap((each) => [...each.keys]))];
  return keys.length > 3 ? `${keys.length} keys` : keys.join(", ");
}

// Returns the edges that form no cycle. A retry loop is cut where messages leave the queue with the TTL.
function forwardEdges(edges) {
  const rank = ({ kind, from }) => {
    if (kind !== "dead-letter") return kind === "binding" ? 0 : 1;
    return from.queues[0].settings.has("message-ttl") ? 3 : 2;
  };
  const forward = new Set();
  for (const edge of [...edges].sort((one, other) => rank(one) - rank(other))) {
    const reached = new Set([edge.to]);
    for (const node of reached) for (const each of node.outgoing) if (forward.has(each)) reached.add(each.to);
    if (!reached.has(edge.from)) forward.add(edge);
  }
  return forward;
}

// Returns the nodes where messages enter, and a function that lists a node's forward edges, loops first.
function traversal({ nodes, edges }) {
  const forward = forwardEdges(edges);
  const rank = ({ outgoing, foldedUnder }) => (outgoing.some((each) => each.inLoop) ? 0 : outgoing.length > 0 ? 1 : foldedUnder ? 3 : 2);
  const order = (one, other) => rank(one) - rank(other) || byName(one, other);
  const before = (node) => node.incoming.filter((each) => forward.has(each));
  const after = (node) => node.outgoing.filter((each) => forward.has(each)).sort((one, other) => order(one.to, other.to));
  return { roots: nodes.filter((each) => before(each).length === 0).sort(order), before, after };
}

// Gives each span {start, end} the first `lane` in which it overlaps no other. Returns the number of lanes.
function assignLanes(spans) {
  const lanes = [];
  for (const span of [...spans].sort((one, other) => one.end - one.start - (other.end - other.start))) {
    span.lane = lanes.findIndex((lane) => lane.every((each) => each.end < span.start || span.end < each.start));
    if (span.lane < 0) span.lane = lanes.push([]) - 1;
    lanes[span.lane].push(span);
  }
  return lanes.length;
}

// Returns the span with this ID, extended to cover the positions. Edges that share a span are drawn as one trunk.
function cover(spans, id, ...positions) {
  const span = spans.get(id) ?? spans.set(id, { start: Infinity, end: -Infinity }).get(id);
  return Object.assign(span, { start: Math.min(span.start, ...positions), end: Math.max(span.end, ...positions) });
}

// Returns a Map from each node to its {column, row}.
function cellsOf(part) {
  const { roots, before, after } = traversal(part);
  const cells = new Map();
  const columnOf = (node) => {
    if (!cells.has(node)) cells.set(node, { column: Math.max(-1, ...before(node).map((each) => columnOf(each.from))) + 1 });
    return cells.get(node).column;
  };
  part.nodes.forEach(columnOf);
  for (const root of roots.filter((each) => after(each).length > 0)) {
    cells.get(root).column = Math.min(...after(root).map((each) => columnOf(each.to))) - 1;
  }
  const free = []; // the first free row of each column
  const place = (node, highest) => {
    const cell = cells.get(node);
    cell.row = Math.max(highest, free[cell.column] ?? 0);
    let isFirst = true;
    for (const { to } of after(node)) {
      if (cells.get(to).row !== undefined) continue;
      place(to, cell.row);
      if (isFirst) cell.row = cells.get(to).row;
      isFirst = false;
    }
    free[cell.column] = cell.row + 1;
  };
  for (const root of roots) place(root, 0);
  return cells;
}

// Returns the widths, each reduced towards its minimum until the total fits, or null if it cannot.
function shrink(widths, available) {
  const [wanted, least] = [sum(widths.map((each) => each.wanted)), sum(widths.map((each) => each.least))];
  if (least > available) return null;
  const share = wanted > available ? (available - least) / (wanted - least) : 1;
  return widths.map((each) => Math.floor(each.least + (each.wanted - each.least) * share));
}

// An edge to the next column turns in the gap between the columns. Any other edge also runs below its
// target's row, and enters the target from below. Returns null if the columns do not fit.
// `measure(text, "name" | "small")` returns the width of a text in pixels.
export function inColumns(part, available, measure) {
  const cells = cellsOf(part);
  const [columnCount, rowCount] = ["column", "row"].map((name) => Math.max(...[...cells.values()].map((each) => each[name])) + 1);
  const gaps = Array.from({ length: columnCount }, () => new Map());
  const channels = Array.from({ length: rowCount }, () => new Map());
  const plans = part.edges.map((edge) => {
    const [from, to] = [cells.get(edge.from), cells.get(edge.to)];
    const isNext = to.column === from.column + 1;
    if (isNext && to.row === from.row) return { edge, from, to };
    const id = `${edge.kind} ${isNext} ${(edge.kind === "binding" && isNext ? edge.from : edge.to).id}`;
    const trunk = cover(gaps[from.column], id, from.row, isNext ? to.row : to.row + 0.5);
    return { edge, from, to, trunk, channel: !isNext && cover(channels[to.row], id, from.column + 0.5, to.column) };
  });
  const labelled = (node) => labelOf(node.incoming.filter((each) => cells.get(each.from).column === cells.get(node).column - 1));
  const inColumn = (column) => part.nodes.filter((each) => cells.get(each).column === column);
  const laneCounts = gaps.map((each) => assignLanes(each.values()));
  const widths = shrink(
    laneCounts.flatMap((lanes, column) => {
      const box = inColumn(column).every((each) => each.exchange) ? EXCHANGE_WIDTH : QUEUE_WIDTH;
      const name = Math.max(box.usual, ...inColumn(column).map((each) => measure(each.name, "name") + 30));
      const label = Math.min(Math.max(0, ...inColumn(column + 1).map((each) => measure(labelled(each), "small"))), LABEL_WIDTH.max);
      const fixed = lanes * LANE + (column + 1 < columnCount ? MARGIN + 20 : lanes && MARGIN);
      return [
        { wanted: Math.min(name, box.max), least: box.min },
        { wanted: fixed + label, least: fixed + Math.min(label, LABEL_WIDTH.min) },
      ];
    }),
    available,
  );
  if (!widths) return null;

  const heights = channels.map((each) => BOX_HEIGHT + ROW_GAP + (each.size && assignLanes(each.values()) * LANE + MARGIN));
  const left = ({ column }) => sum(widths.slice(0, 2 * column));
  const width = ({ column }) => widths[2 * column];
  const top = ({ row }) => sum(heights.slice(0, row));
  const straight = new Set(plans.filter((each) => !each.trunk).map(({ edge }) => `${edge.kind} ${edge.from.id}`));
  const lines = plans.map(({ edge, from, to, trunk, channel }) => {
    const [start, end] = [[left(from) + width(from), top(from) + MIDDLE], [left(to), top(to) + MIDDLE]];
    if (!trunk) return { edge, points: [start, end] };
    // Leave below the middle, where the line cannot overlap one that enters the box on the right.
    if (channel || !straight.has(`${edge.kind} ${edge.from.id}`)) start[1] += 8;
    const x = start[0] + MARGIN + trunk.lane * LANE;
    if (!channel) return { edge, points: [start, [x, start[1]], [x, end[1]], end] };
    const [entry, bottom] = [left(to) + width(to) / 2 - channel.lane * 2 * LANE, top(to) + BOX_HEIGHT];
    const y = bottom + MARGIN + 4 + channel.lane * LANE;
    return { edge, points: [start, [x, start[1]], [x, y], [entry, y], [entry, bottom]] };
  });
  const labels = [...cells].filter(([node]) => labelled(node)).map(([node, cell]) => ({
    text: labelled(node),
    x: left(cell) - 10,
    y: top(cell) + MIDDLE - 5,
    width: widths[2 * cell.column - 1] - laneCounts[cell.column - 1] * LANE - MARGIN - 6,
    anchor: "end",
  }));
  const boxes = [...cells].map(([node, cell]) => ({ node, x: left(cell), y: top(cell), width: width(cell) }));
  return { width: sum(widths), height: sum(heights) - ROW_GAP, boxes, lines, labels };
}

// One node per row. Bindings form an indented tree, and all other edges run along the right side.
export function inOutline(part, available) {
  const { roots, after } = traversal(part);
  const boxes = new Map();
  const branches = new Set();
  const labels = [];
  const width = Math.min(available, OUTLINE_WIDTH);
  let y = 0;
  const place = (node, depth) => {
    const [x, text] = [depth * INDENT, labelOf(node.incoming.filter((each) => each.kind === "binding"))];
    if (text) labels.push({ text, x: x + 4, y: (y += 13) - 4, width: width - x - 60, anchor: "start" });
    boxes.set(node, { node, x, y });
    y += BOX_HEIGHT + ROW_GAP;
    for (const edge of after(node)) {
      if (edge.kind !== "binding" || boxes.has(edge.to) || depth === 3) continue;
      branches.add(edge);
      place(edge.to, depth + 1);
    }
  };
  const visited = new Set();
  const visit = (node) => {
    if (visited.has(node)) return;
    visited.add(node);
    if (!boxes.has(node)) place(node, 0);
    for (const { to } of after(node)) visit(to);
  };
  roots.forEach(visit);

  const spans = new Map();
  const trunkOf = ({ kind, from, to }) => cover(spans, `${kind} ${to.id}`, boxes.get(from).y, boxes.get(to).y);
  const trunks = new Map(part.edges.filter((each) => !branches.has(each)).map((each) => [each, trunkOf(each)]));
  const lanes = assignLanes(spans.values());
  const step = Math.min(LANE, width / 4 / lanes);
  const right = width - (lanes && MARGIN + 4 + lanes * step);
  const lines = part.edges.map((edge) => {
    const [from, to] = [boxes.get(edge.from), boxes.get(edge.to)];
    if (branches.has(edge)) {
      const x = from.x + 8;
      return { edge, points: [[x, from.y + BOX_HEIGHT - 4], [x, to.y + MIDDLE], [to.x, to.y + MIDDLE]] };
    }
    const [x, exit, entry] = [right + MARGIN + 4 + trunks.get(edge).lane * step, from.y + MIDDLE + 8, to.y + MIDDLE - 8];
    return { edge, points: [[right, exit], [x, exit], [x, entry], [right, entry]] };
  });
  return { width, height: y - ROW_GAP, boxes: [...boxes.values()].map((each) => ({ ...each, width: right - each.x })), lines, labels };
}

// Lays out nodes without edges in rows that fill the width.
export function inGrid(nodes, available) {
  const columns = Math.max(Math.floor((available + ROW_GAP) / ((available > 600 ? 200 : QUEUE_WIDTH.min) + ROW_GAP)), 1);
  const [step, height] = [(available + ROW_GAP) / columns, BOX_HEIGHT + ROW_GAP];
  const boxes = nodes.map((node, n) => ({ node, x: (n % columns) * step, y: Math.floor(n / columns) * height, width: step - ROW_GAP }));
  return { width: available, height: Math.ceil(nodes.length / columns) * height - ROW_GAP, boxes, lines: [], labels: [] };
}
