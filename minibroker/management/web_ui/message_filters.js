// The search box and the filters above a message list. Their values are stored in the URL.

import { searchBox, select } from "./components.js";
import { h } from "./dom.js";
import { OUTCOMES } from "./message_parts.js";
import { vhostFilter } from "./pickers.js";

const TYPING_DELAY = 200; // milliseconds between the last keystroke and the search
const MAX_SEARCH = 1000; // characters that the broker accepts; the start of a longer line also finds it
const FIELDS = {
  queue: ["Queue", "name"],
  exchange: ["Exchange", "e.g. amq.default"],
  routing_key: ["Routing key", "exact, or orders.*"],
  header: ["Header", "name[=value]"],
  correlation_id: ["Correlation id", "exact"],
  vhost: ["Virtual host"],
  from: ["Published from"],
  until: ["Published until"],
};
const TIMES = ["from", "until"];
export const QUEUE_FILTERS = ["search", "exchange", "routing_key", "header", "correlation_id", ...TIMES];
export const HISTORY_FILTERS = ["search", "outcome", ...Object.keys(FIELDS)];

let instances = 0;

// Converts a local time to milliseconds. An invalid time from the URL is left for the broker to reject.
function milliseconds(text, offset) {
  const time = Date.parse(text);
  return Number.isNaN(time) ? text : String(time + offset);
}

function syntaxHint() {
  const example = (text, meaning) => h("span", null, h("code", null, text), ` ${meaning}`);
  return h(
    "p",
    { class: "hint search-syntax" },
    example("ann paid", "all words"),
    example('"card declined"', "a phrase"),
    example("-test", "without this word"),
    example('"order": 1234', "JSON, with any spacing"),
  );
}

export class MessageFilters {
  // `names` lists the filters to offer, and `changed()` is called when the user has changed one.
  constructor(page, names, changed) {
    Object.assign(this, { page, names, changed });
    this.key = `filters ${(instances += 1)}`;
    this.entered = Object.fromEntries(names.map((name) => [name, page.query.get(name)]).filter(([, value]) => value));
    this.isExpanded = Object.keys(this.entered).some((name) => name in FIELDS);
  }

  // The filters as API parameters. The time range includes the whole of its last second.
  get values() {
    const { search, from, until, ...rest } = this.entered;
    return { ...rest, ...(search && { query: search }), ...(from && { from: milliseconds(from, 0) }), ...(until && { until: milliseconds(until, 999) }) };
  }

  get isActive() {
    return Object.keys(this.values).length > 0;
  }

  read(form) {
    clearTimeout(this.timer);
    if (!form.isConnected) return; // the user has left the view since the last keystroke
    const values = Object.fromEntries(this.names.map((name) => [name, form.elements[name].value]).filter(([, value]) => value));
    if (this.names.every((name) => values[name] === this.entered[name])) return;
    this.entered = values;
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
    const value = this.entered[name];
    const labelled = (input) => h("label", null, h("span", null, title), input);
    if (name === "vhost") return labelled(select({ name }, (this.vhosts ??= vhostFilter(value))));
    if (TIMES.includes(name)) return labelled(h("input", { name, value, type: "datetime-local", step: 1 }));
    return labelled(h("input", { name, value, placeholder, autocomplete: "off", autocapitalize: "off", spellcheck: "false" }));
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
          value: this.entered.search,
          maxlength: MAX_SEARCH,
          changed: () => {}, // the form handles the input of all its fields
        }),
        this.names.includes("outcome") && this.outcomeField(),
        h("button", { type: "button", "aria-expanded": String(this.isExpanded), onclick: toggle }, active ? `Filters (${active})` : "Filters"),
        this.isActive && h("button", { type: "button", onclick: () => this.clear() }, "Clear"),
      ),
      h("div", { class: "filter-fields", hidden: !this.isExpanded }, fields.map((name) => !TIMES.includes(name) && this.field(name))),
      h("div", { class: "filter-fields times", hidden: !this.isExpanded }, TIMES.map((name) => this.field(name))),
      (this.isExpanded || "search" in this.entered) && syntaxHint(),
    );
  }
}
