// Where the dead letters of each queue can go, according to the bindings of one virtual host.

import { deadLetterTarget, settingsOf } from "./features.js";

// After this many bindings have been examined, routing keys are ignored. Routes are then approximate, but
// there is only one per exchange.
const MAX_WORK = 30_000;
// A `Worker` publishes its dead letters itself, so only the name identifies their queue.
export const WORKER_SUFFIX = ".dead";
export const RESULTS_SUFFIX = ".job-results";

const JOB_DELAY_QUEUE = /\.(delay|retry)\.|^celery_delayed_/; // of a `Worker` or of Celery

export const exchangeId = (name) => `exchange ${name}`;
export const queueId = (name) => `queue ${name}`;
// `kind` is "binding", "alternate" or "dead-letter".
export const edgeId = (kind, from, to) => `${kind}\n${from}\n${to}`;

const hasHadConsumers = ({ consumers, message_stats: stats }) => Boolean(consumers || stats?.deliver || stats?.deliver_no_ack);
const mayHaveDeadLettered = ({ name, messages, message_stats: stats }) => stats?.publish > messages && !JOB_DELAY_QUEUE.test(name);

function append(lists, key, value) {
  if (lists.has(key)) lists.get(key).push(value);
  else lists.set(key, [value]);
}

function matchesTopic(pattern, key) {
  const words = key === "" ? [] : key.split(".");
  let matched = [true, ...words.map(() => false)]; // whether the pattern so far matches the first n words
  for (const part of pattern.split(".")) {
    const first = matched.indexOf(true);
    matched = matched.map((_, n, before) =>
      part === "#" ? first >= 0 && n >= first : n > 0 && before[n - 1] && (part === "*" || part === words[n - 1]),
    );
  }
  return matched.at(-1);
}

