// The warnings on the overview: one entry per kind, most severe first.
//
// An entry is {level, title, text, items, action, control}. The level is "bad" if messages are being lost or blocked, "warn" if
// something probably needs attention, and "info" otherwise.

import { clientName, errorsUrl, lastTime, refusedUrl } from "./client_errors.js";
import { badge, nameLink } from "./components.js";
import { RESULTS_SUFFIX, WORKER_SUFFIX } from "./dead_letters.js";
import { count, duration, exchangeName, h, viewUrl } from "./dom.js";
import { icon } from "./icons.js";
import { jobsUrl } from "./job_queues.js";
import { discardedText, historyUrl } from "./message_parts.js";

const MAX_ITEMS = 4; // shown per entry
const LEVELS = { bad: "Failure", warn: "Warning", info: "Note" };
const RECENT = 600_000; // milliseconds for which dropped messages and failed work count as current
const ERROR_KINDS = { channel: "channel error", connection: "connection error", login: "failed login" };
// These store retained messages, wills, and messages for clients that are offline.
const MQTT_QUEUE = /^mqtt-(retained|will-|subscription-)/;

const item = (href, name, detail) => h("li", null, nameLink(name, href), detail && [" ", badge(detail)]);
const queueItem = (queue, detail) => item(viewUrl("queues", queue.vhost, queue.name), queue.name, detail);
const holdsFailedJobs = ({ name, type }) => name.endsWith(WORKER_SUFFIX) && type !== "stream";
const fullestFirst = (queues) => [...queues].sort((one, other) => other.messages - one.messages);

const itemsOf = (objects, toItem) => ({ items: objects.slice(0, MAX_ITEMS).map(toItem), more: objects.length - MAX_ITEMS });

// Returns an entry that lists objects, or null if there are none. `title` is a function of their number.
function listing(level, objects, title, toItem) {
  if (objects.length === 0) return null;
  return { level, title: title(objects.length), ...itemsOf(objects, toItem) };
}

function alarms(nodes) {
  return [["mem_alarm", "Memory"], ["disk_free_alarm", "Disk"]]
    .filter(([field]) => nodes.some((each) => each[field]))
    .map(([, name]) => ({ level: "bad", title: `${name} alarm: publishers are blocked` }));
}

// Celery broadcasts events and control messages whether or not anything listens, so those are not losses.
const droppedCount = ({ message_stats: stats, control_dropped: control = 0, cleared_unroutable: cleared }) => (stats?.drop_unroutable ?? 0) - control - (cleared?.dropped ?? 0);
const returnedCount = ({ message_stats: stats, cleared_unroutable: cleared }) => (stats?.return_unroutable ?? 0) - (cleared?.returned ?? 0);
export const unroutableCount = (overview) => droppedCount(overview) + returnedCount(overview);

// Groups history rows by exchange and routing key, most frequent first.
function destinations(messages) {
  const groups = new Map();
  for (const { vhost, exchange, routing_key: key } of messages) {
    const id = JSON.stringify([vhost, exchange, key]);
    groups.set(id, { vhost, exchange, key, number: (groups.get(id)?.number ?? 0) + 1 });
  }
  return [...groups].sort(([a, one], [b, other]) => other.number - one.number || (a < b ? -1 : 1)).map(([, each]) => each);
}

// `history` is the API's list of the newest unroutable messages, if the broker has one.
function unroutable(overview, history) {
  const stats = overview.message_stats;
  const rows = history?.messages ?? [];
  const [number, dropped] = [unroutableCount(overview), droppedCount(overview)];
  if (!number) return null;
  const action = rows.length > 0 ? ["#/messages?outcome=unroutable", "Show messages"] : ["#/try", "Test routing"];
  // Counts from the history are exact only if it returned all unroutable messages.
  const isComplete = rows.length >= number;
  const samples = stats.drop_unroutable_details?.samples ?? []; // these include the control traffic
  const isRecent = rows.length > 0 ? samples[0]?.timestamp - rows[0].time < RECENT : !overview.control_dropped && samples[0]?.sample > samples.at(-1)?.sample;
  const fate = dropped === number ? " and dropped" : !dropped ? " and returned to the publisher" : "";
  const level = dropped && isRecent ? "bad" : "warn";
  const title = `${count(Math.max(number, rows.length), "message was", "messages were")} unroutable${fate}`;
  const toItem = ({ vhost, exchange, key, number: times }) => {
    const query = new URLSearchParams({ outcome: "unroutable", vhost, exchange: exchange || "amq.default", routing_key: key });
    return item(`#/messages?${query}`, `${exchangeName(exchange)} → ${key || "(empty key)"}`, isComplete && count(times));
  };
  return { level, title, action, ...itemsOf(destinations(rows), toItem) };
}

