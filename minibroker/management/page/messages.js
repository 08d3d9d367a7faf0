// The paginated message list of a queue, and the actions on messages.

import { call, path, Refusal } from "./api.js";
import { shownBody } from "./bodies.js";
import { count, duration, exchangeName, h, kept, size } from "./dom.js";
import { ask, button, confirm, facts, table, writeTable } from "./parts.js";
import { publishForm } from "./publishing.js";

const PAGE = 25;
const TRUNCATE = 64 << 10;
const SHOWN = ["content_type", "message_id", "correlation_id", "reply_to", "type", "app_id", "user_id", "expiration", "priority", "delivery_mode", "timestamp", "content_encoding"];

// Renders a message's x-death history, oldest first.
function journey(deaths) {
  const reasons = {
    rejected: "Rejected by a consumer of",
    expired: "Expired in",
    maxlen: "Exceeded the length limit of",
    delivery_limit: "Exceeded the delivery limit of",
  };
  return h(
    "ol",
    { class: "journey" },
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
    shown ? kept(shown) : h("p", { class: "quiet" }, "…"),
    deaths && [h("h2", null, "Dead-letter history"), journey(deaths)],
    facts([
      ["Published to", exchangeName(message.exchange)],
      ["Routing key", h("code", null, message.routing_key)],
      ...SHOWN.filter((name) => properties[name] !== undefined).map((name) => [name, String(properties[name])]),
      message.delivery_count ? ["Delivered", count(message.delivery_count, "time")] : null,
      message.expires_in !== undefined ? ["Expires in", duration(message.expires_in)] : null,
      message.due_in !== undefined ? ["Due in", duration(message.due_in)] : null,
      message.consumer_tag ? ["Consumer", message.consumer_tag] : null,
    ]),
    Object.keys(headers).length > 0 && [h("h2", null, "Headers"), h("pre", null, writeTable(headers))],
  );
}

function told({ count: done, left = [] }, what) {
  const rest = left.map((each) => `${each.count} (${each.reason})`).join("; ");
  return `${count(done, "message")} ${what}.${rest ? ` Not ${what}: ${rest}.` : ""}`;
}

export class Messages {
  constructor(page, vhost, queue) {
    Object.assign(this, { page, vhost, queue });
    this.where = path("queues", vhost, queue);
    this.found = null;
    this.starts = [null]; // the cursor of each page, up to the current one
    this.next = null;
    this.stamp = null;
    this.chosen = new Set();
    this.open = new Set();
    this.bodies = new Map();
    this.peeks = true;
    this.error = null;
  }

  // Reloads the list when the queue's counters have changed.
  follow(stamp) {
    if (stamp === this.stamp || this.looking || !this.peeks) return;
    this.stamp = stamp;
    this.look();
  }

  async look() {
    this.looking = true;
    const body = { count: PAGE, truncate: TRUNCATE, unacked: true, after: this.starts.at(-1) };
    try {
      const answer = await call("POST", `${this.where}/peek`, body);
      this.found = answer.messages;
      this.next = answer.next;
      this.error = null;
    } catch (error) {
      if (error instanceof Refusal && [404, 405].includes(error.status)) this.peeks = false;
      else this.error = error.message;
    }
    this.looking = false;
    const there = new Set((this.found ?? []).map((each) => each.number));
    for (const kept of [this.chosen, this.open]) for (const each of kept) if (!there.has(each)) kept.delete(each);
    this.page.refresh();
  }

  async take() {
    const body = { count: PAGE, truncate: TRUNCATE, ackmode: "ack_requeue_true", encoding: "auto" };
    const found = await call("POST", `${this.where}/get`, body);
    this.found = found.map((each, number) => ({ ...each, number, state: "ready" }));
    this.page.refresh();
  }

  toggle(message) {
    const { number } = message;
    if (!this.open.delete(number)) this.open.add(number);
    if (!this.bodies.has(number)) {
      shownBody(message).then((shown) => {
        this.bodies.set(number, shown);
        this.page.refresh();
      });
    }
    this.page.refresh();
  }

  // -- Actions

  get about() {
    return this.chosen.size ? { numbers: [...this.chosen] } : {};
  }

