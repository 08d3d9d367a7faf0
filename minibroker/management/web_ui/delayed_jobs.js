// The jobs that were sent to a queue with a delay, and have not entered it yet.

import { call, path } from "./api.js";
import { button, confirm, nameText, table } from "./components.js";
import { count, duration, h } from "./dom.js";
import { dateText, summary } from "./message_parts.js";

const PAGE_SIZE = 10;

export class DelayedJobs {
  constructor(page, vhost, queue) {
    this.page = page;
    this.apiPath = path("queues", vhost, queue);
    this.rows = null;
    this.cursors = [null]; // the cursor of each page, up to the current one
    this.next = null;
    this.error = null;
    this.stamp = null; // the queue's counters when the rows were loaded
    this.isLoading = false;
  }

  async load() {
    this.isLoading = true;
    try {
      const fields = { count: PAGE_SIZE, truncate: 0, decode: "summary", after: this.cursors.at(-1) };
      const found = await call("POST", `${this.apiPath}/delayed`, fields);
      const now = Date.now(); // the broker's clock may differ
      this.rows = found.messages.map((each) => ({ ...each, id: each.properties.message_id, localDue: now + each.due_in }));
      [this.next, this.error] = [found.next, null];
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

  cancel(id) {
    confirm(`Cancel job ${id}?`, "Remove the job", async () => {
      const { cancelled } = await call("POST", `${this.apiPath}/cancel`, { message_id: id });
      this.reload();
      if (cancelled) this.page.notify(`Cancelled job ${id}.`);
      else this.page.notify(`Job ${id} was not cancelled: it is no longer waiting, or a consumer has it.`, "bad");
    });
  }

  table() {
    const due = (row) => [dateText(row.due_at), h("div", { class: "muted" }, row.localDue > Date.now() ? `in ${duration(row.localDue - Date.now())}` : "due now")];
    return table({
      label: "Delayed jobs",
      rows: this.rows,
      stacked: true,
      empty: "No more jobs.",
      columns: [
        { title: "Due", cell: due, class: "nowrap" },
        { title: "Message ID", cell: (row) => row.id && h("code", null, nameText(row.id)) },
        { title: "Body", cell: (row) => h("div", { class: "summary" }, summary(row)), class: "grow" },
        { title: "", cell: (row) => Boolean(row.id) && button("Cancel job …", () => this.cancel(row.id), "small"), class: "actions" },
      ],
    });
  }

  // `queue` is the queue as the API reports it. A queue without delayed jobs has no such section.
  show(queue) {
    if (!queue.delayed_jobs) return null;
    const stamp = `${queue.delayed_jobs} ${queue.message_stats?.publish}`;
    if (stamp !== this.stamp && !this.isLoading) {
      this.stamp = stamp;
      this.load();
    }
    const { cursors, next } = this;
    return h(
      "section",
      null,
      h("h2", null, `Delayed jobs (${count(queue.delayed_jobs)})`),
      this.error && h("p", { class: "error", role: "alert" }, `Cannot load the jobs: ${this.error} `, button("Retry", () => this.reload(), "small")),
      this.rows && this.table(),
      (cursors.length > 1 || next !== null) &&
        h(
          "div",
          { class: "bar", key: "pages" },
          cursors.length > 1 && button("Earlier jobs", () => this.reload(cursors.slice(0, -1))),
          next !== null && button("Later jobs", () => this.reload([...cursors, next])),
        ),
    );
  }
}
