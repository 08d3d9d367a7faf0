// A list with pagination, a name filter and sortable columns, all applied by the broker.

import { count, h } from "./dom.js";
import { callout, emptyState, loading, nameText, searchBox, table } from "./components.js";

const PAGE_SIZE = 100;

// The filter is stored in the URL, so that the Back button restores it.
const searchOf = (page) => page.query.get("filter") ?? "";

// The column for lists that span virtual hosts. It is left out if all items are in "/".
export const VHOST_COLUMN = {
  title: "Virtual host",
  sort: "vhost",
  cell: (each) => nameText(each.vhost ?? ""),
  when: (items) => items.some((each) => each.vhost !== "/"),
};

export class List {
  // `apiPath` is a paginated API path, `fields` lists the fields to request, and `noun` is the
  // singular name of an item. `hint` is shown if the list is empty. `hidden` is {applies(item), title}
  // for items that are only listed on request, or when they match the filter. A column with `when(items)`
  // is shown only if that returns true. The broker filters only by name; with `textsOf(item)`, the
  // browser loads all items and searches these texts instead.
  constructor({ apiPath, fields, noun, sort, columns, key, stacked, hint, filterBy = "name", textsOf, hidden }) {
    Object.assign(this, { apiPath, fields, noun, sort, columns, key, stacked, hint, filterBy, textsOf, hidden });
  }

  path(page) {
    const { sort = this.sort, reverse = false, number = 1 } = page.state;
    const search = searchOf(page);
    const query = new URLSearchParams(search && this.textsOf ? { sort } : { page: number, page_size: PAGE_SIZE, name: search, sort });
    if (reverse) query.set("sort_reverse", "true");
    if (this.fields) query.set("columns", this.fields);
    return `${this.apiPath}?${query}`;
  }

  // Returns the current page of items, in the format of a paginated response.
  load(page) {
    const found = page.data(this.path(page));
    if (!Array.isArray(found)) return found;
    const search = searchOf(page).toLowerCase();
    const items = found.filter((each) => this.textsOf(each).some((text) => typeof text === "string" && text.toLowerCase().includes(search)));
    const pageCount = Math.ceil(items.length / PAGE_SIZE);
    const number = (page.state.number = Math.min(page.state.number ?? 1, pageCount || 1));
    return { items: items.slice((number - 1) * PAGE_SIZE, number * PAGE_SIZE), filtered_count: items.length, page_count: pageCount };
  }

  show(page) {
    const found = this.load(page);
    const { sort = this.sort, reverse = false, number = 1 } = page.state;
    const search = searchOf(page);
    const by = (column) =>
      page.set({ sort: column, reverse: column === sort ? !reverse : column !== "name", number: 1 });
    const failed = page.failure(this.path(page));
    if (failed && number > 1) page.set({ number: 1 }); // the list has shrunk, so this page no longer exists
    // Keeping the previous rows until the new ones arrive keeps the focus on the sort and page buttons.
    const shown = (page.state.shown = found ?? page.state.shown);
    const filter = searchBox({
      label: `Filter ${this.noun}s by ${this.filterBy}`,
      placeholder: `Filter by ${this.filterBy}`,
      value: search,
      changed(text) {
        page.setQuery({ filter: text });
        page.set({ number: 1 });
      },
    });
    const { showAll = false } = page.state;
    const hidden = new Set(this.hidden && !search ? shown?.items.filter(this.hidden.applies) : []);
    const toggle = h("input", { type: "checkbox", checked: showAll, onchange: (event) => page.set({ showAll: event.target.checked }) });
    return [
      h(
        "div",
        { class: "bar" },
        filter,
        shown && h("span", { class: "muted", role: "status" }, count(shown.filtered_count, this.noun)),
        hidden.size > 0 && h("label", { class: "end muted" }, toggle, `Show ${count(hidden.size, this.hidden.title)}`),
      ),
      failed && number === 1 ? callout("warn", failed) : !shown ? loading() : [
        table({
          label: `${this.noun}s`,
          columns: this.columns.filter((each) => each.when?.(shown.items) ?? true),
          rows: shown.items.filter((each) => showAll || !hidden.has(each)),
          key: this.key,
          stacked: this.stacked,
          order: { column: sort, reverse, by },
          empty: search ? `No ${this.noun}s match the filter.` : emptyState(`No ${this.noun}s.`, this.hint),
        }),
        shown.page_count > 1 && pager(page, number, shown.page_count),
      ],
    ];
  }
}

function pager(page, number, last) {
  const step = (text, to) => {
    const exists = to >= 1 && to <= last;
    return h("button", { "aria-disabled": !exists && "true", onclick: () => exists && page.set({ number: to }) }, text);
  };
  return h("div", { class: "bar" }, step("Previous", number - 1), h("span", { class: "muted" }, `Page ${number} of ${last}`), step("Next", number + 1));
}
