// The search box and the filters above a message list. Their values are stored in the URL.

import { searchBox } from "./components.js";
import { h } from "./dom.js";
import { OUTCOMES } from "./message_parts.js";

const TYPING_DELAY = 200; // milliseconds between the last keystroke and the search
const FIELDS = {
  queue: ["Queue", "name"],
  exchange: ["Exchange", "name or amq.default"],
  routing_key: ["Routing key", "exact, or orders.*"],
  header: ["Header", "name or name=value"],
  correlation_id: ["Correlation id", "exact"],
  vhost: ["Virtual host", "all"],
};
export const QUEUE_FILTERS = ["search", "exchange", "routing_key", "header", "correlation_id"];
export const HISTORY_FILTERS = ["search", "outcome", ...Object.keys(FIELDS)];

let instances = 0;

export class MessageFilters {
  // `names` lists the filters to offer, and `changed()` is called when the user has changed one.
  constructor(page, names, changed) {
    Object.assign(this, { page, names, changed });
    this.key = `filters ${(instances += 1)}`;
    this.values = Object.fromEntries(names.map((name) => [name, page.query.get(name)]).filter(([, value]) => value));
    this.isExpanded = Object.keys(this.values).some((name) => name in FIELDS);
  }

  get isActive() {
    return Object.keys(this.values).length > 0;
  }

  read(form) {
    clearTimeout(this.timer);
    if (!form.isConnected) return; // the user has left the view since the last keystroke
    const values = Object.fromEntries(this.names.map((name) => [name, form.elements[name].value]).filter(([, value]) => value));
    if (this.names.every((name) => values[name] === this.values[name])) return;
    this.values = values;
    this.page.setQuery(Object.fromEntries(this.names.map((name) => [name, values[name]])));
    this.changed();
  }

  clear() {
    const { form } = document.getElementById("search");
    for (const name of this.names) form.elements[name].value = "";
    this.read(form);
    form.elements.search.focus();
  }

  field(name) {
    const [title, placeholder] = FIELDS[name];
    const input = h("input", { name, value: this.values[name], placeholder, autocomplete: "off", autocapitalize: "off", spellcheck: "false" });
    return h("label", null, h("span", null, title), input);
  }

  outcomeField() {
    const option = (value, text) => h("option", { value, selected: value === (this.values.outcome ?? "") }, text);
    const outcomes = new Set([...OUTCOMES.keys(), this.values.outcome].filter(Boolean));
    return h("select", { name: "outcome", "aria-label": "Outcome" }, option("", "Any outcome"), [...outcomes].map((each) => option(each, each)));
  }

  show() {
    const fields = this.names.filter((name) => name in FIELDS);
    const active = fields.filter((name) => name in this.values).length;
    const toggle = () => {
      this.isExpanded = !this.isExpanded;
      this.page.refresh();
    };
    return h(
      "form",
      {
        key: this.key,
        class: "message-filters",
        role: "search",
        oninput: ({ currentTarget: form }) => {
          clearTimeout(this.timer);
          this.timer = setTimeout(() => this.read(form), TYPING_DELAY);
        },
        onsubmit: (event) => event.preventDefault(),
      },
      h(
        "div",
        { class: "filter-line" },
        searchBox({
          label: "Search messages",
          placeholder: "Search bodies, headers, tasks",
          value: this.values.search,
          changed: () => {}, // the form handles the input of all its fields
        }),
        this.names.includes("outcome") && this.outcomeField(),
        h("button", { type: "button", "aria-expanded": String(this.isExpanded), onclick: toggle }, active ? `Filters (${active})` : "Filters"),
        this.isActive && h("button", { type: "button", onclick: () => this.clear() }, "Clear"),
      ),
      h("div", { class: "filter-fields", hidden: !this.isExpanded }, fields.map((name) => this.field(name))),
    );
  }
}