// An item on a line of its own: a link, followed by its circumstances.
function eventItem(href, text, number, time, ...facts) {
  const circumstances = [...facts, number > 1 && `${count(number)} times`].filter(Boolean).map((each) => `${each} · `);
  return h("li", { class: "event" }, h("a", { href, title: text }, text), h("span", { class: "muted" }, circumstances, lastTime(time)));
}

// The 404 for a passive declaration is a kind of its own, which is no warning.
function recentErrors(errors) {
  return Object.entries(ERROR_KINDS).map(([kind, noun]) => {
    const groups = errors.filter((each) => each.kind === kind && each.recent);
    const total = groups.reduce((sum, each) => sum + each.count, 0);
    const toItem = (each) =>
      eventItem(each.exchange === null ? errorsUrl(kind) : refusedUrl(each), each.error, each.count, each.last_time, each.user && `user ${each.user}`, clientName(each) || each.protocol);
    const discarded = groups.reduce((sum, each) => sum + (each.discarded ?? 0), 0);
    const title = () => count(total, noun) + (discarded ? `, and ${discardedText({ discarded })}` : "");
    const entry = listing(discarded ? "bad" : "warn", groups, title, toItem);
    return entry && { ...entry, action: [errorsUrl(kind), "Show details"] };
  });
}

// A failed Celery task is in no queue, so these come from `history`, the API's list of the newest failed messages.
// Each task name is represented by its newest failure.
function failedTasks(overview, history) {
  const failures = (history?.messages ?? []).filter(({ task }) => task?.framework === "celery").sort((one, other) => other.time - one.time);
  if (failures.length === 0) return null;
  const toItem = ([{ vhost, id, time, task, failure }, ...older]) =>
    eventItem(viewUrl("messages", vhost, id), failure?.exception ? `${task.name}: ${failure.exception}` : task.name, older.length + 1, time);
  const now = overview.queue_totals?.messages_details?.samples?.[0]?.timestamp;
  return {
    level: now - failures[0].time > RECENT ? "info" : "warn",
    title: `${history.next === null ? "" : "At least "}${count(failures.length, "Celery task")} failed`,
    action: [historyUrl({ outcome: "failed" }), "Show tasks"],
    ...itemsOf([...Map.groupBy(failures, ({ task }) => task.name).values()], toItem),
  };
}

// Counts the ready messages of the workers' dead-letter queues, as `job_counts` does.
function failedJobs(vhosts) {
  const queues = vhosts.flatMap((routes) =>
    [...routes.queues.values()].filter((each) => each.messages_ready && holdsFailedJobs(each)),
  );
  const total = queues.reduce((sum, each) => sum + each.messages_ready, 0);
  const toItem = ({ vhost, name: dead, messages_ready: number }) => {
    const name = dead.slice(0, -WORKER_SUFFIX.length);
    return item(jobsUrl({ vhost, name }, "failed"), name, count(number));
  };
  return listing("warn", fullestFirst(queues), () => `${count(total, "job")} failed`, toItem);
}

function unknownResults({ vhost, queues, control }) {
  return {
    level: "info",
    title: `Results of Celery tasks are unknown${vhost === "/" ? "" : ` in vhost ${vhost}`}`,
    text: "Celery also acks a task that fails, and no task events arrived for the latest tasks in:",
    control,
    ...itemsOf(queues, (name) => queueItem({ vhost, name })),
  };
}

function lengthLimits({ minibroker_dropped: dropped }) {
  if (!dropped) return null;
  const title = () => `Length limits have dropped ${count(dropped.total, "message")}`;
  return listing("warn", dropped.queues, title, (queue) => queueItem(queue, count(queue.messages_dropped)));
}

function inactiveSettings(sentences) {
  if (sentences.length === 0) return null;
  const title = `${count(sentences.length, "setting has", "settings have")} no effect`;
  return { level: "warn", title, text: sentences[0], action: ["#/policies", "Show settings"] };
}

