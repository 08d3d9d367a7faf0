// A list with pagination, a name filter and sortable columns, all applied by the broker.

import { count, h } from "./dom.js";
import { button, table } from "./components.js";

const PAGE_SIZE = 100;

export class List {
  // `apiPath` is a paginated API path, `fields` lists the fields to request, and `noun` is the
  // singular name of an item.
  constructor({ apiPath, fields, noun, sort, columns, key, above }) {
    Object.assign(this, { apiPath, fields, noun, sort, columns, key, above });
  }

  path(page) {
    const { search = "", sort = this.sort, reverse = false, number = 1 } = page.state;
    const query = new URLSearchParams({ page: number, page_size: PAGE_SIZE, name: search, sort });
    if (reverse) query.set("sort_reverse", "true");
    if (this.fields) query.set("columns", this.fields);
    return `${this.apiPath}?${query}`;
  }

  show(page) {
    const found = page.data(this.path(page));
    const { search = "", sort = this.sort, reverse = false, number = 1 } = page.state;
    const by = (column) =>
      page.set({ sort: column, reverse: column === sort ? !reverse : column !== "name", number: 1 });
    const failed = page.failure(this.path(page));
    if (failed && number > 1) page.set({ number: 1 }); // the list has shrunk, so this page no longer exists
    return [
      this.above?.(page),
      h(
        "div",
        { class: "bar" },
        h("input", {
          id: "search",
          type: "search",
          value: search,
          placeholder: "Filter by name  ( / )",
          "aria-label": `Filter ${this.noun}s by name`,
          oninput: (event) => page.set({ search: event.target.value, number: 1 }),
        }),
        found && h("span", { class: "muted", role: "status" }, count(found.filtered_count, this.noun)),
      ),
      found &&
        table({
          columns: this.columns,
          rows: found.items,
          key: this.key,
          order: { column: sort, reverse, by },
          empty: search ? `No ${this.noun}s match the filter.` : `No ${this.noun}s.`,
        }),
      found &&
        found.page_count > 1 &&
        h(
          "div",
          { class: "bar" },
          number > 1 && button("Previous", () => page.set({ number: number - 1 })),
          h("span", { class: "muted" }, `Page ${number} of ${found.page_count}`),
          number < found.page_count && button("Next", () => page.set({ number: number + 1 })),
        ),
    ];
  }
}
