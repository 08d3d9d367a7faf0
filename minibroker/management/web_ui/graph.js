// Selects the nodes and edges of the topology map, and splits them into connected parts.
//
// A node is {id, type, name, incoming, outgoing} with `exchange`, `queues` or `isMissing`. An edge is
// {id, kind, from, to, keys, inLoop}.

import { edgeId, exchangeId, queueId } from "./dead_letters.js";

const MAX_NODES = 60; // the maximum number of queue nodes, and of exchanges
const FOLD = { above: 12, keep: 7 }; // numbers of queues that are bound to the same single exchange
const SEPARATOR = /[.\-_:/]/;

export const byName = (one, other) => (one.name < other.name ? -1 : one.name > other.name ? 1 : 0);

function commonPrefix(names) {
  let start = names[0] ?? "";
  for (const name of names) while (!name.startsWith(start)) start = start.slice(0, -1);
  return start;
}

const single = (queue) => ({ id: queueId(queue.name), name: queue.name, queues: [queue] });

// Returns at most `limit` nodes, one per name prefix.
function groupByPrefix(queues, limit) {
  const start = commonPrefix(queues.map((each) => each.name)).length;
  const groups = new Map();
  for (const queue of queues) {
    const end = queue.name.slice(start).search(SEPARATOR);
    const prefix = end < 0 ? queue.name : queue.name.slice(0, start + end + 1);
    if (!groups.has(prefix)) groups.set(prefix, []);
    groups.get(prefix).push(queue);
  }
  const nodes = [...groups].map(([prefix, members]) =>
    members.length === 1 ? single(members[0]) : { id: `group ${prefix}`, name: `${prefix}…`, prefix, queues: members },
  );
  if (nodes.length <= limit) return nodes;
  nodes.sort((one, other) => other.queues.length - one.queues.length);
  const rest = nodes.splice(limit - 1).flatMap((each) => each.queues);
  return [...nodes, { id: "rest", name: "other queues", queues: rest }];
}

// Returns one node per queue or, if there are too many, groups. Queues that dead-letter stay separate if
// they are few, so that their loops remain visible.
function queueNodes(queues) {
  if (queues.length <= MAX_NODES) return queues.map(single);
  const deadLettering = queues.filter((each) => each.settings.has("dead-letter-exchange"));
  const separate = new Set(deadLettering.length <= MAX_NODES / 2 ? deadLettering : []);
  const others = queues.filter((each) => !separate.has(each));
  return [...[...separate].map(single), ...groupByPrefix(others, MAX_NODES - separate.size)];
}

// Replaces the end of each long list of plain queues with one node, unless its exchange is in `unfolded`.
function fold(nodes, links, unfolded) {
  const sources = new Map(); // for each node ID, its only exchange, or null if it has other edges
  for (const { kind, from, to } of links) {
    sources.set(from, null).set(to, kind === "binding" && (!sources.has(to) || sources.get(to) === from) ? from : null);
  }
  const siblings = new Map();
  for (const node of [...nodes].sort(byName)) {
    const source = sources.get(node.id) ?? null;
    siblings.set(source, [...(siblings.get(source) ?? []), node]);
  }
  return [...siblings].flatMap(([source, members]) => {
    if (source === null || members.length <= FOLD.above || unfolded.includes(source)) return members;
    const queues = members.splice(FOLD.keep).flatMap((each) => each.queues);
    return [...members, { id: `folded ${source}`, name: `${queues.length} more queues`, foldedUnder: source, queues }];
  });
}

// Returns all edges of a virtual host as {kind, from, to, key}, with node IDs for `from` and `to`.
function linksOf(routes) {
  const links = routes.bindings.map((each) => ({
    kind: "binding",
    from: exchangeId(each.source),
    to: `${each.destination_type} ${each.destination}`,
    key: routes.exchanges.get(each.source)?.type === "headers" ? "headers" : each.routing_key,
  }));
  for (const { name, alternate } of routes.exchanges.values()) {
    if (alternate === undefined) continue;
    const missing = !routes.exchanges.has(alternate) && { type: "exchange", name: String(alternate) };
    links.push({ kind: "alternate", from: exchangeId(name), to: exchangeId(alternate), missing });
  }
  for (const queue of routes.queues.values()) {
    const target = routes.deadLetterTarget(queue);
    const parked = !target && routes.workerDeadLetterQueue(queue);
    if (parked) links.push({ kind: "dead-letter", from: queueId(queue.name), to: queueId(parked.name) });
    if (!target) continue;
    const { type, name, key, isMissing } = target;
    links.push({ kind: "dead-letter", from: queueId(queue.name), to: `${type} ${name}`, key, missing: isMissing && { type, name } });
  }
  return links;
}

