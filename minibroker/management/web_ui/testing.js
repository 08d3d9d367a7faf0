// Controls for a test broker (`minibroker serve --test`): advance the clock and inject faults.

import { call, path } from "./api.js";
import { connectionCell, NAMES } from "./connections.js";
import { count, duration, h } from "./dom.js";
import { actionButton, button, card, table } from "./components.js";

const STEPS = ["1s", "1m", "1h", "1d"];
const CLOCK = "test/clock";
const FAULTS = "test/faults";

const IMMEDIATE_FAULTS = [
  ["close_connection", "Close"],
  ["abort", "Abort"],
  ["half_open", "Make half-open"],
];
const TRIGGERED_FAULTS = [
  [{ at: "publish", do: "nack" }, "Nack the next publish"],
  [{ at: "publish", do: "lose_confirm" }, "Lose the next confirm"],
  [{ at: "publish", do: "close_connection" }, "Close the connection on the next publish"],
  [{ at: "delivery", do: "deliver_twice" }, "Deliver the next message twice"],
  [{ at: "ack", do: "lose_ack" }, "Lose the next ack"],
];

function resultText(apiPath, { happened }) {
  if (apiPath.startsWith(CLOCK)) return "Advanced the clock.";
  return happened ? `Fault applied to ${count(happened.length, "connection")}.` : "The fault is waiting for its trigger.";
}

async function post(page, apiPath, body) {
  page.notify(resultText(apiPath, await call("POST", apiPath, body)), "ok");
}

function clockCard(page, clock) {
  const left = clock.next_deadline === null ? null : clock.next_deadline - clock.now;
  // Unlike an `actionButton`, a step can be repeated by clicking quickly.
  const step = (by) => button(`+ ${by}`, () => post(page, "test/clock/advance", { by }).catch((error) => page.notify(error.message, "bad")));
  return card(
    "Clock",
    h("p", null, "The broker's time is ", h("b", { class: "nowrap" }, clock.iso), "."),
    h("p", { class: "muted" }, left === null ? "No deadline is pending." : `The next deadline is in ${duration(left)}.`),
    h(
      "div",
      { class: "bar" },
      STEPS.map(step),
      left !== null && actionButton(page, "Advance to the next deadline", () => post(page, "test/clock/advance_to_next", {})),
    ),
  );
}

function connectionFaults(page) {
  const connections = page.data(NAMES) ?? [];
  const buttons = ({ name }) =>
    IMMEDIATE_FAULTS.map(([action, text]) => actionButton(page, text, () => post(page, "test/faults/now", { do: action, connection: name }), "small"));
  return table({
    caption: "Connection faults",
    rows: connections.length > 1 ? [{ name: null }, ...connections] : connections,
    key: (each) => each.name ?? "",
    stacked: true,
    empty: "No client is connected.",
    columns: [
      { title: "Connection", cell: (each) => (each.name === null ? "All connections" : connectionCell(each)) },
      { title: "", cell: buttons, class: "actions" },
    ],
  });
}

export const testing = {
  title: () => "Clock and faults",
  paths: () => [CLOCK, FAULTS, NAMES],
  show(page) {
    const clock = page.data(CLOCK);
    if (!clock) return page.missing(CLOCK, "This is not a test broker. Start it with minibroker serve --test.");
    const { waiting = [], happened = [] } = page.data(FAULTS) ?? {};
    const messageFaults = TRIGGERED_FAULTS.map(([body, text]) => actionButton(page, text, () => post(page, FAULTS, { ...body, optional: true })));
    const cancel = async ({ id }) => {
      await call("DELETE", path("test", "faults", id));
      page.notify("Cancelled the fault.", "ok");
    };
    return [
      h("div", { class: "columns" }, clockCard(page, clock), card("Message faults", h("div", { class: "bar" }, messageFaults))),
      connectionFaults(page),
      table({
        caption: "Pending faults",
        rows: waiting,
        key: (each) => each.id,
        stacked: true,
        empty: "No fault is waiting for its trigger.",
        columns: [
          { title: "Trigger", cell: (each) => each.at },
          { title: "Action", cell: (each) => each.do.join(", ") },
          { title: "Remaining", cell: (each) => (each.left === null ? "unlimited" : count(each.left, "time")) },
          { title: "", cell: (each) => actionButton(page, "Cancel", () => cancel(each), "small"), class: "actions" },
        ],
      }),
      table({
        caption: "Injected faults",
        rows: [...happened].reverse().slice(0, 20),
        stacked: true,
        empty: "No fault has been injected.",
        columns: [
          { title: "Time", cell: (each) => each.iso, class: "nowrap" },
          { title: "Fault", cell: (each) => each.text || each.what },
        ],
      }),
    ];
  },
};
