// Components shared by the views: names, badges, tables, forms, dialogs and confirmation prompts.
// A `kind` of badge, callout or notice is "ok", "info", "warn" or "bad".

import { getWhenReachable } from "./api.js";
import { count, h, rate, show } from "./dom.js";
import { icon } from "./icons.js";
import { parseJson, stringifyJson } from "./json.js";
import { editableText, withOriginalLineEnds } from "./line_ends.js";

const classes = (...names) => names.filter(Boolean).join(" ") || null;

// -- Text

// A part of a name ends after its separators, or after 32 characters. "127.0.0.1" is one part.
const NAME_PART = /(?:\d\.(?=\d)|[^-._:/@,\s]){1,32}[-._:/@,\s]{0,8}|[-._:/@,\s]{1,8}/gu;

const SHORT_NAME = 20; // characters that fit on one line in any layout

// A long name wraps after separators such as "." and "_", not in the middle of a word.
export function nameText(name) {
  const text = String(name);
  const parts = text.length <= SHORT_NAME ? [text] : text.match(NAME_PART);
  return h("span", null, parts.map((part, index) => [index > 0 && h("wbr"), part]));
}

export function nameLink(name, href) {
  return h("a", { href }, nameText(name));
}

export function routingKey(key) {
  return key === "" ? h("span", { class: "muted" }, "(empty)") : h("code", null, nameText(key));
}

// Lists arguments or a policy's definition, one "name: value" per line. Returns null if there are none.
export function pairs(fields) {
  const entries = Object.entries(fields ?? {});
  const line = ([name, value]) =>
    h("li", { class: "mono" }, h("span", { class: "muted" }, `${name}: `), nameText(stringifyJson(value)));
  return entries.length ? h("ul", { class: "pairs" }, entries.map(line)) : null;
}

// Numbers for table cells. Zero is muted, so that activity stands out.
export const countCell = (number) => h("span", { class: !number && "muted" }, count(number));
export const rateCell = (number) => h("span", { class: !number && "muted" }, rate(number));

export function badge(text, kind, title) {
  return h("span", { class: classes("badge", kind), title }, text);
}

export function badges(...items) {
  return h("span", { class: "badges" }, items);
}

// -- Blocks

export function card(title, ...content) {
  return h("section", { class: "card" }, title && h("h2", null, title), content);
}

export function callout(kind, ...content) {
  return h("div", { class: `callout ${kind}` }, icon(kind), h("div", null, content));
}

export function itemList(items) {
  return h("ul", { class: "items" }, items.map((item) => h("li", null, item)));
}

// A warning with a list of texts, or false if there are none.
export function warningList(title, texts) {
  return texts?.length > 0 && callout("warn", h("strong", null, title), itemList(texts));
}

export function emptyState(title, text, ...actions) {
  return h(
    "div",
    { class: "empty" },
    text ? [h("strong", null, title), h("p", null, text)] : title,
    actions.length > 0 && h("div", { class: "bar" }, actions),
  );
}

export function loading() {
  return h("div", { class: "loading" }, "Loading …");
}

export function definitionList(items) {
  const known = items.filter((each) => each && each[1] !== undefined && each[1] !== null);
  return h(
    "dl",
    { class: "properties" },
    known.map(([name, value]) => [h("dt", null, name), h("dd", null, value)]),
  );
}

// -- Tables

// A table, with `caption` as its heading. A column is {title, cell(row), number, sort, optional, class}:
// `optional` hides it on a phone, and `class` may be "wide-only", "nowrap", "grow" or "actions".
// For a sortable table, `order` is {column, reverse, by(column)}. On a phone, each row of a `stacked`
// table becomes a block. `empty` is the text or the `emptyState` for a table without rows.
export function table({ caption, label = caption, columns, rows, key, order, stacked, empty = "None." }) {
  const heading = caption && h("h2", null, caption);
  if (rows.length === 0) return [heading, empty instanceof Node ? empty : emptyState(empty)];
  const kind = (each) => classes(each.number && "number", each.optional && "optional", each.class);
  const cell = (row) => (each) =>
    h("td", { class: kind(each), "data-title": (stacked && each.title) || null }, each.cell(row));
  return [
    heading,
    h(
      "div",
      { class: "scroll" },
      h(
        "table",
        { class: stacked && "stacked", "aria-label": label },
        h("thead", null, h("tr", null, columns.map((each) => head(each, kind(each), order)))),
        h("tbody", null, rows.map((row) => h("tr", { key: key?.(row) }, columns.map(cell(row))))),
      ),
    ),
  ];
}

function head(column, kind, order) {
  const sorted = order && column.sort && order.column === column.sort;
  const direction = sorted ? (order.reverse ? "descending" : "ascending") : null;
  const sign = sorted && h("span", { "aria-hidden": "true" }, order.reverse ? " ↓" : " ↑");
  return h(
    "th",
    { class: kind, scope: "col", "aria-sort": direction },
    order && column.sort
      ? h("button", { onclick: () => order.by(column.sort) }, column.title, sign)
      : column.title,
  );
}

