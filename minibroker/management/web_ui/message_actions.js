// The actions on a queue's messages: copy, move, requeue, delete and purge.

import { call, path } from "./api.js";
import { actionButton, button, callout, confirm, dialogForm, nameText, table } from "./components.js";
import { count, h } from "./dom.js";

function resultText({ count: done, left = [], targets = [] }, pastTense) {
  const rest = left.map((each) => `${each.count} (${each.reason})`).join("; ");
  const queues = targets.map((each) => `${each.count} to ${each.queue}`).join(", ");
  return `${count(done, "message")} ${pastTense}${queues && `: ${queues}`}.${rest ? ` Not ${pastTense}: ${rest}.` : ""}`;
}

const allOf = (number) => `${number === 1 ? "" : "all "}${count(number, "message")}`;

export class MessageActions {
  // `pages` is the list that the actions change.
  constructor(page, vhost, queue, pages) {
    Object.assign(this, { page, vhost, queue, pages });
    this.apiPath = path("queues", vhost, queue);
    this.selected = new Set(); // refs, which stay selected on other pages and after their messages have left
    this.generation = 0; // counts the selection changes that were not made with a checkbox
  }

  // Returns the words and the request fields for the selected messages, or else for those that are ready or held now.
  async selection() {
    if (this.selected.size) return [count(this.selected.size, "message"), { numbers: [...this.selected] }];
    const queue = await call("GET", this.apiPath);
    const limit = queue.messages_ready + (queue.messages_dlx ?? 0);
    if (limit === 0) throw new Error(`Queue ${this.queue} has no ready messages.`);
    return [allOf(limit), { up_to: queue.last_ref, limit }];
  }

  // A button that opens a dialog about the selection at the time of the click.
  dialogButton(title, question, kind) {
    return actionButton(this.page, title, async () => question(...(await this.selection())), kind);
  }

  async act(verb, pastTense, body) {
    const response = await this.pages.change(() => call("POST", `${this.apiPath}/${verb}`, body));
    if (response) {
      const missing = (body.limit ?? 0) - response.left.reduce((sum, each) => sum + each.count, response.count);
      const left = [...response.left, ...(missing > 0 ? [{ count: missing, reason: "they have left the queue, or a consumer has them" }] : [])];
      this.page.notify(resultText({ ...response, left }, pastTense), left.length ? "warn" : "ok");
    }
    this.select([]);
  }

  send(verb, amount, selection) {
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
        return this.act(verb, isCopy ? "copied" : "moved", { ...target, ...selection });
      },
    });
  }

  remove(amount, selection) {
    confirm(`Delete ${amount} from ${this.queue}?`, "Delete", () => this.act("delete", "deleted", selection));
  }

  async requeue(amount, selection) {
    const plan = await this.pages.change(() => call("POST", `${this.apiPath}/requeue-plan`, selection));
    if (!plan) return this.select([]);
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
      act: () => this.act("requeue", "requeued", selection),
    });
  }

  checkbox({ number, ref }) {
    const onchange = (event) => {
      if (event.target.checked) this.selected.add(ref);
      else this.selected.delete(ref);
      this.page.refresh();
    };
    // A checkbox ignores its `checked` attribute once it has been clicked, so a new key replaces it.
    const key = `checkbox ${this.generation}`;
    return h("label", null, h("input", { key, type: "checkbox", checked: this.selected.has(ref), "aria-label": `Select message ${number}`, onchange }));
  }

  select(refs) {
    this.selected = new Set(refs);
    this.generation += 1;
    this.page.refresh();
  }

  // While a search narrows the list, actions require a selection: "all" would include hidden messages.
  show(queue, rows, isFiltered) {
    const { size } = this.selected;
    const refs = rows.map((each) => each.ref);
    const hidden = size - refs.filter((each) => this.selected.has(each)).length;
    const hint = isFiltered ? "Select messages to copy, move or delete them." : "No selection: actions apply to all messages.";
    const [mayRemove, maySend] = [queue.type !== "stream", this.page.may("write", this.vhost)];
    const mayRequeue = mayRemove && this.page.may("write", this.vhost, "") && rows.some((each) => each.origin);
    return h(
      "div",
      { class: "bar selection-bar", key: "actions" },
      h(
        "fieldset",
        { class: "message-actions", disabled: isFiltered && size === 0 },
        maySend && this.dialogButton("Copy …", (...chosen) => this.send("copy", ...chosen)),
        maySend && mayRemove && this.dialogButton("Move …", (...chosen) => this.send("move", ...chosen)),
        mayRequeue && this.dialogButton("Requeue …", (...chosen) => this.requeue(...chosen)),
        mayRemove && this.dialogButton(size ? "Delete …" : "Purge …", (...chosen) => this.remove(...chosen), "danger"),
      ),
      h("span", { class: "muted" }, size ? `${size} selected${hidden ? `, ${hidden} not in this list` : ""}` : hint),
      size > 0 && button("Select none", () => this.select([]), "small end"),
      size - hidden < rows.length && button("Select this page", () => this.select([...this.selected, ...refs]), "small end"),
    );
  }
}
