// The messages of a queue: those waiting in it, with search and pagination, and its recent ones.

import { ApiError, call, path } from "./api.js";
import { fromBase64 } from "./bodies.js";
import { badge, button, callout, emptyState } from "./components.js";
import { count, h } from "./dom.js";
import { MessageActions } from "./message_actions.js";
import { MessageDetail } from "./message_detail.js";
import { MessageFilters, QUEUE_FILTERS } from "./message_filters.js";
import { MessageList } from "./message_list.js";
import { outcomeBadge } from "./message_parts.js";
import { republishForm, republishObstacle, resendForm } from "./resending.js";
import { Tail } from "./tail.js";

const PAGE_SIZE = 25;
const PREVIEW_BYTES = 1024;
const MAX_FETCHED_BYTES = 1 << 20; // of each body, from a broker that cannot decode it on request

export class Messages {
  constructor(page, vhost, queue) {
    Object.assign(this, { page, vhost, queue });
    this.apiPath = path("queues", vhost, queue);
    this.rows = null;
    this.cursors = [null]; // the cursor of each page, up to the current one
    this.next = null;
    this.stamp = null; // the queue's counters when the rows were loaded
    this.latestStamp = null;
    this.isOutdated = false;
    this.scan = null; // the latest request for rows: {controller, scanned, undated, requests, state}
    this.supportsPeek = true;
    this.error = null;
    this.isEmpty = false;
    this.tab = null; // "waiting" or "recent", once the user or an empty queue has decided it
    this.filters = new MessageFilters(page, QUEUE_FILTERS, () => {
      this.tail.filter(this.historyFilters);
      this.goTo([null]);
    });
    this.tail = new Tail(page, this.historyFilters);
    this.actions = new MessageActions(page, queue, this.apiPath, () => (this.supportsPeek ? this.reload() : this.setRows(null)));
    this.list = new MessageList(page, {
      label: "Waiting messages",
      stateTitle: "State",
      describe: (row) => ({
        id: row.number,
        lead: this.supportsPeek && this.actions.checkbox(row),
        state: row.redelivered && row.state === "ready" ? badge("redelivered", "warn") : outcomeBadge(row.state),
      }),
      detail: (row) => new MessageDetail(page, vhost, this.supportsPeek ? this.peekSource(row) : this.fetchedSource(row)),
    });
  }

  get historyFilters() {
    return { ...this.filters.values, vhost: this.vhost, queue: this.queue };
  }

  get hasHistory() {
    return this.tail.latest?.enabled === true;
  }

  // The API paths that the queue's view must watch. Reading the history costs the broker time, so it is
  // watched only until its presence is known, and while its messages may be displayed.
  paths() {
    const mayShow = this.tab === "recent" || (this.tab === null && this.isEmpty);
    return this.supportsPeek && (this.tail.latest === null || (this.hasHistory && mayShow)) ? this.tail.paths() : [];
  }

  // -- Loading

  // Reloads the list when the queue's counters have changed, unless that would disturb the user or
  // repeat a long search.
  follow(stamp) {
    this.isOutdated = stamp !== this.stamp;
    this.latestStamp = stamp;
    const isBusy = this.scan !== null && (this.scan.state !== "done" || this.scan.requests > 1);
    if (!this.isOutdated || isBusy || !this.supportsPeek || this.tab === "recent") return;
    if (!this.list.isInUse && !this.list.isPointedAt) this.reload({ isAutomatic: true });
  }

  goTo(cursors) {
    this.cursors = cursors;
    this.actions.select([]);
    this.reload();
  }

  peek(fields, options) {
    return call("POST", `${this.apiPath}/peek`, { unacked: true, ...fields }, { exact: true, ...options });
  }

  // Loads the current page. The broker searches for a limited time per request, so a search of a long
  // queue takes many requests. `resume` continues a search that the user has stopped.
  async reload({ resume = false, isAutomatic = false } = {}) {
    this.scan?.controller.abort();
    const scan = { controller: new AbortController(), scanned: resume ? this.scan.scanned : 0, requests: resume ? 1 : 0, state: "running" };
    scan.undated = resume ? this.scan.undated : 0;
    this.scan = scan;
    if (!resume) this.stamp = this.latestStamp;
    let [rows, after] = resume ? [this.rows, this.next] : [[], this.cursors.at(-1)];
    try {
      do {
        const fields = { ...this.filters.values, count: PAGE_SIZE - rows.length, truncate: PREVIEW_BYTES, decode: "summary", after };
        const response = await this.peek(fields, { signal: scan.controller.signal });
        if (isAutomatic && this.list.isInUse && scan.requests === 0) {
          this.stamp = null; // the user opened a message during the request
          break;
        }
        scan.undated += response.undated ?? 0;
        rows = [...rows, ...response.messages];
        after = this.next = response.next;
        scan.scanned += response.scanned;
        scan.requests += 1;
        this.setRows(rows);
      } while (after !== null && rows.length < PAGE_SIZE);
      this.error = null;
    } catch (error) {
      if (scan.controller.signal.aborted) return;
      if (error instanceof ApiError && [404, 405].includes(error.status) && this.rows === null) this.supportsPeek = false;
      else this.error = error.message;
      if (this.error && this.filters.isActive) this.setRows(rows); // earlier rows would pass for matches
    }
    scan.state = "done";
    this.page.refresh();
  }

  stop() {
    this.scan.controller.abort();
    this.scan.state = "stopped";
    this.page.refresh();
  }

  setRows(rows) {
    this.rows = rows;
    const present = new Set(rows?.map((each) => each.number));
    for (const number of this.actions.selected) if (!present.has(number)) this.actions.selected.delete(number);
    this.page.refresh();
  }