export class Routes {
  // The arguments are the API's rows. Exchanges gain `alternate`, and queues `settings`.
  constructor({ vhost, exchanges, bindings, queues, policies }) {
    const definitions = new Map(policies.map((each) => [each.name, each.definition]));
    const alternateOf = (each) => each.arguments?.["alternate-exchange"] ?? definitions.get(each.policy)?.["alternate-exchange"];
    this.vhost = vhost;
    this.exchanges = new Map(exchanges.map((each) => [each.name, { ...each, alternate: alternateOf(each) }]));
    this.alternates = new Set(exchanges.map(alternateOf));
    this.queues = new Map(queues.map((each) => [each.name, { ...each, settings: settingsOf(each) }]));
    this.bindings = bindings.filter((each) => each.source !== "");
    this.bySource = new Map();
    this.byKey = new Map();
    this.wildcards = new Map();
    this.byQueue = new Map();
    for (const each of this.bindings) {
      const isPattern = this.exchanges.get(each.source)?.type === "topic" && /[*#]/.test(each.routing_key);
      append(this.bySource, each.source, each);
      if (isPattern) append(this.wildcards, each.source, each);
      else append(this.byKey, `${each.source}\n${each.routing_key}`, each);
      if (each.destination_type === "queue") append(this.byQueue, each.destination, each);
    }
    this.cache = new Map();
    this.work = 0;
  }

  // Returns the first stop of a queue's dead letters as {type, name, key, isMissing}, or null.
  deadLetterTarget(queue) {
    const target = deadLetterTarget(queue.settings);
    return target && { ...target, isMissing: !(target.type === "queue" ? this.queues : this.exchanges).has(target.name) };
  }

  // Returns Maps from each queue that can receive a queue's dead letters to the IDs of the edges that lead there
  // from the first stop. Queues with the same dead-letter settings share these Maps.
  deadLetterRoutes(queue) {
    const target = this.deadLetterTarget(queue);
    if (!target || target.isMissing) return [];
    if (target.type === "queue") return [new Map([[target.name, []]])];
    return (target.key === undefined ? this.keysIn(queue) : [target.key]).map((key) => this.route(target.name, key));
  }

  // Returns the routing keys that a queue's messages can have. `undefined` stands for any key.
  keysIn(queue) {
    const bindings = this.byQueue.get(queue.name);
    if (!bindings) return [queue.name];
    const areExact = bindings.every((each) => this.exchanges.get(each.source)?.type === "direct");
    return areExact ? bindings.map((each) => each.routing_key) : [undefined];
  }

  // Returns the bindings that can match, and whether one of them certainly does.
  matching({ name, type }, key) {
    if (key === undefined || (type !== "direct" && type !== "topic")) {
      const all = this.bySource.get(name) ?? [];
      return [all, type === "fanout" && all.length > 0];
    }
    const patterns = (this.wildcards.get(name) ?? []).filter((each) => matchesTopic(each.routing_key, key));
    const found = [...(this.byKey.get(`${name}\n${key}`) ?? []), ...patterns];
    return [found, found.length > 0];
  }

  route(start, key) {
    const id = JSON.stringify([start, key]);
    if (this.cache.has(id)) return this.cache.get(id);
    if (key !== undefined && this.work > MAX_WORK) return this.route(start, undefined);
    const reached = new Map();
    const visited = new Map([[start, []]]); // grows during the loop
    for (const [name, edges] of visited) {
      const exchange = this.exchanges.get(name);
      if (!exchange) continue;
      const follow = (kind, found, idOf, to) => found.has(to) || found.set(to, [...edges, edgeId(kind, exchangeId(name), idOf(to))]);
      const [bindings, isCertain] = this.matching(exchange, key);
      this.work += bindings.length + (this.wildcards.get(name)?.length ?? 0);
      for (const each of bindings) {
        if (each.destination_type === "queue") follow("binding", reached, queueId, each.destination);
        else follow("binding", visited, exchangeId, each.destination);
      }
      if (!isCertain && exchange.alternate !== undefined) follow("alternate", visited, exchangeId, exchange.alternate);
    }
    this.cache.set(id, reached);
    return reached;
  }

  // Returns whether a queue only holds messages until they expire, as in a retry with a delay. No client has
  // consumed from it, and it has a TTL or (for per-message TTLs) its dead letters go to a queue with consumers.
  isDelayQueue(queue) {
    if (hasHadConsumers(queue) || !queue.settings.has("dead-letter-exchange")) return false;
    if (queue.settings.has("message-ttl")) return true;
    return this.deadLetterRoutes(queue).some((route) => {
      route.hasConsumers ??= [...route.keys()].some((name) => this.queues.get(name)?.consumers);
      return route.hasConsumers;
    });
  }

  // Returns the queue to which a `Worker` sends this queue's dead letters, if it exists.
  workerDeadLetterQueue(queue) {
    return this.queues.get(queue.name + WORKER_SUFFIX);
  }

  // Returns whether a queue is a final destination of dead letters.
  isDeadLetterQueue(queue) {
    if (queue.name.endsWith(WORKER_SUFFIX) && this.queues.has(queue.name.slice(0, -WORKER_SUFFIX.length))) return true;
    if (!this.deadLetterQueues) {
      const targetsOf = (isSource) => {
        const routes = new Set([...this.queues.values()].filter(isSource).flatMap((each) => this.deadLetterRoutes(each)));
        return new Set([...routes].flatMap((route) => [...route.keys()]));
      };
      this.deadLetterQueues = targetsOf((each) => !this.isDelayQueue(each));
      this.expiryTargets = targetsOf(mayHaveDeadLettered);
    }
    // A work queue that has not had a consumer yet looks like a delay queue, but nothing consumes from its target either.
    const isTarget = this.deadLetterQueues.has(queue.name) || (this.expiryTargets.has(queue.name) && !hasHadConsumers(queue));
    return isTarget && !queue.settings.has("dead-letter-exchange");
  }

  // Returns whether a queue is bound only to alternate exchanges.
  collectsUnrouted(queue) {
    return this.byQueue.get(queue.name)?.every((each) => this.alternates.has(each.source)) ?? false;
  }

  // Returns the IDs of the edges on which a dead letter can return to a queue that it has left, considering
  // only the given queues.
  loopEdges(queues) {
    const steps = new Map(
      queues.map((queue) => {
        const routes = this.deadLetterRoutes(queue);
        return [queue, queues.flatMap((to) => routes.filter((each) => each.has(to.name)).map((each) => [to, each.get(to.name)]))];
      }),
    );
    const reachable = new Map(queues.map((each) => [each, new Set([each])]));
    for (const found of reachable.values()) for (const each of found) for (const [to] of steps.get(each)) found.add(to);
    const ids = new Set();
    for (const [queue, next] of steps) {
      for (const [to, edges] of next) {
        if (!reachable.get(to).has(queue)) continue;
        const { type, name } = this.deadLetterTarget(queue);
        for (const id of [edgeId("dead-letter", queueId(queue.name), `${type} ${name}`), ...edges]) ids.add(id);
      }
    }
    return ids;
  }
}

// Returns a Map from the name of each virtual host to its `Routes`.
export function routesByVhost(lists) {
  const names = [...new Set([...lists.exchanges, ...lists.queues].map((each) => each.vhost))].sort();
  const split = new Map(names.map((vhost) => [vhost, { vhost, exchanges: [], bindings: [], queues: [], policies: [] }]));
  for (const [kind, rows] of Object.entries(lists)) for (const row of rows) split.get(row.vhost)?.[kind].push(row);
  return new Map(names.map((vhost) => [vhost, new Routes(split.get(vhost))]));
}
