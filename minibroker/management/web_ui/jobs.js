// A work queue's jobs by state, wherever they wait, with the actions that each state allows.

import { call, path } from "./api.js";
import { button, confirm, nameText, table } from "./components.js";
import { count, duration, h } from "./dom.js";
import { dateText, summary } from "./message_parts.js";

const PAGE_SIZE = 10;
const TITLES = { delayed: "Delayed", ready: "Ready", running: "Running", retrying: "Retrying", done: "Done", failed: "Failed" };
const BY_INTEREST = ["failed", "retrying", "delayed", "running", "ready", "done"]; // the first state with jobs is shown
const CHANGES = {
  cancel: { done: "cancelled", obstacle: "it is no longer waiting, or a consumer has it" },
  retry: { done: "retried", obstacle: "it is no longer among the failed jobs" },
  discard: { done: "discarded", obstacle: "it is no longer among the failed jobs" },
};

// MiniBroker 0.4 reports only its delayed jobs.
const countsOf = (queue) => queue.job_counts ?? (queue.delayed_jobs ? { delayed: queue.delayed_jobs } : null);

export class Jobs {
  constructor(page, vhost, queue) {
    this.page = page;
    this.apiPath = path("queues", vhost, queue);
    this.state = null;
    this.rows = null;
    this.cursors = [null]; // the cursor of each page, up to the current one
    this.next = null;
    this.error = null;
    this.stamp = null; // the queue's counters when the rows were loaded
    this.isLoading = false;
  }

  async load() {
    const { state, cursors } = this;
    this.isLoading = true;
    try {
      const fields = { state, count: PAGE_SIZE, truncate: 0, decode: "summary", after: cursors.at(-1) };
      const found = await call("POST", `${this.apiPath}/jobs`, fields);
      const now = Date.now(); // the broker's clock may differ
      if (cursors === this.cursors) {
        this.rows = found.messages.map((each) => ({ ...each, id: each.properties.message_id, localDue: now + each.due_in }));
        [this.next, this.error] = [found.next, null];
      }
    } catch (error) {
      this.error = error.message;
    }
    this.isLoading = false;
    this.page.refresh();
  }

  reload(cursors = this.cursors) {
    [this.cursors, this.next, this.stamp] = [cursors, null, null];
    this.page.refresh();
  }

  select(state) {
    [this.state, this.rows, this.error] = [state, null, null];
    this.reload([null]);
  }

  async change(verb, id) {
    const { done, obstacle } = CHANGES[verb];
    const result = await call("POST", `${this.apiPath}/${verb}`, { message_id: id });
    this.reload();
    if (result[done]) this.page.notify(`Job ${id} was ${done}.`);
    else this.page.notify(`Job ${id} was not ${done}: ${obstacle}.`, "bad");
  }

  purge(total) {
    const { state } = this;
    confirm(`Delete ${count(total, `${state} job`)}?`, "Delete the jobs", async () => {
      const result = await call("POST", `${this.apiPath}/purge-jobs`, { state });
      this.reload([null]);
      this.page.notify(`Deleted ${count(result.count, "job")}.`);
    });
  }

  actions({ id, state }) {
    if (!id || state === "running" || state === "done") return null;
    const confirmed = (verb, title) => button(`${title} job …`, () => confirm(`${title} job ${id}?`, "Remove the job", () => this.change(verb, id)), "small");
    if (state !== "failed") return confirmed("cancel", "Cancel");
    const retry = () => this.change("retry", id).catch((error) => this.page.notify(error.message, "bad"));
    return [button("Retry job", retry, "small"), confirmed("discard", "Discard")];
  }

  table() {
    const { rows, state } = this;
    const due = (row) => [dateText(row.due_at), h("div", { class: "muted" }, row.localDue > Date.now() ? `in ${duration(row.localDue - Date.now())}` : "due now")];
    const error = (row) => row.error && h("div", { class: "summary" }, h("span", { class: "result-note result-bad", title: row.traceback ?? row.error }, row.error));
    return table({
      label: `${TITLES[state]} jobs`,
      rows,
      stacked: true,
      empty: this.cursors.length > 1 ? "No more jobs." : `No ${state} jobs.`,
      columns: [
        (state === "delayed" || state === "retrying") && { title: "Due", cell: due, class: "nowrap" },
        { title: "Message ID", cell: (row) => row.id && h("code", null, nameText(row.id)) },
        { title: state === "done" ? "Result" : "Body", cell: (row) => [h("div", { class: "summary" }, summary(row)), error(row)], class: "grow" },
        rows.some((row) => row.attempts) && { title: "Attempts", cell: (row) => count(row.attempts), number: true },
        { title: "", cell: (row) => this.actions(row), class: "actions" },
      ].filter(Boolean),
    });
  }

  tabs(counts) {
    const tab = ([state, total]) =>
      h(
        "button",
        { type: "button", class: state === "failed" && total > 0 && "danger", "aria-pressed": String(state === this.state), onclick: () => this.select(state) },
        `${TITLES[state]} (${count(total)})`,
      );
    return h("div", { class: "message-tabs", role: "group", "aria-label": "Jobs to show" }, Object.entries(counts).map(tab));
  }

  // `queue` is the queue as the API reports it. Only a worker's queue has this section.
  show(queue) {
    const counts = countsOf(queue);
    if (!counts) return null;
    this.state ??= BY_INTEREST.find((state) => counts[state]) ?? null;
    const stamp = JSON.stringify([counts, queue.message_stats?.publish, queue.message_stats?.ack]);
    if (this.state && stamp !== this.stamp && !this.isLoading) {
      this.stamp = stamp;
      this.load();
    }
    const { cursors, next, state } = this;
    const canPurge = Boolean(queue.job_counts) && state !== "running" && counts[state] > 0;
    return h(
      "section",
      { class: "jobs" },
      h("div", { class: "bar section-head" }, h("h2", null, state ? `${TITLES[state]} jobs (${count(counts[state])})` : "Jobs"), this.tabs(counts)),
      this.error && h("p", { class: "error", role: "alert" }, `Cannot load the jobs: ${this.error} `, button("Retry", () => this.reload(), "small")),
      // The key resets the scroll position for each page.
      this.rows && h("div", { key: `${state} ${cursors.length}` }, this.table()),
      (cursors.length > 1 || next !== null || canPurge) &&
        h(
          "div",
          { class: "bar", key: "pages" },
          cursors.length > 1 && button("Earlier jobs", () => this.reload(cursors.slice(0, -1))),
          next !== null && button("Later jobs", () => this.reload([...cursors, next])),
          canPurge && button(`Delete all ${state} jobs …`, () => this.purge(counts[state]), "danger"),
        ),
    );
  }
}
