// A list with pagination, a name filter and sortable columns, all applied by the broker.

import { count, h } from "./dom.js";
import { button, table } from "./parts.js";

const SIZE = 100;

export class List {
  // `where` is a paginated API path, `only` lists the fields to request, and `what` is the
  // singular name of an item.
  constructor({ where, only, what, sort, columns, key, above }) {
    Object.assign(this, { where, only, what, sort, columns, key, above });
  }

  path(page) {
    const { search = "", sort = this.sort, reverse = false, number = 1 } = page.state;
    const query = new URLSearchParams({ page: number, page_size: SIZE, name: search, sort });
    if (reverse) query.set("sort_reverse", "true");
    if (this.only) query.set("columns", this.only);
    return `${this.where}?${query}`;
  }

  show(page) {
    const found = page.answer(this.path(page));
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
          "aria-label": `Filter ${this.what}s by name`,
          oninput: (event) => page.set({ search: event.target.value, number: 1 }),
        }),
        found && h("span", { class: "quiet", role: "status" }, count(found.filtered_count, this.what)),
      ),
      found &&
        table({
          columns: this.columns,
          rows: found.items,
          key: this.key,
          order: { column: sort, reverse, by },
          empty: search ? `No ${this.what}s match the filter.` : `No ${this.what}s.`,
        }),
      found &&
        found.page_count > 1 &&
        h(
          "div",
          { class: "bar" },
          number > 1 && button("Previous", () => page.set({ number: number - 1 })),
          h("span", { class: "quiet" }, `Page ${number} of ${found.page_count}`),
          number < found.page_count && button("Next", () => page.set({ number: number + 1 })),
        ),
    ];
  }
}