function missingTargets(vhosts) {
  const found = vhosts.flatMap((routes) => [
    ...[...routes.queues.values()].map((each) => ["queues", each, routes.deadLetterTarget(each)]).filter(([, , target]) => target?.isMissing),
    ...[...routes.exchanges.values()]
      .filter((each) => each.alternate !== undefined && !routes.exchanges.has(each.alternate))
      .map((each) => ["exchanges", each, { type: "alternate exchange", name: each.alternate }]),
  ]);
  return listing(
    "warn",
    found,
    (number) => `${count(number, "dead-letter or alternate target does", "dead-letter or alternate targets do")} not exist`,
    ([view, source, target]) => item(viewUrl(view, source.vhost, source.name), `${source.name} → ${target.name}`, target.type),
  );
}

function rejectsPublishes({ settings, messages_ready: ready }) {
  return ready >= settings.get("max-length") && String(settings.get("overflow")).startsWith("reject-publish");
}

function ofQueues(vhosts, flow, now) {
  const [full, stalled, unread, dead, unrouted] = [[], [], [], [], []];
  for (const routes of vhosts) {
    for (const queue of routes.queues.values()) {
      if (!queue.messages || queue.type === "stream" || holdsFailedJobs(queue) || queue.name.endsWith(RESULTS_SUFFIX)) continue;
      if (rejectsPublishes(queue)) full.push(queue);
      else if (flow.stalledFor(queue, now)) stalled.push(queue);
      else if (queue.consumers || !queue.messages_ready || flow.isBeingRead(queue, now)) continue;
      else if (routes.isDeadLetterQueue(queue)) dead.push(queue);
      else if (routes.collectsUnrouted(queue)) unrouted.push(queue);
      else if (!routes.isDelayQueue(queue) && !MQTT_QUEUE.test(queue.name)) unread.push(queue);
    }
  }
  const withDepth = (queue) => queueItem(queue, count(queue.messages));
  const withGrowth = (queue) => queueItem(queue, `${count(queue.messages)}${flow.isGrowing(queue) ? ", growing" : ""}`);
  const withStall = (queue) => queueItem(queue, `${count(queue.messages_unacknowledged)} unacked, ${duration(flow.stalledFor(queue, now))}`);
  const unreadLevel = unread.some((each) => flow.isGrowing(each)) ? "warn" : "info";
  // Holding messages is normal if no others wait: Celery does it with tasks that have an ETA.
  const stalledLevel = stalled.some((each) => each.messages_ready) ? "warn" : "info";
  return [
    listing("warn", full, (number) => `${count(number, "queue is full and rejects", "queues are full and reject")} publishes`, withDepth),
    listing(stalledLevel, stalled, (number) => `Messages stay unacked in ${count(number, "queue")}`, withStall),
    listing(unreadLevel, fullestFirst(unread), (number) => `${count(number, "queue has", "queues have")} messages but no consumer`, withGrowth),
    listing("info", fullestFirst(dead), (number) => `Dead letters are waiting in ${count(number, "queue")}`, withDepth),
    listing("info", fullestFirst(unrouted), (number) => `Messages from an alternate exchange are waiting in ${count(number, "queue")}`, withDepth),
  ];
}

function draw({ level, title, text, items, more, action, control }) {
  return h(
    "li",
    { class: level },
    h("span", { class: "level", role: "img", "aria-label": LEVELS[level], title: LEVELS[level] }, icon(level)),
    h("div", null, h("strong", null, title), text && h("div", { class: "muted" }, text), items?.length > 0 && h("ul", null, items, more > 0 && h("li", { class: "muted" }, `and ${count(more)} more`))),
    action && h("a", { class: "action", href: action[0] }, action[1]),
    control,
  );
}

// `vhosts` is the list of each virtual host's `Routes`. `isLoading` is true until the history has answered.
export function warnings({ overview, history, isLoading, errors, failed, unknown, inactive, nodes, vhosts, flow, now }) {
  const entries = [
    ...alarms(nodes),
    isLoading ? null : unroutable(overview, history),
    lengthLimits(overview),
    ...recentErrors(errors),
    failedTasks(overview, failed),
    failedJobs(vhosts),
    ...unknown.map(unknownResults),
    inactiveSettings(inactive),
    missingTargets(vhosts),
    ...ofQueues(vhosts, flow, now),
  ];
  const sorted = Object.keys(LEVELS).flatMap((level) => entries.filter((each) => each?.level === level));
  return sorted.length > 0 && h("ul", { class: "warnings card", key: "warnings", "aria-label": "Warnings" }, sorted.map(draw));
}
