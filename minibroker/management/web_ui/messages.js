// The messages of a queue: those waiting in it, with search and pagination, and its recent ones.

import { call, path } from "./api.js";
import { fromBase64 } from "./bodies.js";
import { actionButton, badge, button, callout, confirm, emptyState } from "./components.js";
import { count, h } from "./dom.js";
import { MessageActions } from "./message_actions.js";
import { MessageDetail } from "./message_detail.js";
import { MessageFilters, QUEUE_FILTERS } from "./message_filters.js";
import { MessageList } from "./message_list.js";
import { outcomeBadge } from "./message_parts.js";
import { Pages } from "./pages.js";
import { republishForm, republishObstacle, resendForm } from "./resending.js";
import { Tail } from "./tail.js";

const PAGE_SIZE = 25;
const PREVIEW_BYTES = 1024;
const MAX_FETCHED_BYTES = 1 << 20; // of each body, from a broker that cannot decode it on request

// Returns the source of an open message that a queue holds.
export function queueSource(page, vhost, queue, ref, pages) {
  const apiPath = path("queues", vhost, queue);
  async function peek(fields) {
    try {
      return (await call("POST", `${apiPath}/peek`, { number: ref, ...fields }, { exact: true })).messages[0] ?? null;
    } catch (error) {
      if (error.code === "gone") return null;
      throw error;
    }
  }
  const goneText = "This message has left the queue.";
  return {
    load: () => peek({ decode: "full", truncate: PREVIEW_BYTES }),
    goneText,
    resend: (message) => resendForm(page, message, (edits) => pages.change(() => call("POST", `${apiPath}/resend`, { number: ref, ...edits }))),
    async rawBody() {
      const message = await peek({ encoding: "base64" });
      if (!message) throw new Error(goneText);
      return fromBase64(message.payload);
    },
  };
}

export class Messages {
  constructor(page, vhost, queue, supportsPeek) {
    Object.assign(this, { page, vhost, queue, supportsPeek });
    this.apiPath = path("queues", vhost, queue);
    this.fetchedRows = null; // from a broker without `peek`
    this.isEmpty = false;
    this.tab = null; // "waiting" or "recent", once the user or an empty queue has decided it
    this.filters = new MessageFilters(page, QUEUE_FILTERS, () => {
      this.tail.filter(this.historyFilters);
      this.pages.goTo([null]);
    });
    this.tail = new Tail(page, this.historyFilters);
    this.list = new MessageList(page, {
      label: "Waiting messages",
      titles: { state: "State" },
      describe: (row) => ({
        id: row.number,
        key: row.ref,
        lead: this.supportsPeek && this.actions.checkbox(row),
        state: row.redelivered && row.state === "ready" ? badge("redelivered", "warn") : outcomeBadge(row.state),
      }),
      detail: (row) => new MessageDetail(page, vhost, this.sourceOf(row)),
    });
    const fetch = (range, options) => {
      const fields = { ...this.filters.values, ...range, unacked: true, truncate: PREVIEW_BYTES, decode: "summary" };
      return call("POST", `${this.apiPath}/peek`, fields, { exact: true, ...options });
    };
    this.pages = new Pages(page, { noun: "message", size: PAGE_SIZE, list: this.list, fetch });
    this.actions = new MessageActions(page, vhost, queue, this.pages);
    page.refresh(); // the view has new paths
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

  async getAndRequeue() {
    const body = { count: PAGE_SIZE, truncate: MAX_FETCHED_BYTES, ackmode: "ack_requeue_true", encoding: "auto", decode: "full" };
    const found = await call("POST", `${this.apiPath}/get`, body, { exact: true });
    this.list.open.clear();
    this.fetchedRows = found.map((each, at) => ({ ...each, number: at + 1, state: "ready" }));
    this.page.refresh();
  }

  sourceOf(row) {
    const { page, vhost } = this;
    if (this.supportsPeek) return { ...queueSource(page, vhost, this.queue, row.ref, this.pages), hasHistory: this.hasHistory };
    const message = { ...row, typed_headers: undefined }; // RabbitMQ does not report header types
    const obstacle = republishObstacle(message);
    return { load: async () => message, obstacle: () => obstacle, resend: () => republishForm(page, vhost, message) };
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

  waiting(queue) {
    const { pages, filters } = this;
    const undated = pages.scan?.undated;
    return [
      (queue.messages > 0 || pages.rows?.length > 0) && this.actions.show(queue, pages.rows ?? [], filters.isActive),
      pages.show({
        total: queue.messages,
        emptyText: filters.isActive && queue.messages > 0 ? "No waiting messages match." : "No messages.",
        notes: undated > 0 && callout("warn", `Not shown: ${count(undated, "message")} whose publish time is neither in the message history nor in the timestamp property.`),
      }),
    ];
  }

  fetched(queue) {
    const purge = async () => {
      await call("DELETE", `${this.apiPath}/contents`);
      this.fetchedRows = null;
      this.page.notify(`Purged ${this.queue}.`, "ok");
    };
    const rows = this.fetchedRows;
    return [
      h(
        "div",
        { class: "bar" },
        actionButton(this.page, "Get the first messages", () => this.getAndRequeue()),
        // RabbitMQ cannot limit a purge, so the question has no count.
        queue.type !== "stream" && button("Purge …", () => confirm(`Delete all messages from ${this.queue}, including any that arrive until then?`, "Delete", purge), "danger"),
      ),
      h("p", { class: "muted" }, "RabbitMQ fetches and requeues them. This marks them as redelivered and counts toward a quorum queue's delivery limit."),
      rows && (rows.length > 0 ? this.list.show(rows) : emptyState("No messages.")),
    ];
  }

  // `queue` is the queue as the API reports it, and `stamp` changes with its messages.
  show(queue, stamp) {
    const total = queue.messages;
    if (this.supportsPeek && this.tab !== "recent") this.pages.follow(stamp);
    this.tail.update();
    // A queue whose consumers keep up is empty most of the time. The tab never switches back by itself,
    // because the list would flicker.
    const isEmpty = this.pages.rows?.length === 0 && total === 0;
    if (isEmpty !== this.isEmpty) this.page.refresh(); // `paths` depends on it
    this.isEmpty = isEmpty;
    if (this.tab === null && isEmpty && this.page.data(this.tail.livePath)?.messages.length > 0) this.tab = "recent";
    const noRecent = () => emptyState(this.filters.isActive ? "No recent messages match." : "No recent messages.");
    return h(
      "section",
      { key: "messages" },
      h("div", { class: "bar section-head" }, h("h2", null, "Messages"), this.hasHistory && this.tabs(total)),
      this.supportsPeek ? [this.filters.show(), this.tab === "recent" ? this.tail.show(noRecent) : this.waiting(queue)] : this.fetched(queue),
    );
  }
}
