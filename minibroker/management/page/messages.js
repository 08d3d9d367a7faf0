// The messages of a queue, page by page, and what one can do with them.

import { call, path, Refusal } from "./api.js";
import { shownBody } from "./bodies.js";
import { count, duration, exchangeName, h, kept, size } from "./dom.js";
import { ask, button, confirm, facts, table, writeTable } from "./parts.js";
import { publishForm } from "./publishing.js";

const PAGE = 25;
const TRUNCATE = 64 << 10;
const SHOWN = ["content_type", "message_id", "correlation_id", "reply_to", "type", "app_id", "user_id", "expiration", "priority", "delivery_mode", "timestamp", "content_encoding"];

// What happened to a dead letter, oldest first.
function journey(deaths) {
  const reasons = {
    rejected: "a consumer rejected it in",
    expired: "it expired in",
    maxlen: "there was no room for it in",
    delivery_limit: "it was delivered too often from",
  };
  return h(
    "ol",
    { class: "journey" },
    [...deaths].reverse().map((each) => {
      const times = each.count > 1 ? `, ${each.count} times` : "";
      const keys = (each["routing-keys"] ?? []).join(", ");
      const when = typeof each.time === "number" ? `, first at ${new Date(each.time * 1000).toLocaleString()}` : "";
      const from = `; it had come by ${exchangeName(each.exchange ?? "")} with “${keys}”`;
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
    deaths && [h("h2", null, "How it came here"), journey(deaths)],
    facts([
      ["Published to", exchangeName(message.exchange)],
      ["Routing key", h("code", null, message.routing_key)],
      ...SHOWN.filter((name) => properties[name] !== undefined).map((name) => [name, String(properties[name])]),
      message.delivery_count ? ["Delivered", count(message.delivery_count, "time")] : null,
      message.expires_in !== undefined ? ["Expires in", duration(message.expires_in)] : null,
      message.due_in !== undefined ? ["Due in", duration(message.due_in)] : null,
      message.consumer_tag ? ["With consumer", message.consumer_tag] : null,
    ]),
    Object.keys(headers).length > 0 && [h("h2", null, "Headers"), h("pre", null, writeTable(headers))],
  );
}

function told({ count: done, left = [] }, what) {
  const rest = left.map((each) => `${each.count}: ${each.reason}`).join("; ");
  return `${count(done, "message")} ${what}.${rest ? ` Left where they were: ${rest}.` : ""}`;
}

export class Messages {
  constructor(page, vhost, queue) {
    Object.assign(this, { page, vhost, queue });
    this.where = path("queues", vhost, queue);
    this.found = null;
    this.starts = [null]; // where each page up to this one begins
    this.next = null;
    this.stamp = null;
    this.chosen = new Set();
    this.open = new Set();
    this.bodies = new Map();
    this.peeks = true;
    this.error = null;
  }

  // Look again when something has happened in the queue.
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

  // -- what one can do

  get about() {
    return this.chosen.size ? { numbers: [...this.chosen] } : {};
  }

  // A button that asks a question about so many messages: as many as are ready at that moment.
  asking(title, question, kind) {
    const amount = async () => {
      if (this.chosen.size) return count(this.chosen.size, "message");
      return `all ${count((await call("GET", this.where)).messages_ready, "message")}`;
    };
    const once = (said) => document.querySelector("dialog[open]") || question(said); // a double click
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
      title: `${stays ? "Copy" : "Move"} ${amount} of ${this.queue}`,
      fields: [
        { name: "to", title: "To the queue" },
        { name: "exchange", title: "or exchange" },
        { name: "routing_key", title: "with the key", hint: "empty: the key that each message has" },
      ],
      action: stays ? "Copy" : "Move",
      act: ({ to, exchange, routing_key: key }) => {
        if (!to === !exchange) throw new Error("one of both is wanted: a queue or an exchange");
        const target = to ? { to } : { exchange, ...(key && { routing_key: key }) };
        return this.act(verb, stays ? "copied" : "moved", target);
      },
    });
  }

  remove(amount) {
    const text = `Delete ${amount} of ${this.queue}?`;
    confirm(text, "Delete", async () => {
      if (this.chosen.size) await this.act("delete", "deleted");
      else {
        await call("DELETE", `${this.where}/contents`);
        this.page.tell(`${this.queue} is empty.`);
        this.look();
      }
    });
  }

  requeue(amount) {
    const text = `Send ${amount} back where they came from?`;
    confirm(text, "Send back", () => this.act("requeue", "sent back"));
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

  // -- what is seen

  columns() {
    const mark = (message) =>
      h("input", {
        type: "checkbox",
        "aria-label": `choose message ${message.number}`,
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
        open && h("div", { class: "bar" }, button("Publish again …", () => this.again(message))),
      ];
    };
    const state = (message) => {
      const marks = [message.state !== "ready" && message.state, message.redelivered && "redelivered"];
      return marks.filter(Boolean).join(", ") || "ready";
    };
    return [
      this.peeks && { title: "", cell: mark },
      { title: "Message", cell: line },
      { title: "Key", cell: (each) => h("code", null, each.routing_key), less: true },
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
              this.asking("Send back …", (amount) => this.requeue(amount)),
            this.asking(this.chosen.size ? "Delete …" : "Purge …", (amount) => this.remove(amount), "danger"),
            h("span", { class: "quiet" }, this.chosen.size ? `${this.chosen.size} chosen` : "None chosen: all are meant."),
          )
        : h(
            "div",
            { class: "bar" },
            button("Look at the first messages", () => this.take().catch((error) => this.page.tell(error.message))),
            h("span", { class: "quiet" }, "RabbitMQ takes them out and puts them back: they are marked as redelivered, and it counts towards the delivery limit of a quorum queue."),
            this.asking("Purge …", (amount) => this.remove(amount), "danger"),
          ),
      (this.found || !this.peeks) &&
        table({
          columns: this.columns(),
          rows: this.found ?? [],
          key: (each) => each.number,
          empty: none ? "No messages." : "No message is ready here.",
        }),
      (this.next !== null || number > 1) &&
        h(
          "div",
          { class: "bar" },
          number > 1 && button("Earlier", turn(this.starts.slice(0, -1))),
          h("span", { class: "quiet" }, `page ${number}`),
          this.next !== null && button("Later", turn([...this.starts, this.next])),
        ),
    ];
  }
}