// Returns the IDs of the nodes whose names contain the text, of their neighbours, and of the nodes on the
// routes of their dead letters.
function search(routes, links, text) {
  const named = (objects) => [...objects.values()].filter((each) => each.name.toLowerCase().includes(text));
  const queues = named(routes.queues);
  const matches = new Set([...named(routes.exchanges).map((each) => exchangeId(each.name)), ...queues.map((each) => queueId(each.name))]);
  const found = new Set(matches);
  for (const { from, to } of links) if (matches.has(from) || matches.has(to)) found.add(from).add(to);
  for (const route of new Set(queues.flatMap((each) => routes.deadLetterRoutes(each)))) {
    for (const name of route.keys()) found.add(queueId(name));
  }
  return found;
}

function connectedParts(nodes) {
  const seen = new Set();
  const parts = [];
  for (const start of nodes) {
    if (seen.has(start)) continue;
    const members = new Set([start]);
    for (const node of members) {
      seen.add(node);
      for (const { from, to } of [...node.incoming, ...node.outgoing]) members.add(from).add(to);
    }
    const edges = [...members].flatMap((each) => each.outgoing);
    parts.push({ id: start.id, nodes: [...members].sort(byName), edges, hasLoop: edges.some((each) => each.inLoop) });
  }
  return parts;
}

// Counts folded queues too, so that a part stays in its place when it is unfolded.
const sizeOf = (part) => part.nodes.reduce((sum, each) => sum + (each.queues?.length ?? 1), 0);

// Returns the connected `parts`, the `unconnected` nodes, and the number of exchanges that are left out.
export function graphOf(routes, text, unfolded) {
  const links = linksOf(routes);
  const linked = new Set(links.flatMap((each) => [each.from, each.to]));
  const found = text ? search(routes, links, text.toLowerCase()) : null;
  const isShown = (id) => !found || found.has(id);
  const exchanges = [...routes.exchanges.values()]
    .map((exchange) => ({ id: exchangeId(exchange.name), type: "exchange", name: exchange.name, exchange }))
    .filter(({ id, name }) => isShown(id) && (linked.has(id) || (name !== "" && !name.startsWith("amq."))))
    .sort((one, other) => linked.has(other.id) - linked.has(one.id));
  const hiddenCount = exchanges.splice(MAX_NODES).length;
  const matching = queueNodes([...routes.queues.values()].filter((each) => isShown(queueId(each.name))));
  const queues = text ? matching : fold(matching, links, unfolded);

  const nodeOf = new Map(); // a group is found by the ID of each of its queues
  const add = (node, ids) => {
    Object.assign(node, { incoming: [], outgoing: [] });
    for (const id of ids) nodeOf.set(id, node);
  };
  for (const node of exchanges) add(node, [node.id]);
  for (const node of queues) add(Object.assign(node, { type: "queue" }), node.queues.map((each) => queueId(each.name)));
  const missing = links.filter((each) => each.missing && nodeOf.has(each.from)).slice(0, MAX_NODES);
  for (const each of missing) add({ id: each.to, ...each.missing, isMissing: true }, [each.to]);

  const loops = routes.loopEdges(queues.filter((each) => each.queues.length === 1).map((each) => each.queues[0]));
  const edges = new Map();
  for (const link of links) {
    const [from, to] = [nodeOf.get(link.from), nodeOf.get(link.to)];
    if (!from || !to) continue;
    const id = edgeId(link.kind, from.id, to.id);
    if (!edges.has(id)) {
      const edge = { id, kind: link.kind, from, to, keys: new Set(), inLoop: loops.has(id) };
      edges.set(id, edge);
      from.outgoing.push(edge);
      to.incoming.push(edge);
    }
    if (link.key) edges.get(id).keys.add(link.key);
  }
  const parts = connectedParts([...new Set(nodeOf.values())].sort(byName));
  return {
    parts: parts
      .filter((each) => each.edges.length > 0)
      .sort((one, other) => other.hasLoop - one.hasLoop || sizeOf(one) - sizeOf(other)),
    unconnected: parts.filter((each) => each.edges.length === 0).map((each) => each.nodes[0]),
    hiddenCount,
  };
}
