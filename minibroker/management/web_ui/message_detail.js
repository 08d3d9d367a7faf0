// An open message, from the history or from a queue: its body, timeline, properties and headers.

import { call, getBlob, path } from "./api.js";
import { Body } from "./bodies.js";
import { button, definitionList, nameText, routingKey, writeTable } from "./components.js";
import { count, duration, h, viewUrl } from "./dom.js";
import { isTracebackHeader, resultSection } from "./failures.js";
import { editableHeaders, headersOf, propertiesOf } from "./headers.js";
import { clockTime, dateText, etaText, exchangeLink, historyUrl, journeyBadge, queueLink, summary } from "./message_parts.js";
import { PROPERTIES } from "./publishing.js";
import { resendForm } from "./resending.js";

const MAX_RELATED = 10;
const STEP_KINDS = new Map([
  ...["acked", "succeeded"].map((what) => [what, "ok"]),
  ...["requeued", "expired", "held", "returned", "fault", "retried", "revoked"].map((what) => [what, "warn"]),
  ...["rejected", "maxlen", "delivery_limit", "dead-lettered", "refused", "lost", "failed", "error"].map((what) => [what, "bad"]),
]);
const DEATH_REASONS = new Map([
  ["rejected", "Rejected by a consumer of"],
  ["expired", "Expired in"],
  ["maxlen", "Exceeded the length limit of"],
  ["delivery_limit", "Exceeded the delivery limit of"],
]);

export const section = (title, ...content) => h("section", { key: title }, h("div", { class: "part-head" }, h("h3", null, title)), content);
const isBodyMissing = ({ refusal, resendable, preview }) => Boolean(refusal) && !resendable && !preview;
const code = (text) => h("code", null, text);

function taskSection({ framework, name, id, args, kwargs, retries, eta }) {
  return section(
    framework === "celery" ? "Celery task" : "Dramatiq task",
    definitionList([
      ["Name", code(nameText(name))],
      ["ID", id ? code(id) : null],
      ["Arguments", code(args)],
      ["Keyword arguments", code(kwargs)],
      ["Retries", String(retries)],
      ["ETA", eta ? etaText(eta) : null],
    ]),
  );
}

// The URL has the headers as the form shows them, with the type tags that a headers exchange needs.
function routingTestLink(message, vhost) {
  const headers = writeTable(message.typed_headers ? editableHeaders(message) : propertiesOf(message).headers);
  const query = new URLSearchParams({ vhost, exchange: message.exchange, routing_key: message.routing_key, ...(headers && { headers }) });
  return h("p", { class: "routing-test" }, h("a", { href: `#/try?${query}` }, "Test the routing"));
}

function unroutableSection(message, vhost) {
  const { reason, nearest } = message.unroutable;
  return h(
    "section",
    { key: "unroutable", class: "unroutable" },
    h("h3", null, "Why it was not routed"),
    h("p", null, reason),
    nearest &&
      h(
        "p",
        null,
        "Nearest binding: ",
        exchangeLink(vhost, nearest.exchange),
        ` → ${nearest.kind} `,
        nearest.kind === "exchange" ? exchangeLink(vhost, nearest.destination) : queueLink(vhost, nearest.destination),
        Boolean(nearest.routing_key) && [" with ", routingKey(nearest.routing_key)],
        ` (${nearest.because}).`,
      ),
    routingTestLink(message, vhost),
  );
}

// The broker reports the arrival in a queue separately, although the routing step has named the queue.
function withoutRepetitions(steps) {
  let routing = null;
  return steps.filter((step) => {
    if (step.text.includes("routed to")) routing = step;
    return !(step.text === `entered queue '${step.queue}'` && routing?.text.includes(`'${step.queue}'`, routing.text.indexOf("routed to")));
  });
}

const timelineItem = (what, time, ...text) =>
  h("li", { class: `step-${STEP_KINDS.get(what) ?? "plain"}` }, h("span", { class: "step-time" }, time), text);

// A worker acks each message that it has replaced with a copy, and its retries expire from a delay queue.
// Those steps would read as a success and as a failure.
function withoutRetryMechanics(steps) {
  const replaced = new Set();
  return steps.filter(({ what, queue, depth }, at) => {
    const place = `${depth} ${queue}`;
    if (["failed", "retried", "renewed"].includes(what)) replaced.add(place);
    if (what === "delivered") replaced.delete(place);
    return !(what === "acked" && replaced.has(place)) && !(what === "expired" && steps[at + 1]?.what === "released" && steps[at + 1].depth > depth);
  });
}

function timeline({ steps, task, failure }) {
  const isAckNeutral = task?.framework === "celery" || Boolean(failure);
  const start = steps[0].time;
  const elapsed = (time) => h("span", { title: dateText(time) }, `+${time - start < 1000 ? `${time - start} ms` : duration(time - start)}`);
  const item = ({ what, text, time }, at) => {
    const [verb] = /^[a-z-]*/.exec(text);
    return timelineItem(what === "acked" && isAckNeutral ? null : what, at === 0 ? clockTime(time) : elapsed(time), h("b", null, verb), text.slice(verb.length));
  };
  return section("Timeline", h("ol", { class: "timeline" }, withoutRetryMechanics(withoutRepetitions(steps)).map(item)));
}

