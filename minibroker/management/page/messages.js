// The paginated message list of a queue, and the actions on messages.

import { call, path, ApiError } from "./api.js";
import { renderBody } from "./bodies.js";
import { count, duration, exchangeName, h, reuse, size } from "./dom.js";
import { dialogForm, button, confirm, definitionList, table, writeTable } from "./components.js";
import { publishForm } from "./publishing.js";

const PAGE_SIZE = 25;
const TRUNCATE = 64 << 10;
const SHOWN_PROPERTIES = ["content_type", "message_id", "correlation_id", "reply_to", "type", "app_id", "user_id", "expiration", "priority", "delivery_mode", "timestamp", "content_encoding"];

// Renders a message's x-death history, oldest first.
function deathHistory(deaths) {
  const reasons = {
    rejected: "Rejected by a consumer of",
    expired: "Expired in",
    maxlen: "Exceeded the length limit of",
    delivery_limit: "Exceeded the delivery limit of",
  };
  return h(
    "ol",
    { class: "deaths" },
    [...deaths].reverse().map((each) => {
      const times = each.count > 1 ? `, ${each.count} times` : "";
      const keys = (each["routing-keys"] ?? []).join(", ");
      const when = typeof each.time === "number" ? `, first at ${new Date(each.time * 1000).toLocaleString()}` : "";
      const from = `; published to ${exchangeName(each.exchange ?? "")} with routing key “${keys}”`;
      return h("li", null, reasons[each.reason] ?? `${each.reason} in`, " ", h("b", null, each.queue), times, when, from);
    }),
  );
}

const propertiesOf = (message) => (Array.isArray(message.properties) ? {} : (message.properties ?? {}));

function details(message, shown) {
  const properties = propertiesOf(message);
  const headers = { ...properties.headers };
  const deaths = Array.isArray(headers["x-death"]) ? headers["x-death"] : null;
  delete headers["x-death"];
  return h(
    "div",
    { class: "message" },
    shown ? reuse(shown) : h("p", { class: "muted" }, "…"),
    deaths && [h("h2", null, "Dead-letter history"), deathHistory(deaths)],
    definitionList([
      ["Published to", exchangeName(message.exchange)],
      ["Routing key", h("code", null, message.routing_key)],
      ...SHOWN_PROPERTIES.filter((name) => properties[name] !== undefined).map((name) => [name, String(properties[name])]),
      message.delivery_count ? ["Delivered", count(message.delivery_count, "time")] : null,
      message.expires_in !== undefined ? ["Expires in", duration(message.expires_in)] : null,
      message.due_in !== undefined ? ["Due in", duration(message.due_in)] : null,
      message.consumer_tag ? ["Consumer", message.consumer_tag] : null,
    ]),
    Object.keys(headers).length > 0 && [h("h2", null, "Headers"), h("pre", null, writeTable(headers))],
  );
}

function resultText({ count: done, left = [] }, pastTense) {
  const rest = left.map((each) => `${each.count} (${each.reason})`).join("; ");
  return `${count(done, "message")} ${pastTense}.${rest ? ` Not ${pastTense}: ${rest}.` : ""}`;
}

export class Messages {
  constructor(page, vhost, queue) {
    Object.assign(this, { page, vhost, queue });
    this.apiPath = path("queues", vhost, queue);
    this.found = null;
    this.cursors = [null]; // the cursor of each page, up to the current one
    this.next = null;
    this.stamp = null;
    this.selected = new Set();
    this.open = new Set();
    this.bodies = new Map();
    this.supportsPeek = true;
    this.error = null;
  }

  // Reloads the list when the queue's counters have changed.
  follow(stamp) {
    if (stamp === this.stamp || this.loading || !this.supportsPeek) return;
    this.stamp = stamp;
    this.reload();
  }

  async reload() {
    this.loading = true;
    const body = { count: PAGE_SIZE, truncate: TRUNCATE, unacked: true, after: this.cursors.at(-1) };
    try {
      const response = await call("POST", `${this.apiPath}/peek`, body);
      this.found = response.messages;
      this.next = response.next;
      this.error = null;
    } catch (error) {
      if (error instanceof ApiError && [404, 405].includes(error.status)) this.supportsPeek = false;
      else this.error = error.message;
    }
    this.loading = false;
    const present = new Set((this.found ?? []).map((each) => each.number));
    for (const set of [this.selected, this.open]) for (const each of set) if (!present.has(each)) set.delete(each);
    this.page.refresh();
  }

  async getAndRequeue() {
    const body = { count: PAGE_SIZE, truncate: TRUNCATE, ackmode: "ack_requeue_true", encoding: "auto" };
    const found = await call("POST", `${this.apiPath}/get`, body);
    this.found = found.map((each, number) => ({ ...each, number, state: "ready" }));
    this.page.refresh();
  }

  toggle(message) {
    const { number } = message;
    if (!this.open.delete(number)) this.open.add(number);
    if (!this.bodies.has(number)) {
      renderBody(message).then((shown) => {
        this.bodies.set(number, shown);
        this.page.refresh();
      });
    }
    this.page.refresh();
  }

  // -- Actions

  get selection() {
    return this.selected.size ? { numbers: [...this.selected] } : {};
  }

