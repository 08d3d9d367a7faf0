// A queue's effective settings, from its arguments and policies, and the badges that show them.

import { badge } from "./components.js";
import { count, exchangeName, size } from "./dom.js";

// The API fields that `settingsOf` and `featuresOf` read.
export const FEATURE_COLUMNS = "type,durable,exclusive,auto_delete,arguments,policy,operator_policy,effective_policy_definition";

const LOWER_WINS = new Set(["message-ttl", "expires", "max-length", "max-length-bytes", "delivery-limit", "consumer-timeout"]);
const UNITS = [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000], ["s", 1000]];

// Formats a configured time without rounding it: 90,000 ms is "90 s", not "2 min".
export function exactDuration(milliseconds) {
  const [unit, length] = UNITS.find(([, each]) => milliseconds >= each && milliseconds % each === 0) ?? ["ms", 1];
  return `${count(milliseconds / length)} ${unit}`;
}

// The precedence is that of `effective_settings` in model/policy.py. A negative limit means none.
function policyWins(type, name, argument, policy) {
  if (type === "stream" || name === "delayed-retry-type" || (type === "quorum" && name === "overflow")) return true;
  return LOWER_WINS.has(name) && policy >= 0 && (argument < 0 || policy < argument);
}

// Returns a Map of the settings in effect, by their policy keys (argument names without "x-").
export function settingsOf(queue) {
  const settings = new Map();
  for (const [name, value] of Object.entries(queue.arguments ?? {})) {
    if (name.startsWith("x-") && value !== null && typeof value !== "object") settings.set(name.slice(2), value);
  }
  for (const [name, value] of Object.entries(queue.effective_policy_definition ?? {})) {
    if (!settings.has(name) || policyWins(queue.type, name, settings.get(name), value)) settings.set(name, value);
  }
  return settings;
}

// Returns the first stop of a queue's dead letters as {type, name, key}, or null. With the default exchange and
// a routing key, that is a queue.
export function deadLetterTarget(settings) {
  const [exchange, key] = [settings.get("dead-letter-exchange"), settings.get("dead-letter-routing-key")];
  if (exchange === undefined) return null;
  return exchange === "" && key !== undefined ? { type: "queue", name: key } : { type: "exchange", name: exchange, key };
}

function whenFull(settings) {
  return String(settings.get("overflow")).startsWith("reject-publish")
    ? "When the queue is full, new messages are rejected."
    : "When the queue is full, the oldest messages are removed.";
}

function describeDeadLetters(_, settings) {
  const { type, name, key } = deadLetterTarget(settings);
  if (type === "queue") return [`DLX → ${name}`, `Dead letters go to queue ${name}, through the default exchange.`];
  const withKey = key === undefined ? "their original routing key" : `routing key ${key}`;
  return [`DLX → ${exchangeName(name)}`, `Dead letters go to exchange ${exchangeName(name)}, with ${withKey}.`];
}

// For each setting, a function that returns the text and the explanation of its badge.
const DESCRIPTIONS = {
  "message-ttl": (value) => [`TTL ${exactDuration(value)}`, `Messages expire after ${exactDuration(value)}.`],
  "dead-letter-exchange": describeDeadLetters,
  "max-length": (value, settings) => [`max ${count(value)}`, `At most ${count(value, "ready message")}. ${whenFull(settings)}`],
  "max-length-bytes": (value, settings) => [`max ${size(value)}`, `At most ${size(value)} of message bodies. ${whenFull(settings)}`],
  overflow: (value) => value !== "drop-head" && [String(value), "Publishes to a full queue are rejected."],
  "max-age": (value) => [`max age ${value}`, `The stream retains messages for ${value}.`],
  "max-priority": (value) => value > 0 && [`priority 0–${value}`, "Messages with a higher priority are delivered first."],
  "delivery-limit": (value) => value >= 0 && value < 2 ** 31 - 1 && [`delivery limit ${value}`, `A message is requeued at most ${count(value, "time")}.`],
  "delayed-retry-type": (value) => value !== "disabled" && ["delayed retry", `Requeued messages are delayed: ${value}.`],
  "consumer-timeout": (value) => [`ack timeout ${exactDuration(value)}`, `A delivery may stay unacked for ${exactDuration(value)}.`],
  "single-active-consumer": (value) => value && ["single active consumer", "Only one consumer at a time receives messages."],
  expires: (value) => [`expires ${exactDuration(value)}`, `The queue is deleted when it has been unused for ${exactDuration(value)}.`],
};

function featuresOf(queue) {
  const settings = settingsOf(queue);
  const configured = Object.entries(DESCRIPTIONS).map(([name, describe]) => settings.has(name) && describe(settings.get(name), settings));
  const lifetime =
    (queue.exclusive && ["exclusive", "The queue is deleted when its connection closes."]) ||
    (queue.auto_delete && ["auto-delete", "The queue is deleted when its last consumer is cancelled."]) ||
    (queue.durable === false && ["transient", "The queue does not survive a restart."]);
  return [
    ...configured,
    lifetime,
    queue.policy && [`policy ${queue.policy}`, `Policy ${queue.policy} applies to this queue.`],
    queue.operator_policy && [`operator policy ${queue.operator_policy}`, `Operator policy ${queue.operator_policy} applies to this queue.`],
  ].filter(Boolean);
}

export const typeBadge = (queue) => badge(queue.type, queue.type === "classic" ? null : "info");

// Returns a badge for each feature of a queue, with an explanation as its tooltip.
export function featureBadges(queue) {
  return featuresOf(queue).map(([text, explanation]) => badge(text, null, explanation));
}
