// The live tail of the message history. Its cost does not depend on the message rate, because each
// update replaces the list with the newest page.

import { call, path } from "./api.js";
import { button } from "./components.js";
import { count, h } from "./dom.js";
import { icon } from "./icons.js";
import { historyDetail } from "./message_detail.js";
import { MessageList } from "./message_list.js";
import { clockTime, journeyBadge } from "./message_parts.js";

const PAGE_SIZE = 50;
const MAX_ROWS = 500; // when older pages exceed it, the newest rows are dropped from the list
const SKIP_NOTICE_TIME = 8000; // milliseconds

export class Tail {
  constructor(page, filters) {
    this.page = page;
    this.list = new MessageList(page, {
      label: "Recent messages",
      titles: { lead: "Time", state: "Outcome" },
      describe: (row) => ({ id: row.id, revision: row.revision, queues: row.queues, lead: clockTime(row.time), state: journeyBadge(row) }),
      detail: (row) => historyDetail(page, row.vhost, row.id),
    });
    this.rows = [];
    this.newestId = 0; // of the rows that have been displayed
    this.next = null; // the cursor of the page after `rows`
    this.latest = null; // the most recent response for the newest page
    this.showsControl = page.query.get("control") === "show";
    this.filter(filters);
  }

  // Changes the filters. The old rows stay visible until the new ones arrive.
  filter({ vhost, ...filters }) {
    this.base = vhost ? path("history", vhost) : "history";
    this.filters = filters;
    this.restart();
  }

  restart() {
    this.isOutdated = true;
    this.isSkipping = false;
    this.resume();
  }

  // A list of one queue or exchange always shows all of its messages.
  get mayHideControl() {
    return !this.filters.queue && !this.filters.exchange;
  }

  pathOf(options) {
    const control = this.mayHideControl && !this.showsControl && { control: "hide" };
    return `${this.base}?${new URLSearchParams({ ...this.filters, ...control, count: PAGE_SIZE, ...options })}`;
  }

  // The API path of the newest page. With `after`, the broker also counts the new messages.
  get livePath() {
    return this.pathOf(this.isPaused && !this.isOutdated ? { after: this.newestId } : {});
  }

  // The API path of the displayed rows, whose outcomes keep changing while the tail is paused.
  get pausedPath() {
    if (!this.isPaused || this.isOutdated || this.rows.length === 0) return null;
    const before = this.rows[0].id + 1;
    const range = before - this.rows.at(-1).id;
    // Without the outcome filter, a row is also updated when it stops matching that filter.
    return this.pathOf(this.filters.outcome && range <= MAX_ROWS ? { before, count: range, outcome: "" } : { before, count: this.rows.length });
  }

  paths() {
    return [this.livePath, this.pausedPath].filter(Boolean);
  }

  get isPaused() {
    return this.isPausedByUser || this.list.isInUse;
  }

  resume() {
    this.isPausedByUser = false;
    this.list.open.clear();
    this.page.refresh();
  }

  pause() {
    this.isPausedByUser = true;
    this.page.refresh();
  }

  async loadOlder() {
    const { filters, next } = this;
    this.pause();
    try {
      const older = await call("GET", this.pathOf({ before: next }));
      if (!this.isPaused || filters !== this.filters || next !== this.next) return;
      if (older.messages.length === 0) this.page.notify("The older messages are not in the history any more.", "warn");
      this.rows = [...this.rows, ...older.messages].slice(-MAX_ROWS);
      this.next = older.next;
    } catch (error) {
      this.page.notify(`Cannot load older messages: ${error.message}`, "bad");
    }
    this.page.refresh();
  }

  // Applies the broker's latest responses to the rows.
  update() {
    const latest = this.page.data(this.livePath);
    if (!latest) return;
    if (this.latest && latest.instance !== this.latest.instance) this.restart(); // a restarted broker reuses ids
    const isLive = !this.isPaused && !this.list.isPointedAt;
    if (latest !== this.latest && isLive && !this.isOutdated) this.checkForGap(latest);
    this.latest = latest;
    if (isLive || this.isOutdated) {
      this.rows = latest.messages;
      this.newestId = latest.messages[0]?.id ?? 0;
      this.next = latest.next;
      this.isOutdated = false;
      return;
    }
    const updates = [...latest.messages, ...(this.page.data(this.pausedPath)?.messages ?? [])];
    const newest = new Map();
    for (const row of [...this.rows, ...updates]) if (!(newest.get(row.id)?.revision >= row.revision)) newest.set(row.id, row);
    this.rows = this.rows.map((row) => newest.get(row.id));
  }

  checkForGap({ messages, next, partial }) {
    if (next === null || partial || !(messages.at(-1)?.id > (this.latest.messages[0]?.id ?? 0) + 1)) return;
    this.isSkipping = true;
    clearTimeout(this.skipTimer);
    this.skipTimer = setTimeout(() => {
      this.isSkipping = false;
      this.page.refresh();
    }, SKIP_NOTICE_TIME);
  }

  status() {
    const { matched, evicted, newer, partial } = this.latest;
    if (this.isPaused) {
      const cause = !this.isPausedByUser && (this.list.open.size > 0 ? "while a message is open" : "while a row has the focus");
      return h("span", { class: "muted" }, [cause, newer > 0 && count(newer, "new message")].filter(Boolean).join(" · "));
    }
    if (this.isSkipping) return h("span", { class: "warning" }, "Skipping messages that arrive too fast to show. Pause or search to see them.");
    const total = `${count(matched, "message")}${partial ? " so far" : ""}`;
    return h("span", { class: "muted" }, evicted > 0 ? `${total}; older ones have left the history` : total);
  }

  controlSwitch() {
    const { hidden } = this.latest;
    this.hasControl ||= this.showsControl || hidden > 0;
    if (!this.mayHideControl || !this.hasControl) return null;
    const onchange = ({ target }) => {
      this.showsControl = target.checked;
      this.page.setQuery({ control: target.checked && "show" });
      this.restart();
    };
    return h(
      "label",
      { class: "control-switch", key: "control", title: "Events, remote control commands and their replies" },
      h("input", { type: "checkbox", checked: this.showsControl, onchange }),
      "Show Celery control traffic",
      !this.showsControl && hidden > 0 && ` (${count(hidden)})`,
    );
  }

  // `empty()` returns the placeholder for a list without rows. Call `update` first.
  show(empty) {
    const { isPaused } = this;
    return [
      h(
        "div",
        { class: "tail-bar", key: "tail bar" },
        isPaused ? button([icon("play"), "Resume"], () => this.resume()) : button([icon("pause"), "Pause"], () => this.pause()),
        h("span", { class: isPaused ? "tail-state" : "tail-state is-live", role: "status" }, isPaused ? "Paused" : "Live"),
        this.status(),
        this.controlSwitch(),
      ),
      this.rows.length > 0 ? this.list.show(this.rows) : empty(),
      this.next !== null && h("div", { class: "bar", key: "older" }, button("Load older messages", () => this.loadOlder())),
    ];
  }
}