// Any publisher can set x-death, so its entries are displayed only if they have the broker's form.
const isDeath = (each) => typeof each?.queue === "string" && typeof each.reason === "string";
const isDeathHistory = ({ name, value }) => name === "x-death" && Array.isArray(value) && value.every(isDeath);

function deathHistory(deaths, vhost) {
  const item = ({ reason, queue, count: times, time, exchange, "routing-keys": keys }) =>
    timelineItem(
      reason,
      typeof time === "number" && clockTime(time * 1000, { isPrecise: false }),
      h("b", null, DEATH_REASONS.get(reason) ?? `${reason} in`),
      " ",
      queueLink(vhost, queue),
      typeof times === "number" && times > 1 && `, ${times} times`,
      typeof exchange === "string" && `; published to ${exchange || "the default exchange"}`,
      Array.isArray(keys) && ` with routing key “${keys.filter((each) => typeof each === "string").join(", ")}”`,
    );
  return section("Dead-letter history", h("ol", { class: "timeline deaths" }, deaths.map(item).reverse()));
}

function publisherText({ connection, client, user, protocol, channel }) {
  const details = [protocol, user && `user ${user}`, channel && `channel ${channel}`].filter(Boolean).join(", ");
  return [h("a", { href: viewUrl("connections", connection) }, client || connection), details && h("span", { class: "muted" }, ` ${details}`)];
}

function routeSection(message, vhost) {
  const { queues = [], publisher, delivery_count: deliveries, expires_in: expiresIn, due_in: dueIn } = message;
  return section(
    "Routing",
    definitionList([
      ["Publisher", publisher ? publisherText(publisher) : null],
      ["Virtual host", vhost === "/" ? null : vhost],
      ["Exchange", exchangeLink(vhost, message.exchange)],
      ["Routing key", routingKey(message.routing_key)],
      [queues.length === 1 ? "Queue" : "Queues", queues.length ? queues.map((each, at) => [at > 0 && ", ", queueLink(vhost, each)]) : null],
      ["Consumer", message.consumer_tag],
      ["Delivered", deliveries ? count(deliveries, "time") : null],
      ["Expires in", expiresIn === undefined ? null : duration(Math.max(expiresIn, 0))],
      ["Due in", dueIn === undefined ? null : duration(dueIn)],
    ]),
    !message.unroutable && routingTestLink(message, vhost),
  );
}

function propertiesSection(message, vhost, hasHistory) {
  const properties = propertiesOf(message);
  const shown = (name, value) => {
    if (name === "correlation_id" && hasHistory) {
      return h("a", { href: historyUrl({ vhost, correlation_id: value }), title: "Show all messages with this correlation id" }, code(value));
    }
    const notes = { delivery_mode: value === 2 ? "persistent" : "transient", timestamp: name === "timestamp" && dateText(value * 1000) };
    return [code(String(value)), notes[name] && h("span", { class: "muted" }, ` ${notes[name]}`)];
  };
  const names = PROPERTIES.filter((name) => properties[name] !== undefined);
  return names.length > 0 && section("Properties", definitionList(names.map((name) => [name, shown(name, properties[name])])));
}

function headersSection(headers) {
  const pair = ({ name, value, text, type }) => [
    name,
    [h("code", { class: value === null && "muted" }, text), type && h("span", { class: "muted" }, ` ${type}`)],
  ];
  return headers.length > 0 && section("Headers", definitionList(headers.map(pair)));
}

function relatedSection(related, { id, vhost, correlation_id: correlationId }) {
  const item = (each) =>
    h(
      "li",
      { "aria-current": each.id === id && "true" },
      clockTime(each.time),
      h("span", null, journeyBadge(each)),
      each.id === id
        ? h("span", { class: "muted" }, "this message")
        : h("a", { href: viewUrl("messages", vhost, each.id) }, !each.task && h("span", { class: "nowrap" }, each.routing_key), summary(each)),
    );
  return section(
    "Same correlation id",
    h("ol", { class: "related" }, related.messages.map(item).reverse()),
    related.next !== null && h("a", { href: historyUrl({ vhost, correlation_id: correlationId }) }, `Show all ${count(related.matched)}`),
  );
}

