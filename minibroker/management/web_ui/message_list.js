// A list of messages whose rows open in place. The history and a queue's waiting messages both use it.

import { exchangeName, h, size } from "./dom.js";
import { resultNote, summary } from "./message_parts.js";

const POINTER_HOLD = 1500; // milliseconds for which rows stay in place after the pointer has moved
const MOVES = new Map([["ArrowDown", 1], ["j", 1], ["ArrowUp", -1], ["k", -1]]);

function routeCell(row, queues) {
  const route = `${row.refusal ? "Sent" : "Published"} to ${exchangeName(row.exchange)} with routing key “${row.routing_key}”`;
  const targets = row.exchange === "" && queues[0] === row.routing_key ? queues.slice(1) : queues;
  return h(
    "span",
    { class: "row-route", title: queues.length ? `${route}. Queues: ${queues.join(", ")}` : route },
    row.exchange !== "" && h("span", { class: "muted" }, row.exchange, row.routing_key && " · "),
    h("span", { class: "mono" }, row.routing_key),
    row.outcome === "unroutable" && h("span", { class: "muted" }, " → no queue"),
    targets.length > 0 && h("span", { class: "muted" }, ` → ${targets.join(", ")}`),
  );
}

export class MessageList {
  // `describe(row)` returns {id, key, revision, queues}, and the cells {lead, state, route, size}, of which the last two have
  // defaults. `key` identifies the row if `id` can repeat, and a change of `revision` reloads the open message.
  // `detail(row)` returns a `MessageDetail`. `titles` names the cells, and `layout` is a class of the list.
  constructor(page, { label, noun = "message", titles, layout = titles.lead ? "" : "untimed", describe, detail }) {
    Object.assign(this, { page, label, noun, layout, describe, detail });
    this.titles = { summary: "Message", route: "Route", size: "Size", ...titles };
    this.open = new Map(); // the `MessageDetail` of each open row, by key
    this.element = null;
    this.pointerTimer = null;
  }

  // Whether the user is reading a message or moving through the rows by keyboard.
  get isInUse() {
    return this.open.size > 0 || Boolean(this.element?.querySelector(".row-toggle:focus-visible"));
  }

  // Whether the user may be about to click a row.
  get isPointedAt() {
    return this.pointerTimer !== null;
  }

  onPointer() {
    clearTimeout(this.pointerTimer);
    this.pointerTimer = setTimeout(() => this.releasePointer(), POINTER_HOLD);
  }

  releasePointer() {
    clearTimeout(this.pointerTimer);
    this.pointerTimer = null;
    this.page.refresh();
  }

  onFocusChange(event) {
    this.element = event.currentTarget;
    this.page.refresh();
  }

  onKey(event) {
    const toggle = event.target.closest(".message-item")?.querySelector(".row-toggle");
    if (!toggle || event.altKey || event.ctrlKey || event.metaKey) return;
    if (event.key === "Escape" && toggle.getAttribute("aria-expanded") === "true") {
      toggle.focus();
      toggle.click();
    } else if (MOVES.has(event.key) && event.target.closest(".message-row")) {
      const toggles = [...event.currentTarget.querySelectorAll(".row-toggle")];
      toggles[toggles.indexOf(toggle) + MOVES.get(event.key)]?.focus();
      event.preventDefault();
    }
  }

  toggle(key, row) {
    if (!this.open.delete(key)) this.open.set(key, this.detail(row));
    this.page.refresh();
  }

  item(row) {
    const { id, key = id, revision, lead, state, queues = [], ...cells } = this.describe(row);
    const detail = this.open.get(key);
    detail?.follow(revision);
    const onclick = (event) => {
      const isSelectingText = !event.target.closest("button") && event.currentTarget.contains(getSelection().anchorNode) && !getSelection().isCollapsed;
      if (!event.target.closest("label") && !isSelectingText) this.toggle(key, row);
    };
    const hasError = Boolean(row.failure || row.refusal);
    const domId = `${this.noun}-${key}`;
    return h(
      "li",
      { key, class: detail ? "message-item open" : "message-item" },
      h(
        "div",
        { class: "message-row", onclick },
        h("button", {
          type: "button",
          class: "row-toggle",
          "aria-label": `Open ${this.noun} ${id}`,
          "aria-describedby": `${domId}-state ${domId}-summary`,
          "aria-expanded": String(Boolean(detail)),
        }),
        h("span", { class: "row-lead" }, lead),
        h("span", { class: "row-state", id: `${domId}-state` }, state),
        h("span", { class: "row-summary", id: `${domId}-summary` }, h("span", { class: "summary" }, summary(row), !hasError && resultNote(row)), hasError && resultNote(row)),
        "route" in cells ? h("span", { class: "row-route" }, cells.route) : routeCell(row, queues),
        h("span", { class: "row-size" }, cells.size ?? size(row.payload_bytes)),
      ),
      detail?.show(),
    );
  }

  show(rows) {
    const present = new Set(rows.map(this.describe).map(({ id, key = id }) => key));
    for (const key of this.open.keys()) if (!present.has(key)) this.open.delete(key);
    return h(
      "div",
      {
        key: this.label,
        class: `message-list ${this.layout}`,
        onkeydown: (event) => this.onKey(event),
        onfocusin: (event) => this.onFocusChange(event),
        onfocusout: (event) => this.onFocusChange(event),
        onpointermove: () => this.onPointer(),
        onpointerdown: () => this.onPointer(),
        onpointerleave: (event) => event.pointerType === "mouse" && this.releasePointer(),
      },
      h(
        "div",
        { class: "message-row message-titles", "aria-hidden": "true" },
        h("span", { class: "row-lead" }, this.titles.lead),
        h("span", { class: "row-state" }, this.titles.state),
        h("span", { class: "summary" }, this.titles.summary),
        h("span", { class: "row-route" }, this.titles.route),
        h("span", { class: "row-size" }, this.titles.size),
      ),
      h("ul", { "aria-label": this.label }, rows.map((row) => this.item(row))),
    );
  }
}
