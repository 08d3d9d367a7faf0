// A work queue's jobs by state, wherever they wait. A job's row opens to its details and actions.

import { call, path } from "./api.js";
import { actionButton, button, confirm, definitionList } from "./components.js";
import { RESULTS_SUFFIX, WORKER_SUFFIX } from "./dead_letters.js";
import { count, duration, h } from "./dom.js";
import { stringifyJson } from "./json.js";
import { MessageDetail, section } from "./message_detail.js";
import { MessageList } from "./message_list.js";
import { dateText, etaText, summary } from "./message_parts.js";
import { queueSource } from "./messages.js";
import { Pages } from "./pages.js";

const PAGE_SIZE = 10;
const PROGRESS_INTERVAL = 1000; // milliseconds between the reloads of running jobs, whose progress changes no counter
const SCHEDULE_ID = "minibroker-schedule";
export const TITLES = { delayed: "Delayed", ready: "Ready", running: "Running", retrying: "Retrying", done: "Done", failed: "Failed" };
const BY_INTEREST = ["failed", "retrying", "delayed", "running", "ready", "done"]; // the first state with jobs is shown
const NOTE_TITLES = { delayed: "Due", retrying: "Due", running: "Progress" };
const RESULTS = { cancel: "cancelled", retry: "retried", discard: "discarded" };

const dueText = ({ localDue }) => (localDue > Date.now() ? `in ${duration(localDue - Date.now())}` : "due now");
const progressText = ({ progress }) => (progress === null ? null : stringifyJson(progress));

export const ruleText = ({ rule, timezone }) => [h("code", null, rule), h("span", { class: "muted" }, ` ${timezone}`)];

function jobSection(job) {
  return section(
    "Job",
    definitionList([
      ["State", job.state],
      ["Failed attempts", job.attempts ? count(job.attempts) : null],
      ["Due", job.due_at === undefined ? null : `${dateText(job.due_at)} (${dueText(job)})`],
      ["Progress", job.progress === null ? null : h("code", null, progressText(job))],
    ]),
  );
}

export class Jobs {
  constructor(page, vhost, queue) {
    Object.assign(this, { page, vhost, queue });
    this.apiPath = path("queues", vhost, queue);
    this.query = "";
    this.schedule = null;
    this.ticks = 0; // of the timer for progress
    this.timer = null;
    this.state = null;
  }

  select(state) {
    const list = new MessageList(this.page, {
      label: `${TITLES[state]} jobs`,
      noun: "job",
      layout: "job-list",
      titles: { state: "Message ID", summary: state === "done" ? "Result" : "Body", route: NOTE_TITLES[state] ?? "", size: "Attempts" },
      describe: (job) => ({
        id: job.id ?? job.number,
        key: job.ref,
        revision: progressText(job),
        state: h("code", { title: job.id }, job.id ?? ""),
        route: job.due_at === undefined ? progressText(job) : h("span", { title: dateText(job.due_at) }, dueText(job)),
        size: job.attempts ? count(job.attempts) : "",
      }),
      detail: (job) => new MessageDetail(this.page, this.vhost, this.sourceOf(job)),
    });
    const fetch = (range, options) => this.fetch({ ...range, state, query: this.query, decode: "full" }, options);
    this.pages = new Pages(this.page, { noun: "job", size: PAGE_SIZE, list, fetch, isLive: state === "running" });
    this.state = state;
  }

  async fetch(fields, options) {
    const found = await call("POST", `${this.apiPath}/jobs`, { ...fields, truncate: 0 }, { exact: true, ...options });
    if ("schedule" in found && !fields.query) this.schedule = found.schedule;
    this.canCancelRunning = found.can_cancel_running;
    const now = Date.now(); // the broker's clock may differ
    return { ...found, messages: found.messages.map((each) => ({ ...each, id: each.properties.message_id, localDue: now + each.due_in })) };
  }

  sourceOf({ ref, state }) {
    const { page, vhost, pages } = this;
    return {
      ...(state === "failed" && queueSource(page, vhost, this.queue + WORKER_SUFFIX, ref, pages)),
      load: async () => pages.rows.find((each) => each.ref === ref) ?? null,
      goneText: `This job is no longer ${state}.`,
      bodyTitle: state === "done" ? "Result" : "Body",
      section: jobSection,
      actions: (job) => this.actions(job),
    };
  }