  // A button that opens a dialog about the selected messages, or all that are ready at that moment.
  actionButton(title, question, kind) {
    const amount = async () => {
      if (this.selected.size) return count(this.selected.size, "message");
      return `all ${count((await call("GET", this.apiPath)).messages_ready, "message")}`;
    };
    const once = (description) => document.querySelector("dialog[open]") || question(description); // ignore a double click
    return button(title, () => amount().then(once, (error) => this.page.notify(error.message)), kind);
  }

  async act(verb, pastTense, body = {}) {
    const response = await call("POST", `${this.apiPath}/${verb}`, { ...this.selection, ...body });
    this.page.notify(resultText(response, pastTense));
    this.selected.clear();
    this.reload();
  }

  send(verb, amount) {
    const isCopy = verb === "copy";
    dialogForm({
      title: `${isCopy ? "Copy" : "Move"} ${amount} from ${this.queue}`,
      fields: [
        { name: "to", title: "Target queue" },
        { name: "exchange", title: "Or target exchange" },
        { name: "routing_key", title: "Routing key", hint: "For an exchange. Leave empty to keep each message's routing key." },
      ],
      action: isCopy ? "Copy" : "Move",
      act: ({ to, exchange, routing_key: key }) => {
        if (!to === !exchange) throw new Error("Enter either a queue or an exchange.");
        const target = to ? { to } : { exchange, ...(key && { routing_key: key }) };
        return this.act(verb, isCopy ? "copied" : "moved", target);
      },
    });
  }

  remove(amount) {
    const text = `Delete ${amount} from ${this.queue}?`;
    confirm(text, "Delete", async () => {
      if (this.selected.size) await this.act("delete", "deleted");
      else {
        await call("DELETE", `${this.apiPath}/contents`);
        this.page.notify(`Purged ${this.queue}.`);
        this.reload();
      }
    });
  }

  requeue(amount) {
    const text = `Requeue ${amount} to the original queue?`;
    confirm(text, "Requeue", () => this.act("requeue", "requeued"));
  }

  republish(message) {
    publishForm(this.page, this.vhost, {
      exchange: message.exchange,
      key: message.routing_key,
      properties: propertiesOf(message),
      payload: message.payload,
      encoding: message.payload_encoding,
    });
  }

  // -- Rendering

  columns() {
    const checkbox = (message) =>
      h("input", {
        type: "checkbox",
        "aria-label": `Select message ${message.number}`,
        onchange: (event) => {
          if (event.target.checked) this.selected.add(message.number);
          else this.selected.delete(message.number);
          this.page.refresh();
        },
      });
    const line = (message) => {
      const text = message.payload_encoding === "base64" ? `(${size(message.payload_bytes)})` : message.payload.slice(0, 200);
      const open = this.open.has(message.number);
      return [
        h("button", { "aria-expanded": String(open), onclick: () => this.toggle(message) }, open ? "Close" : "Open"),
        " ",
        h("span", { class: "mono" }, text || "(empty)"),
        open && details(message, this.bodies.get(message.number)),
        open && h("div", { class: "bar" }, button("Republish …", () => this.republish(message))),
      ];
    };
    const state = (message) => {
      const marks = [message.state !== "ready" && message.state, message.redelivered && "redelivered"];
      return marks.filter(Boolean).join(", ") || "ready";
    };
    return [
      this.supportsPeek && { title: "", cell: checkbox },
      { title: "Message", cell: line },
      { title: "Routing key", cell: (each) => h("code", null, each.routing_key), optional: true },
      { title: "State", cell: state, optional: true },
      { title: "Size", cell: (each) => size(each.payload_bytes), number: true, optional: true },
    ].filter(Boolean);
  }

  show(messages) {
    const goTo = (cursors) => () => {
      this.cursors = cursors;
      this.reload();
    };
    const number = this.cursors.length;
    const none = messages === 0;
    return [
      h("h2", null, "Messages"),
      this.error && h("p", { class: "error" }, this.error),
      this.supportsPeek
        ? h(
            "div",
            { class: "bar" },
            this.actionButton("Copy …", (amount) => this.send("copy", amount)),
            this.actionButton("Move …", (amount) => this.send("move", amount)),
            (this.found ?? []).some((each) => each.origin) &&
              this.actionButton("Requeue …", (amount) => this.requeue(amount)),
            this.actionButton(this.selected.size ? "Delete …" : "Purge …", (amount) => this.remove(amount), "danger"),
            h("span", { class: "muted" }, this.selected.size ? `${this.selected.size} selected` : "No selection: actions apply to all messages."),
          )
        : h(
            "div",
            { class: "bar" },
            button("Get the first messages", () => this.getAndRequeue().catch((error) => this.page.notify(error.message))),
            h("span", { class: "muted" }, "RabbitMQ fetches and requeues them. This marks them as redelivered and counts toward a quorum queue's delivery limit."),
            this.actionButton("Purge …", (amount) => this.remove(amount), "danger"),
          ),
      (this.found || !this.supportsPeek) &&
        table({
          columns: this.columns(),
          rows: this.found ?? [],
          key: (each) => each.number,
          empty: none ? "No messages." : "No messages to show.",
        }),
      (this.next !== null || number > 1) &&
        h(
          "div",
          { class: "bar" },
          number > 1 && button("Previous", goTo(this.cursors.slice(0, -1))),
          h("span", { class: "muted" }, `Page ${number}`),
          this.next !== null && button("Next", goTo([...this.cursors, this.next])),
        ),
    ];
  }
}