  async getAndRequeue() {
    const body = { count: PAGE_SIZE, truncate: MAX_FETCHED_BYTES, ackmode: "ack_requeue_true", encoding: "auto", decode: "full" };
    const found = await call("POST", `${this.apiPath}/get`, body, { exact: true });
    this.list.open.clear();
    this.setRows(found.map((each, at) => ({ ...each, number: at + 1, state: "ready" })));
  }

  // -- Sources of an open message

  peekSource({ number }) {
    const peekOne = async (fields) => (await this.peek({ number, count: 1, ...fields })).messages.find((each) => each.number === number) ?? null;
    const goneText = "This message has left the queue.";
    return {
      load: () => peekOne({ decode: "full", truncate: PREVIEW_BYTES }),
      goneText,
      obstacle: (message) => !message.resend_target && "This version of the broker cannot resend messages.",
      resend: (message) => resendForm(this.page, message, `${this.apiPath}/resend`, { number }),
      async rawBody() {
        const message = await peekOne({ encoding: "base64" });
        if (!message) throw new Error(goneText);
        return fromBase64(message.payload);
      },
      hasHistory: this.hasHistory,
    };
  }

  fetchedSource(row) {
    const message = { ...row, typed_headers: undefined }; // RabbitMQ does not report header types
    const obstacle = republishObstacle(message);
    return { load: async () => message, obstacle: () => obstacle, resend: () => republishForm(this.page, this.vhost, message) };
  }

  // -- Rendering

  tabs(total) {
    const tab = (name, title) => {
      const onclick = () => {
        this.tab = name;
        this.tail.restart();
      };
      return h("button", { type: "button", "aria-pressed": String(name === (this.tab ?? "waiting")), onclick }, title);
    };
    return h("div", { class: "message-tabs", role: "group", "aria-label": "Messages to show" }, tab("waiting", `Waiting (${count(total)})`), tab("recent", "Recent"));
  }

  progress(total) {
    const { state, scanned, requests } = this.scan;
    const line = (...content) => h("div", { class: "tail-bar", key: "progress" }, content);
    const searched = `Searched ${count(scanned)} of ${count(total, "message")}`;
    if (state === "stopped") return line(button("Continue", () => this.reload({ resume: true })), h("span", { class: "muted" }, `${searched}, then stopped.`));
    if (state === "running" && requests > 0) {
      return line(button("Stop", () => this.stop()), h("progress", { max: total, value: scanned, "aria-label": "Search progress" }), h("span", { class: "muted" }, searched));
    }
    return false;
  }

  waiting(total) {
    const { rows, cursors, filters, scan } = this;
    const isHeld = this.isOutdated && scan?.state === "done" && (this.list.isInUse || scan.requests > 1);
    const empty = () => {
      if (scan.state !== "done" && scan.requests > 0) return emptyState("No matches so far.");
      if (cursors.length > 1) return emptyState("No more messages.");
      return emptyState(filters.isActive && total > 0 ? "No waiting messages match." : "No messages.");
    };
    return [
      this.error && h("p", { class: "error", role: "alert" }, `Cannot load the messages: ${this.error} `, button("Retry", () => this.reload(), "small")),
      (total > 0 || rows?.length > 0) && this.actions.show(rows ?? [], filters.isActive),
      scan && this.progress(total),
      scan?.undated > 0 &&
        callout("warn", `Not shown: ${count(scan.undated, "message")} whose publish time is neither in the message history nor in the timestamp property.`),
      rows && (rows.length > 0 ? this.list.show(rows) : !this.error && empty()),
      h(
        "div",
        { class: "bar", key: "pages" },
        cursors.length > 1 && button("Previous", () => this.goTo(cursors.slice(0, -1))),
        (cursors.length > 1 || rows?.length === PAGE_SIZE) && h("span", { class: "muted" }, `Page ${cursors.length}`),
        this.next !== null && rows?.length === PAGE_SIZE && button("Next", () => this.goTo([...cursors, this.next])),
        isHeld && h("span", { class: "muted", key: "held" }, "The queue has changed since this list was loaded. ", button("Refresh", () => this.reload(), "small")),
      ),
    ];
  }

  fetched() {
    return [
      h(
        "div",
        { class: "bar" },
        button("Get the first messages", () => this.getAndRequeue().catch((error) => this.page.notify(error.message, "bad"))),
        this.actions.purgeButton(),
      ),
      h("p", { class: "muted" }, "RabbitMQ fetches and requeues them. This marks them as redelivered and counts toward a quorum queue's delivery limit."),
      this.rows && (this.rows.length > 0 ? this.list.show(this.rows) : emptyState("No messages.")),
    ];
  }

  // `total` is the number of messages in the queue.
  show(total) {
    this.tail.update();
    // A queue whose consumers keep up is empty most of the time. The tab never switches back by itself,
    // because the list would flicker.
    const isEmpty = this.rows?.length === 0 && total === 0;
    if (isEmpty !== this.isEmpty) this.page.refresh(); // `paths` depends on it
    this.isEmpty = isEmpty;
    if (this.tab === null && isEmpty && this.page.data(this.tail.livePath)?.messages.length > 0) this.tab = "recent";
    const noRecent = () => emptyState(this.filters.isActive ? "No recent messages match." : "No recent messages.");
    return h(
      "section",
      { key: "messages" },
      h("div", { class: "bar section-head" }, h("h2", null, "Messages"), this.hasHistory && this.tabs(total)),
      this.supportsPeek ? [this.filters.show(), this.tab === "recent" ? this.tail.show(noRecent) : this.waiting(total)] : this.fetched(),
    );
  }
}