function save(blob, name) {
  const url = URL.createObjectURL(new Blob([blob], { type: "application/octet-stream" }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000); // the browser reads the URL after the click
}

// `source` provides the message and the actions on it:
// - `load()` resolves to the message, or to null if the broker no longer has it;
// - `goneText` explains that case;
// - `resend(message)` opens the dialog, unless `obstacle(message)` returns a reason against it;
// - `rawBody()` resolves to the body's bytes, and `url` is a permanent link;
// - `actions(message)` returns more buttons, `section(message)` a first section, and `bodyTitle` replaces "Body".
// Only the first two are required.
export class MessageDetail {
  constructor(page, vhost, source) {
    Object.assign(this, { page, vhost, source });
    this.message = null;
    this.isGone = false;
    this.error = null;
  }

  // Loads the message, and loads it again whenever `revision` changes.
  follow(revision = 0) {
    if (revision === this.revision || this.isLoading || this.isGone) return;
    this.revision = revision;
    this.load();
  }

  async load() {
    this.isLoading = true;
    try {
      const message = await this.source.load();
      this.isGone = message === null;
      this.message = message ?? this.message;
      if (message) this.body ??= new Body(this.page, message);
      this.error = null;
    } catch (error) {
      this.error = error.message;
    }
    this.isLoading = false;
    this.page.refresh();
  }

  async download() {
    try {
      save(await this.source.rawBody(), "message-body.bin");
    } catch (error) {
      this.page.notify(`Cannot download the body: ${error.message}`, "bad");
    }
  }

  // The reason why the loaded message cannot be resent, if there is one.
  get obstacle() {
    return this.isGone ? this.source.goneText : this.source.obstacle?.(this.message);
  }

  resendButton(kind) {
    const { message, source } = this;
    const isOffered = message && source.resend && !this.obstacle && this.page.may("write", this.vhost);
    return isOffered && button("Edit and resend …", () => source.resend(message), kind);
  }

  // On a page of its own (`isPage`), the message's actions are in the page's heading.
  show({ isPage = false } = {}) {
    const { message, vhost, source } = this;
    const error = this.error && h("p", { class: "error", role: "alert" }, `Cannot load the message: ${this.error} `, button("Retry", () => this.load()));
    if (!message) return h("div", { class: "message", key: "message" }, error || h("p", { class: "muted" }, this.isGone ? source.goneText : "Loading …"));
    const headers = headersOf(message);
    const deaths = headers.find(isDeathHistory);
    const journey = [
      source.section?.(message),
      message.unroutable && unroutableSection(message, vhost),
      message.steps?.length > 0 && timeline(message),
      deaths && deathHistory(deaths.value, vhost),
      message.related?.messages.length > 1 && relatedSection(message.related, message),
    ];
    const isComplete = source.rawBody && !this.isGone && message.resendable !== false; // the history cuts very large bodies
    const properties = propertiesSection(message, vhost, source.hasHistory);
    // A task has many headers, so its properties go into the other column.
    const content = [
      message.task && taskSection(message.task),
      !isBodyMissing(message) && this.body.show(isComplete && (() => this.download()), source.bodyTitle),
      headersSection(headers.filter((each) => each !== deaths && !isTracebackHeader(each, message))),
      !message.task && properties,
    ];
    const metadata = [routeSection(message, vhost), message.task && properties];
    return h(
      "div",
      { class: "message", key: "message" },
      error,
      this.obstacle && h("p", { class: "muted", key: "obstacle" }, this.obstacle),
      !isPage &&
        !this.isGone &&
        h(
          "div",
          { class: "bar message-bar", key: "actions" },
          source.actions?.(message),
          this.resendButton("small"),
          source.url && h("a", { class: "button small quiet", href: source.url }, "Link to this message"),
        ),
      resultSection(this.page, message),
      h("div", { class: "message-columns", key: "columns" }, [journey, content, metadata].map((each) => h("div", null, each))),
    );
  }
}

// Returns the detail of a message in the history.
export function historyDetail(page, vhost, id) {
  let apiPath = path("history", vhost, id);
  const send = (edits) =>
    call("POST", `${apiPath}/resend`, edits).catch((error) => {
      if (error.code !== "gone") throw error;
      page.notify(`${error.message}. Nothing was sent.`, "warn");
    });
  return new MessageDetail(page, vhost, {
    async load() {
      try {
        const message = await call("GET", apiPath, undefined, { exact: true });
        apiPath = path("history", vhost, message.ref); // the ID can mean another message after a restart
        if (!message.correlation_id) return message;
        const query = new URLSearchParams({ correlation_id: message.correlation_id, count: MAX_RELATED });
        return { ...message, related: await call("GET", `${path("history", vhost)}?${query}`) };
      } catch (error) {
        if ([404, 410].includes(error.status)) return null;
        throw error;
      }
    },
    goneText: [
      "This message is not in the history, which holds only the most recent messages. ",
      code("minibroker serve --history N"),
      " sets their number.",
    ],
    obstacle: (message) =>
      !message.resendable && `This message cannot be resent, because the history ${isBodyMissing(message) ? "does not hold" : "holds only the beginning of"} its body.`,
    resend: (message) => resendForm(page, message, send),
    rawBody: () => getBlob(`${apiPath}/body`),
    url: viewUrl("messages", vhost, id),
    hasHistory: true,
  });
}
