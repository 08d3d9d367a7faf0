// Components shared by the views: tables, forms, dialogs and confirmation prompts.

import { h, show } from "./dom.js";

// A table. A column is {title, cell(row), number, sort, optional}; `optional` hides it on small
// screens. For a sortable table, `order` is {column, reverse, by(column)}.
export function table({ caption, columns, rows, key, order, empty = "none" }) {
  if (rows.length === 0) return h("p", { class: "muted" }, caption ? `${caption}: ` : "", empty);
  const kind = (each) => [each.number && "number", each.optional && "optional"].filter(Boolean).join(" ");
  return h(
    "div",
    { class: "scroll", tabindex: "0", role: "region", "aria-label": caption },
    h(
      "table",
      null,
      caption && h("caption", null, caption),
      h("thead", null, h("tr", null, columns.map((each) => head(each, kind(each), order)))),
      h(
        "tbody",
        null,
        rows.map((row) =>
          h(
            "tr",
            { key: key?.(row) },
            columns.map((each) => h("td", { class: kind(each) || null }, each.cell(row))),
          ),
        ),
      ),
    ),
  );
}

function head(column, kind, order) {
  const sorted = order && column.sort && order.column === column.sort;
  const direction = sorted ? (order.reverse ? "descending" : "ascending") : null;
  const sign = sorted ? (order.reverse ? " ↓" : " ↑") : "";
  return h(
    "th",
    { class: kind || null, scope: "col", "aria-sort": direction },
    order && column.sort
      ? h("button", { onclick: () => order.by(column.sort) }, column.title, sign)
      : column.title,
  );
}

export function definitionList(pairs) {
  const known = pairs.filter((each) => each && each[1] !== undefined && each[1] !== null);
  return h(
    "dl",
    { class: "properties" },
    known.map(([name, value]) => [h("dt", null, name), h("dd", null, value)]),
  );
}

export function button(text, onclick, kind) {
  return h("button", { type: "button", class: kind, onclick }, text);
}

let number = 0;

// A form field: {name, title, value, kind, choices, hint, required}. `kind` is an HTML input type,
// or "long" for a textarea.
function field(each) {
  const id = `field-${(number += 1)}`;
  const common = {
    id,
    name: each.name,
    required: each.required,
    "aria-describedby": each.hint && `${id}-hint`,
  };
  let input;
  if (each.choices) {
    input = h(
      "select",
      common,
      each.choices.map((choice) => {
        const [value, text] = Array.isArray(choice) ? choice : [choice, choice];
        return h("option", { value, selected: value === each.value }, text);
      }),
    );
  } else if (each.kind === "long") {
    input = h("textarea", { ...common, spellcheck: "false" }, each.value ?? "");
  } else if (each.kind === "checkbox") {
    input = h("input", { ...common, type: "checkbox", checked: each.value });
  } else {
    const attributes = { ...common, type: each.kind ?? "text", value: each.value, autocomplete: "off" };
    input = h("input", attributes);
  }
  return [
    h("label", { for: id }, each.title),
    h("div", null, input, each.hint && h("div", { class: "muted", id: `${id}-hint` }, each.hint)),
  ];
}

function values(form, fields) {
  const found = {};
  for (const { name, kind } of fields) {
    const input = form.elements[name];
    found[name] = kind === "checkbox" ? input.checked : input.value;
  }
  return found;
}

// An inline form. `act(values)` may be async; if it throws, the error is shown below the form.
export function form({ fields, action, act, danger, key, extra }) {
  return h(
    "form",
    {
      class: "fields",
      key,
      preserveChildren: true,
      onsubmit: async (event) => {
        event.preventDefault();
        const element = event.currentTarget; // may be the element from an earlier render
        const errorBox = element.lastChild;
        show(errorBox);
        try {
          await act(values(element, fields));
        } catch (error) {
          show(errorBox, error.message);
        }
      },
    },
    fields.map(field),
    h(
      "div",
      { class: "full-width bar" },
      h("button", { class: danger ? "danger" : "main" }, action),
      extra,
    ),
    h("p", { class: "full-width error", role: "alert" }),
  );
}

function open(title, ...content) {
  const dialog = h(
    "dialog",
    { "aria-label": title, onclose: () => dialog.remove() },
    h("h1", null, title),
    content,
  );
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

// A form in a modal dialog, which closes when `act` succeeds.
export function dialogForm({ title, text, ...rest }) {
  const cancel = button("Cancel", () => dialog.close());
  const act = async (found) => {
    await rest.act(found);
    dialog.close();
  };
  const dialog = open(title, text && h("p", null, text), form({ ...rest, act, extra: cancel }));
  dialog.querySelector("input, select, textarea")?.focus();
}

// Asks for confirmation before a destructive action.
export function confirm(text, action, act) {
  dialogForm({ title: text, fields: [], action, act, danger: true });
}

// Parses headers or arguments, given as a JSON object or as one "name = value" per line.
export function readTable(text) {
  const trimmed = text.trim();
  if (trimmed === "") return {};
  if (trimmed.startsWith("{")) {
    try {
      return JSON.parse(trimmed);
    } catch (error) {
      throw new Error(`Invalid JSON: ${error.message}`);
    }
  }
  const found = {};
  for (const line of trimmed.split("\n").filter((each) => each.trim())) {
    const [, name, value] = /^\s*([^=:]+?)\s*[=:]\s*(.*?)\s*$/.exec(line) ?? [];
    if (name === undefined) throw new Error(`Expected name = value, not "${line.trim()}"`);
    try {
      found[name] = JSON.parse(value);
    } catch {
      found[name] = value;
    }
  }
  return found;
}

// Formats a table so that `readTable` parses it back to the same values.
export function writeTable(table) {
  const written = (value) => {
    if (typeof value !== "string" || value !== value.trim() || value.includes("\n")) {
      return JSON.stringify(value);
    }
    try {
      JSON.parse(value);
      return JSON.stringify(value); // quote a string that would parse as JSON, such as a number
    } catch {
      return value;
    }
  };
  return Object.entries(table ?? {})
    .map(([name, value]) => `${name} = ${written(value)}`)
    .join("\n");
}