  // A button that opens a dialog about the selected messages, or all that are ready at that moment.
  asking(title, question, kind) {
    const amount = async () => {
      if (this.chosen.size) return count(this.chosen.size, "message");
      return `all ${count((await call("GET", this.where)).messages_ready, "message")}`;
    };
    const once = (said) => document.querySelector("dialog[open]") || question(said); // ignore a double click
    return button(title, () => amount().then(once, (error) => this.page.tell(error.message)), kind);
  }

  async act(verb, what, body = {}) {
    const answer = await call("POST", `${this.where}/${verb}`, { ...this.about, ...body });
    this.page.tell(told(answer, what));
    this.chosen.clear();
    this.look();
  }

  send(verb, amount) {
    const stays = verb === "copy";
    ask({
      title: `${stays ? "Copy" : "Move"} ${amount} from ${this.queue}`,
      fields: [
        { name: "to", title: "Target queue" },
        { name: "exchange", title: "Or target exchange" },
        { name: "routing_key", title: "Routing key", hint: "For an exchange. Leave empty to keep each message's routing key." },
      ],
      action: stays ? "Copy" : "Move",
      act: ({ to, exchange, routing_key: key }) => {
        if (!to === !exchange) throw new Error("Enter either a queue or an exchange.");
        const target = to ? { to } : { exchange, ...(key && { routing_key: key }) };
        return this.act(verb, stays ? "copied" : "moved", target);
      },
    });
  }

  remove(amount) {
    const text = `Delete ${amount} from ${this.queue}?`;
    confirm(text, "Delete", async () => {
      if (this.chosen.size) await this.act("delete", "deleted");
      else {
        await call("DELETE", `${this.where}/contents`);
        this.page.tell(`Purged ${this.queue}.`);
        this.look();
      }
    });
  }

  requeue(amount) {
    const text = `Requeue ${amount} to the original queue?`;
    confirm(text, "Requeue", () => this.act("requeue", "requeued"));
  }

  again(message) {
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
    const mark = (message) =>
      h("input", {
        type: "checkbox",
        "aria-label": `Select message ${message.number}`,
        onchange: (event) => {
          if (event.target.checked) this.chosen.add(message.number);
          else this.chosen.delete(message.number);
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
        open && h("div", { class: "bar" }, button("Republish …", () => this.again(message))),
      ];
    };
    const state = (message) => {
      const marks = [message.state !== "ready" && message.state, message.redelivered && "redelivered"];
      return marks.filter(Boolean).join(", ") || "ready";
    };
    return [
      this.peeks && { title: "", cell: mark },
      { title: "Message", cell: line },
      { title: "Routing key", cell: (each) => h("code", null, each.routing_key), less: true },
      { title: "State", cell: state, less: true },
      { title: "Size", cell: (each) => size(each.payload_bytes), number: true, less: true },
    ].filter(Boolean);
  }

  show(messages) {
    const turn = (starts) => () => {
      this.starts = starts;
      this.look();
    };
    const number = this.starts.length;
    const none = messages === 0;
    return [
      h("h2", null, "Messages"),
      this.error && h("p", { class: "wrong" }, this.error),
      this.peeks
        ? h(
            "div",
            { class: "bar" },
            this.asking("Copy …", (amount) => this.send("copy", amount)),
            this.asking("Move …", (amount) => this.send("move", amount)),
            (this.found ?? []).some((each) => each.origin) &&
              this.asking("Requeue …", (amount) => this.requeue(amount)),
            this.asking(this.chosen.size ? "Delete …" : "Purge …", (amount) => this.remove(amount), "danger"),
            h("span", { class: "quiet" }, this.chosen.size ? `${this.chosen.size} selected` : "No selection: actions apply to all messages."),
          )
        : h(
            "div",
            { class: "bar" },
            button("Get the first messages", () => this.take().catch((error) => this.page.tell(error.message))),
            h("span", { class: "quiet" }, "RabbitMQ fetches and requeues them. This marks them as redelivered and counts toward a quorum queue's delivery limit."),
            this.asking("Purge …", (amount) => this.remove(amount), "danger"),
          ),
      (this.found || !this.peeks) &&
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
          number > 1 && button("Previous", turn(this.starts.slice(0, -1))),
          h("span", { class: "quiet" }, `Page ${number}`),
          this.next !== null && button("Next", turn([...this.starts, this.next])),
        ),
    ];
  }
}
