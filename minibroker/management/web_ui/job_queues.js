// The Jobs view: the work queues with their counts by state, and the schedules.

import { countCell, emptyState, nameLink, nameText, table } from "./components.js";
import { h, viewUrl } from "./dom.js";
import { ruleText, TITLES } from "./jobs.js";
import { etaText } from "./message_parts.js";

export const JOB_QUEUES = "job-queues";

export const jobsUrl = ({ vhost, name }, state) => `${viewUrl("queues", vhost, name)}?jobs=${state}`;

function queueCell({ vhost, name, exists }) {
  const notes = [vhost !== "/" && `vhost ${vhost}`, !exists && "not declared"].filter(Boolean);
  return [nameLink(name, viewUrl("queues", vhost, name)), notes.length > 0 && h("div", { class: "muted" }, nameText(notes.join(", ")))];
}

const countColumn = ([state, title]) => ({
  title,
  number: true,
  cell: (each) => (each.counts[state] ? h("a", { href: jobsUrl(each, state) }, countCell(each.counts[state])) : countCell(0)),
});

export const jobQueues = {
  title: () => "Jobs",
  paths: () => [JOB_QUEUES],
  show(page) {
    const rows = page.data(JOB_QUEUES);
    if (!rows) return page.missing(JOB_QUEUES, "This broker does not list jobs. That is a feature of MiniBroker.");
    const common = { key: ({ vhost, name }) => JSON.stringify([vhost, name]), stacked: true };
    const queue = { title: "Queue", cell: queueCell };
    const scheduled = rows.filter((each) => each.schedule);
    return [
      table({
        ...common,
        label: "Work queues",
        rows,
        columns: [queue, ...Object.entries(TITLES).map(countColumn)],
        empty: emptyState("No work queues.", "A queue appears here once a worker has started, or a job has been sent with a delay."),
      }),
      scheduled.length > 0 &&
        table({
          ...common,
          caption: "Schedules",
          rows: scheduled,
          columns: [queue, { title: "Rule", cell: (each) => ruleText(each.schedule) }, { title: "Next run", cell: (each) => etaText(each.schedule.next_run) }],
        }),
    ];
  },
};
