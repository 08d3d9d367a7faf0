// The actions on a queue's messages: copy, move, requeue, delete and purge.

import { call } from "./api.js";
import { button, callout, confirm, dialogForm, nameText, table } from "./components.js";
import { count, h } from "./dom.js";

function resultText({ count: done, left = [], targets = [] }, pastTense) {
  const rest = left.map((each) => `${each.count} (${each.reason})`).join("; ");
  const queues = targets.map((each) => `${each.count} to ${each.queue}`).join(", ");
  return `${count(done, "message")} ${pastTense}${queues && `: ${queues}`}.${rest ? ` Not ${pastTense}: ${rest}.` : ""}`;
}

const allOf = (number) => `${number === 1 ? "" : "all "}${count(number, "message")}`;

export class MessageActions {
  // `apiPath` is the queue's, and `changed()` is called after an action.
  constructor(page, queue, apiPath, changed) {
    Object.assign(this, { page, queue, apiPath, changed });
    this.selected = new Set(); // message numbers
    this.generation = 0; // counts the selection changes that were not made with a checkbox
  }

  // A button that opens a dialog about the selected messages, or all that are ready or held at that moment.
  // The selection is fixed by the click: if it emptied later, the action would apply to all messages.
  actionButton(title, question, kind) {
    const movable = (queue) => queue.messages_ready + (queue.messages_dlx ?? 0);
    const ask = async () => {
      const numbers = this.selected.size ? [...this.selected] : undefined;
      const amount = numbers ? count(numbers.length, "message") : allOf(movable(await call("GET", this.apiPath)));
      if (!document.querySelector("dialog[open]")) await question(amount, numbers); // ignore a double click
    };
    return button(title, () => ask().catch((error) => this.page.notify(error.message, "bad")), kind);
  }

  async act(verb, pastTense, body) {
    const response = await call("POST", `${this.apiPath}/${verb}`, body);
    this.page.notify(resultText(response, pastTense), response.left?.length ? "warn" : "ok");
    this.select([]);
    this.changed();
  }

  send(verb, amount, numbers) {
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
        return this.act(verb, isCopy ? "copied" : "moved", { ...target, numbers });
      },
    });
  }

  remove(amount, numbers) {
    const text = `Delete ${amount} from ${this.queue}?`;
    confirm(text, "Delete", async () => {
      if (numbers) await this.act("delete", "deleted", { numbers });
      else {
        await call("DELETE", `${this.apiPath}/contents`);
        this.page.notify(`Purged ${this.queue}.`, "ok");
        this.changed();
      }
    });
  }

  async requeue(amount, numbers) {
    const plan = await call("POST", `${this.apiPath}/requeue-plan`, { numbers });
    if (document.querySelector("dialog[open]")) return; // a double click
    const columns = [
      { title: "Target queue", cell: (each) => nameText(each.queue) },
      { title: "Messages", number: true, cell: (each) => each.count },
    ];
    dialogForm({
      title: `Requeue ${amount} from ${this.queue}?`,
      text: "Each message returns to the queue in which it failed.",
      details: [
        table({ label: "Target queues", columns, rows: plan.targets, empty: "No message can be requeued." }),
        plan.left.map((each) => callout("warn", `${count(each.count, "message")} will stay: ${each.reason}.`)),
      ],
      fields: [],
      action: "Requeue",
      act: () => this.act("requeue", "requeued", { numbers }),
    });
  }

  checkbox({ number }) {
    const onchange = (event) => {
      if (event.target.checked) this.selected.add(number);
      else this.selected.delete(number);
      this.page.refresh();
    };
    // A checkbox ignores its `checked` attribute once it has been clicked, so a new key replaces it.
    const key = `checkbox ${this.generation}`;
    return h("label", null, h("input", { key, type: "checkbox", checked: this.selected.has(number), "aria-label": `Select message ${number}`, onchange }));
  }

  select(numbers) {
    this.selected = new Set(numbers);
    this.generation += 1;
    this.page.refresh();
  }

  purgeButton() {
    return this.actionButton(this.selected.size ? "Delete …" : "Purge …", (...chosen) => this.remove(...chosen), "danger");
  }

  // While a search narrows the list, actions require a selection: "all" would include hidden messages.
  show(rows, isFiltered) {
    const { size } = this.selected;
    const isAllSelected = rows.every((each) => this.selected.has(each.number));
    const hint = isFiltered ? "Select messages to copy, move or delete them." : "No selection: actions apply to all messages.";
    return h(
      "div",
      { class: "bar selection-bar", key: "actions" },
      h(
        "fieldset",
        { class: "message-actions", disabled: isFiltered && size === 0 },
        this.actionButton("Copy …", (...chosen) => this.send("copy", ...chosen)),
        this.actionButton("Move …", (...chosen) => this.send("move", ...chosen)),
        rows.some((each) => each.origin) && this.actionButton("Requeue …", (...chosen) => this.requeue(...chosen)),
        this.purgeButton(),
      ),
      h("span", { class: "muted" }, size ? `${size} selected` : hint),
      rows.length > 0 &&
        button(isAllSelected ? "Select none" : "Select this page", () => this.select(isAllSelected ? [] : rows.map((each) => each.number)), "small end"),
    );
  }
}
