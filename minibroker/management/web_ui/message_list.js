// A list of messages whose rows open in place. The history and a queue's waiting messages both use it.

import { exchangeName, h, size } from "./dom.js";
import { resultNote, summary } from "./message_parts.js";

const POINTER_HOLD = 1500; // milliseconds for which rows stay in place after the pointer has moved
const MOVES = new Map([["ArrowDown", 1], ["j", 1], ["ArrowUp", -1], ["k", -1]]);

export class MessageList {
  // `describe(row)` returns {id, revision, lead, state, queues}: `lead` is the row's first cell, and
  // a change of `revision` reloads the open message. `detail(row)` returns a `MessageDetail`.
  constructor(page, { label, leadTitle, stateTitle, describe, detail }) {
    Object.assign(this, { page, label, leadTitle, stateTitle, describe, detail });
    this.open = new Map(); // the `MessageDetail` of each open row, by id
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

  toggle(id, row) {
    if (!this.open.delete(id)) this.open.set(id, this.detail(row));
    this.page.refresh();
  }

  item(row) {
    const { id, revision, lead, state, queues = [] } = this.describe(row);
    const detail = this.open.get(id);
    detail?.follow(revision);
    const onclick = (event) => {
      const isSelectingText = !event.target.closest("button") && event.currentTarget.contains(getSelection().anchorNode) && !getSelection().isCollapsed;
      if (!event.target.closest("label") && !isSelectingText) this.toggle(id, row);
    };
    const hasError = Boolean(row.failure || row.refusal);
    const route = `${row.refusal ? "Sent" : "Published"} to ${exchangeName(row.exchange)} with routing key “${row.routing_key}”`;
    const targets = row.exchange === "" && queues[0] === row.routing_key ? queues.slice(1) : queues;
    return h(
      "li",
      { key: id, class: detail ? "message-item open" : "message-item" },
      h(
        "div",
        { class: "message-row", onclick },
        h("button", {
          type: "button",
          class: "row-toggle",
          "aria-label": `Open message ${id}`,
          "aria-describedby": `state-${id} summary-${id}`,
          "aria-expanded": String(Boolean(detail)),
        }),
        h("span", { class: "row-lead" }, lead),
        h("span", { class: "row-state", id: `state-${id}` }, state),
        h("span", { class: "row-summary", id: `summary-${id}` }, h("span", { class: "summary" }, summary(row), !hasError && resultNote(row)), hasError && resultNote(row)),
        h(
          "span",
          { class: "row-route", title: queues.length ? `${route}. Queues: ${queues.join(", ")}` : route },
          row.exchange !== "" && h("span", { class: "muted" }, row.exchange, row.routing_key && " · "),
          h("span", { class: "mono" }, row.routing_key),
          row.outcome === "unroutable" && h("span", { class: "muted" }, " → no queue"),
          targets.length > 0 && h("span", { class: "muted" }, ` → ${targets.join(", ")}`),
        ),
        h("span", { class: "row-size" }, size(row.payload_bytes)),
      ),
      detail?.show(),
    );
  }

  show(rows) {
    const present = new Set(rows.map((row) => this.describe(row).id));
    for (const id of this.open.keys()) if (!present.has(id)) this.open.delete(id);
    return h(
      "div",
      {
        key: this.label,
        class: this.leadTitle ? "message-list" : "message-list untimed",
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
        h("span", { class: "row-lead" }, this.leadTitle),
        h("span", { class: "row-state" }, this.stateTitle),
        h("span", { class: "summary" }, "Message"),
        h("span", { class: "row-route" }, "Route"),
        h("span", { class: "row-size" }, "Size"),
      ),
      h("ul", { "aria-label": this.label }, rows.map((row) => this.item(row))),
    );
  }
}