// -- Buttons and forms

// `kind` combines the classes "main", "danger", "small" and "quiet".
export function button(text, onclick, kind) {
  return h("button", { type: "button", class: kind, onclick }, text);
}

// The second click of a double click must not act, even if another button has moved under the pointer.
const ignoreRepeat = (event) => event.detail > 1 && event.preventDefault();

// A button that changes the broker at once, or loads what its dialog shows. If `act()` throws, the error becomes a notice.
export function actionButton(page, text, act, kind) {
  const onclick = async (event) => {
    const element = event.currentTarget;
    ignoreRepeat(event);
    if (event.defaultPrevented || element.isBusy) return;
    element.isBusy = true;
    try {
      await act();
    } catch (error) {
      page.notify(error.message, "bad");
    } finally {
      element.isBusy = false;
    }
  };
  return button(text, onclick, kind);
}

// The search field of a view, which the "/" key focuses. `changed(text)` is called on each input.
export function searchBox({ label, placeholder = label, value, changed, key, maxlength }) {
  const oninput = (event) => changed(event.target.value);
  return h(
    "div",
    { class: "search", key: key ?? "search" },
    icon("search"),
    h("input", { id: "search", type: "search", value, placeholder, maxlength, "aria-label": label, autocomplete: "off", spellcheck: "false", oninput }),
    h("kbd", { "aria-hidden": "true" }, "/"),
  );
}

// A drop-down list. A choice is a value or [value, text]. `loaded` is a promise of choices that replace them.
export function select(props, { choices, loaded, value: chosen }) {
  const option = (choice) => {
    const [value, text] = Array.isArray(choice) ? choice : [choice, choice];
    return h("option", { value, selected: value === chosen }, text);
  };
  const element = h("select", { ...props, preserveChildren: Boolean(loaded) }, choices.map(option));
  loaded?.then((found) => element.replaceChildren(...found.map(option)));
  return element;
}

// A text input would drop the line breaks of its value.
const isMultiline = (each) => !each.choices && (each.kind === "long" || /[\r\n]/.test(each.value ?? ""));

let fieldCount = 0;

// A form field: {name, title, value, kind, choices, loaded, hint, required, readonly, half, rows}. `kind` is an
// HTML input type, or "long" for a textarea. Two `half` fields share a row.
function field(each) {
  const id = `field-${(fieldCount += 1)}`;
  const common = {
    id,
    name: each.name,
    required: each.required,
    readonly: each.readonly,
    "aria-describedby": each.hint && `${id}-hint`,
  };
  let input;
  if (each.choices) {
    input = select(common, each);
  } else if (isMultiline(each)) {
    input = h("textarea", { ...common, rows: each.rows, spellcheck: "false" }, editableText(each.value ?? ""));
  } else if (each.kind === "checkbox") {
    input = h("input", { ...common, type: "checkbox", checked: each.value });
  } else {
    const plain = { autocomplete: each.autocomplete ?? "off", autocapitalize: "off", spellcheck: "false" };
    input = h("input", { ...common, ...plain, type: each.kind ?? "text", value: each.value });
  }
  const label = h("label", { for: id }, each.title);
  const isCheckbox = each.kind === "checkbox";
  return h(
    "div",
    { class: classes("field", isCheckbox && "checkbox", each.half && "half") },
    isCheckbox ? [input, label] : [label, input],
    each.hint && h("div", { class: "hint", id: `${id}-hint` }, each.hint),
  );
}

function values(form, fields) {
  const found = {};
  for (const each of fields) {
    const { checked, value } = form.elements[each.name];
    if (each.kind === "checkbox") found[each.name] = checked;
    else found[each.name] = isMultiline(each) ? withOriginalLineEnds(each.value ?? "", value) : value;
  }
  return found;
}

function showError(box, error) {
  const text = h("span", null, error.message);
  box.replaceChildren(text);
  box.scrollIntoView({ block: "nearest" });
  const remove = () => text.remove();
  if (error.isUnreachable) getWhenReachable("whoami").then(remove, remove);
}

// Shows a review in a form, or removes it if `content` is empty.
function showReview(element, content, buttonText) {
  const [box, submit] = element.querySelectorAll(".review, [type=submit]");
  box.replaceChildren(content || "");
  box.hidden = !content;
  box.scrollIntoView({ block: "nearest" });
  submit.textContent = buttonText;
}

// Returns whether a form already shows this review, or there is nothing to review. A review with the same `key`
// but other counts is shown only once more, or a change for a busy queue could never be confirmed.
function isReviewed(element, content) {
  const shown = element.querySelector(".review").firstElementChild;
  if (!content || shown?.textContent === content.textContent) return true;
  content.isRecount = content.key !== undefined && shown?.key === content.key;
  return content.isRecount && shown.isRecount;
}

