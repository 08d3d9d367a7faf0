// The pages of a queue's messages or jobs: loading, searching, and following the queue's changes.

import { button, emptyState } from "./components.js";
import { count, h } from "./dom.js";

export class Pages {
  // `fetch({count, after}, {signal})` resolves to a page as the API returns it, and `list` is the `MessageList` that shows it.
  // With `isLive`, the rows change even while the user reads one.
  constructor(page, { noun, size, list, fetch, isLive = false }) {
    Object.assign(this, { page, noun, size, list, fetch, isLive });
    this.rows = null;
    this.cursors = [null]; // the cursor of each page, up to the current one
    this.next = null;
    this.stamp = null; // the queue's state when the rows were loaded
    this.latestStamp = null;
    this.scan = null; // the latest request for rows: {controller, scanned, undated, requests, state}
    this.error = null;
  }

  get isInUse() {
    return !this.isLive && this.list.isInUse;
  }

  // Reloads the list when the queue's state has changed, unless that would disturb the user or repeat a long search.
  follow(stamp) {
    this.latestStamp = stamp;
    const isBusy = this.scan !== null && (this.scan.state !== "done" || this.scan.requests > 1);
    if (stamp !== this.stamp && !isBusy && !this.isInUse && !this.list.isPointedAt) this.reload({ isAutomatic: true });
  }

  goTo(cursors) {
    this.cursors = cursors;
    this.reload();
  }

  // Loads the current page. The broker limits its work per request, so a search of a long queue takes
  // many requests. `resume` continues a search that the user has stopped.
  async reload({ resume = false, isAutomatic = false } = {}) {
    this.scan?.controller.abort();
    const scan = { controller: new AbortController(), scanned: resume ? this.scan.scanned : 0, requests: resume ? 1 : 0, state: "running" };
    scan.undated = resume ? this.scan.undated : 0;
    this.scan = scan;
    if (!resume) this.stamp = this.latestStamp;
    let [rows, after] = resume ? [this.rows, this.next] : [[], this.cursors.at(-1)];
    try {
      do {
        const response = await this.fetch({ count: this.size - rows.length, after }, { signal: scan.controller.signal });
        if (isAutomatic && this.isInUse && scan.requests === 0) {
          this.stamp = null; // the user opened a row during the request
          break;
        }
        scan.undated += response.undated ?? 0;
        rows = this.rows = [...rows, ...response.messages];
        after = this.next = response.next;
        scan.scanned += response.scanned;
        scan.requests += 1;
        this.page.refresh();
      } while (after !== null && rows.length < this.size);
      this.error = null;
    } catch (error) {
      if (scan.controller.signal.aborted) return;
      this.error = error;
      if (!isAutomatic) this.rows = rows; // earlier rows would pass for the requested ones
    }
    scan.state = "done";
    this.page.refresh();
  }

  // Sends a request about the listed rows, and reloads them. If the broker reports them as gone, says so and resolves to null.
  async change(request) {
    try {
      const response = await request();
      this.reload();
      return response;
    } catch (error) {
      if (error.code !== "gone") throw error;
      this.page.notify(`${error.message}. The list has been reloaded.`, "warn");
      this.reload();
      return null;
    }
  }

  stop() {
    this.scan.controller.abort();
    this.scan.state = "stopped";
    this.page.refresh();
  }

  progress(total) {
    const { state, scanned, requests } = this.scan ?? {};
    const line = (...content) => h("div", { class: "tail-bar", key: "progress" }, content);
    const searched = `Searched ${count(scanned)} of ${count(total, this.noun)}`;
    if (state === "stopped") return line(button("Continue", () => this.reload({ resume: true })), h("span", { class: "muted" }, `${searched}, then stopped.`));
    if (state === "running" && requests > 0) {
      return line(button("Stop", () => this.stop()), h("progress", { max: total, value: scanned, "aria-label": "Search progress" }), h("span", { class: "muted" }, searched));
    }
    return false;
  }

  // `total` counts the rows of all pages without a search. `emptyText` is for an empty first page.
  show({ total, emptyText, notes, actions }) {
    const { rows, cursors, scan, error, noun } = this;
    if (rows?.length === 0) this.list.open.clear();
    const isHeld = this.stamp !== this.latestStamp && scan?.state === "done" && (this.isInUse || scan.requests > 1);
    const hasNext = this.next !== null && rows?.length === this.size;
    const empty = () => emptyState(scan.state !== "done" && scan.requests > 0 ? "No matches so far." : cursors.length > 1 ? `No more ${noun}s.` : emptyText);
    return [
      error && h("p", { class: "error", role: "alert" }, `Cannot load the ${noun}s: ${error.message} `, button("Retry", () => this.reload(), "small")),
      this.progress(total),
      notes,
      rows && (rows.length > 0 ? this.list.show(rows) : !error && empty()),
      h(
        "div",
        { class: "bar", key: "pages" },
        cursors.length > 1 && button("Previous", () => this.goTo(cursors.slice(0, -1))),
        (cursors.length > 1 || hasNext) && h("span", { class: "muted" }, `Page ${cursors.length}, with ${count(rows.length)} of ${count(total, noun)}`),
        hasNext && button("Next", () => this.goTo([...cursors, this.next])),
        isHeld && h("span", { class: "muted", key: "held" }, "The queue has changed since this list was loaded. ", button("Refresh", () => this.reload(), "small")),
        actions,
      ),
    ];
  }
}