  async change(verb, job) {
    const result = await this.pages.change(() => call("POST", `${this.apiPath}/${verb}`, { ref: job.ref }));
    if (result?.[RESULTS[verb]]) this.page.notify(`${job.id ? `Job ${job.id}` : "The job"} was ${RESULTS[verb]}.`, "ok");
    else if (result) this.page.notify("The job was not cancelled, because it is running in a handler without keep=.", "bad");
  }

  actions(job) {
    const details = () => h("p", { class: "summary" }, summary(job)); // jobs can share an ID
    const ask = (verb) => confirm(`Remove ${job.id ? `job ${job.id}` : "this job"}?`, "Remove the job", () => this.change(verb, job), { details: details() });
    const confirmed = (verb, title) => button(`${title} job …`, () => ask(verb), "small");
    const retry = this.page.may("write", this.vhost, "") && actionButton(this.page, "Retry job", () => this.change("retry", job), "small");
    if (job.state === "failed") return [retry, confirmed("discard", "Discard")];
    // The workers would send a schedule's next run again.
    const isCancellable = job.state === "running" ? this.canCancelRunning : job.state !== "done" && job.id !== SCHEDULE_ID;
    return isCancellable && confirmed("cancel", "Cancel");
  }

  async purge() {
    const { state, pages } = this;
    const { counts, last_refs: bounds } = await this.fetch({ state, count: 1 });
    if (!counts[state]) throw new Error(`Queue ${this.queue} has no ${state} jobs.`);
    confirm(`Delete ${count(counts[state], `${state} job`)}?`, "Delete the jobs", async () => {
      const result = await pages.change(() => call("POST", `${this.apiPath}/purge-jobs`, { state, up_to: bounds, limit: counts[state] }));
      const rest = result?.count < counts[state] ? " The others have changed their state in the meantime." : "";
      if (result) this.page.notify(`Deleted ${count(result.count, "job")}.${rest}`, rest ? "warn" : "ok");
      pages.goTo([null]);
    });
  }

  tabs(counts) {
    const tab = ([state, total]) =>
      h(
        "button",
        { type: "button", class: state === "failed" && total > 0 && "danger", disabled: !this.mayRead(state), "aria-pressed": String(state === this.state), onclick: () => this.page.setQuery({ jobs: state }) },
        `${TITLES[state]} (${count(total)})`,
      );
    return h("div", { class: "message-tabs", role: "group", "aria-label": "Jobs to show" }, Object.entries(counts).map(tab));
  }

  searchField() {
    const oninput = (event) => {
      this.query = event.target.value;
      this.pages.goTo([null]);
    };
    return h("input", { key: "search", type: "search", placeholder: "Search jobs", "aria-label": "Search jobs", autocomplete: "off", spellcheck: "false", oninput });
  }

  followProgress() {
    this.timer ??= setTimeout(() => {
      this.timer = null;
      this.ticks += 1;
      this.page.refresh();
    }, PROGRESS_INTERVAL);
  }

  // Finished jobs are in queues of their own, to which the permissions apply.
  mayRead(state) {
    const suffix = { failed: WORKER_SUFFIX, done: RESULTS_SUFFIX }[state];
    return !suffix || this.page.may("read", this.vhost, this.queue + suffix);
  }

  // `counts` has the number of jobs in each state, and `stamp` changes with the work queue's messages.
  show(counts, stamp) {
    const chosen = this.page.query.get("jobs");
    const readable = BY_INTEREST.filter((each) => this.mayRead(each));
    const state = readable.includes(chosen) ? chosen : (this.state ?? readable.find((each) => counts[each]) ?? readable[0]);
    if (state !== this.state) this.select(state);
    const { query, schedule } = this;
    const total = counts[state] ?? 0;
    if (state === "running" && total > 0) this.followProgress();
    this.pages.follow(JSON.stringify([counts, stamp, this.ticks]));
    return h(
      "section",
      { class: "jobs", key: "jobs" },
      h("div", { class: "bar section-head" }, h("h2", null, `${TITLES[state]} jobs (${count(total)})`), this.searchField(), this.tabs(counts)),
      schedule && h("p", { class: "schedule", key: "schedule" }, "Schedule ", ruleText(schedule), `, next run at ${etaText(schedule.next_run)}`),
      this.pages.show({
        total,
        emptyText: query && total > 0 ? `No ${state} jobs match.` : `No ${state} jobs.`,
        // While a search narrows the list, "all" would include hidden jobs.
        actions: state !== "running" && total > 0 && !query && actionButton(this.page, `Delete all ${state} jobs …`, () => this.purge(), "danger end"),
      }),
    );
  }
}