// An inline form. `act(values)` may be async; if it throws, the error is shown above the buttons.
//
// `review(values)` runs before `act`, and may return an element with the consequences. The form shows it, and acts
// only if the next submission has the same review. `reviewed` is a review to show from the start.
export function form({ fields, action, act, review, reviewed, danger, key, extra }) {
  async function reviewAndAct(element) {
    const found = values(element, fields);
    const content = await review(found);
    const isCurrent = element.isConnected && JSON.stringify(found) === JSON.stringify(values(element, fields));
    if (!isCurrent) return; // the form was closed or edited in the meantime
    if (isReviewed(element, content)) await act(found);
    else showReview(element, content, "Confirm");
  }
  return h(
    "form",
    {
      class: "fields",
      key,
      preserveChildren: true,
      oninput: review && ((event) => showReview(event.currentTarget, null, action)),
      onsubmit: async (event) => {
        event.preventDefault();
        const element = event.currentTarget; // may be the element from an earlier render
        const [errorBox, submit] = element.querySelectorAll("[role=alert], [type=submit]");
        if (submit.ariaDisabled) return; // a double click must not act twice
        submit.ariaDisabled = "true"; // unlike `disabled`, this keeps the focus
        show(errorBox);
        try {
          await (review ? reviewAndAct(element) : act(values(element, fields)));
        } catch (error) {
          showError(errorBox, error);
        } finally {
          submit.ariaDisabled = null;
        }
      },
    },
    fields.map(field),
    review && h("div", { class: "review", "aria-live": "polite", hidden: !reviewed }, reviewed),
    h("p", { class: "error", role: "alert" }),
    h("div", { class: "bar form-actions" }, extra, h("button", { type: "submit", class: classes("main", danger && "danger"), onclick: ignoreRepeat }, action)),
  );
}

// -- Dialogs

// A form in a modal dialog, which closes when `act` succeeds. The focus starts in the first empty
// required field, or else the first field. Without fields it starts on "Cancel".
export function dialogForm({ title, text, details, wide, ...rest }) {
  const act = async (found) => {
    await rest.act(found);
    dialog.close();
  };
  const onclose = () => {
    dialog.remove();
    // The browser returns the focus to the button that opened the dialog, if it still exists.
    if (document.activeElement === document.body) document.getElementById("main").focus({ preventScroll: true });
  };
  const dialog = h(
    "dialog",
    { class: wide && "wide", "aria-label": title, onclose },
    h("h2", null, nameText(title)),
    text && h("p", null, text),
    details,
    form({ ...rest, act, extra: button("Cancel", () => dialog.close()) }),
  );
  document.body.append(dialog);
  dialog.showModal();
  (dialog.querySelector(".field :invalid") ?? dialog.querySelector(".field :is(input, select, textarea):not([readonly])"))?.focus();
}

// Asks for confirmation before a destructive action. `options` are those of `dialogForm`.
export function confirm(title, action, act, options) {
  dialogForm({ title, fields: [], action, act, danger: true, ...options });
}

// -- Headers and arguments as text

const JSON_START = /^["[{]/;

// Parses headers or arguments, given as a JSON object or as one "name = value" per line.
export function readTable(text) {
  const trimmed = text.trim();
  if (trimmed === "") return {};
  if (trimmed.startsWith("{")) {
    try {
      return parseJson(trimmed);
    } catch (error) {
      throw new Error(`Invalid JSON: ${error.message}`);
    }
  }
  const found = {};
  for (const line of trimmed.split("\n").filter((each) => each.trim())) {
    const [, name, value] = /^\s*([^=:]+?)\s*[=:]\s*(.*?)\s*$/.exec(line) ?? [];
    if (name === undefined) throw new Error(`Expected name = value, not "${line.trim()}"`);
    try {
      found[name] = parseJson(value);
    } catch (error) {
      // A typing error must not turn a table or a list into a string.
      if (JSON_START.test(value)) throw new Error(`The value of ${name} is not valid JSON (${error.message}). To enter it as text, put it in double quotes.`);
      found[name] = value;
    }
  }
  return found;
}

// Formats a table so that `readTable` parses it back to the same values: as lines, or as JSON if a name requires it.
export function writeTable(table) {
  const written = (value) => {
    if (typeof value !== "string" || value !== value.trim() || /[\r\n]/.test(value) || JSON_START.test(value)) {
      return stringifyJson(value);
    }
    try {
      parseJson(value);
      return stringifyJson(value); // quote a string that would parse as JSON, such as a number
    } catch {
      return value;
    }
  };
  const entries = Object.entries(table ?? {});
  const lines = entries.map(([name, value]) => `${name} = ${written(value)}`).join("\n");
  if (entries.every(([name]) => /^\w[\w.-]*$/.test(name) && name !== "__proto__") && !/[\u2028\u2029]/.test(lines)) return lines;
  return `{\n${entries.map(([name, value]) => `  ${JSON.stringify(name)}: ${stringifyJson(value)}`).join(",\n")}\n}`;
}
