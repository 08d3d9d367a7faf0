// Controls for a test broker (`minibroker serve --test`): advance the clock and inject faults.

import { call } from "./api.js";
import { count, duration, h } from "./dom.js";
import { button, card, form, table } from "./components.js";

const STEPS = ["1s", "1m", "1h", "1d"];
const CLOCK = "test/clock";
const FAULTS = "test/faults";

const IMMEDIATE_FAULTS = [
  ["close_connection", "Close the connection"],
  ["abort", "Abort the connection"],
  ["half_open", "Make the connection half-open (no traffic)"],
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

export const testing = {
  title: () => "Clock and faults",
  paths: () => [CLOCK, FAULTS],
  show(page) {
    const clock = page.data(CLOCK);
    if (!clock) return page.missing(CLOCK, "This is not a test broker. Start it with minibroker serve --test.");
    const act = (apiPath, body) => () =>
      call("POST", apiPath, body).then(
        (answer) => page.notify(resultText(apiPath, answer), "ok"),
        (error) => page.notify(error.message, "bad"),
      );
    const left = clock.next_deadline === null ? null : clock.next_deadline - clock.now;
    const { waiting = [], happened = [] } = page.data(FAULTS) ?? {};
    const clockCard = card(
      "Clock",
      h("p", null, "The broker's time is ", h("b", { class: "nowrap" }, clock.iso), "."),
      h("p", { class: "muted" }, left === null ? "No deadline is pending." : `The next deadline is in ${duration(left)}.`),
      h(
        "div",
        { class: "bar" },
        STEPS.map((by) => button(`+ ${by}`, act("test/clock/advance", { by }))),
        left !== null && button("Advance to the next deadline", act("test/clock/advance_to_next", {})),
      ),
    );
    const connectionFaults = form({
      key: "now",
      fields: [
        { name: "do", title: "Immediate fault", choices: IMMEDIATE_FAULTS, half: true },
        { name: "connection", title: "Connection", hint: "Leave empty for all connections", half: true },
      ],
      action: "Inject",
      act: (values) => act("test/faults/now", { do: values.do, ...(values.connection && { connection: values.connection }) })(),
    });
    const messageFaults = h("div", { class: "bar" }, TRIGGERED_FAULTS.map(([body, text]) => button(text, act(FAULTS, { ...body, optional: true }))));
    return [
      h(
        "div",
        { class: "stack" },
        clockCard,
        h("div", { class: "columns" }, card("Message faults", messageFaults), card("Connection faults", connectionFaults)),
      ),
      table({
        caption: "Pending faults",
        rows: waiting,
        empty: "No fault is waiting for its trigger.",
        columns: [
          { title: "Trigger", cell: (each) => each.at },
          { title: "Action", cell: (each) => each.do.join(", ") },
          { title: "Remaining", cell: (each) => (each.left === null ? "unlimited" : count(each.left, "time")) },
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
