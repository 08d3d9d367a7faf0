// The Messages view, which searches and follows the message history, and the view of one message.

import { call, path } from "./api.js";
import { button, confirm, emptyState } from "./components.js";
import { count, h } from "./dom.js";
import { historyDetail } from "./message_detail.js";
import { HISTORY_FILTERS, MessageFilters } from "./message_filters.js";
import { journeyBadge, summary } from "./message_parts.js";
import { Tail } from "./tail.js";

// After a failed request, checks whether the broker lacks the endpoint. The failure alone does not
// show that, because an unknown virtual host is also a 404.
async function checkSupport(page) {
  if (page.state.support) return;
  page.state.support = "checking";
  try {
    await call("GET", "history?count=0");
    page.set({ support: "present" });
  } catch (error) {
    page.set({ support: [404, 405].includes(error.status) ? "missing" : "present" });
  }
}

const queuesHint = () => ["Each ", h("a", { href: "#/queues" }, "queue"), " still shows the messages that are waiting in it."];

function unavailable(page, response) {
  if (response?.enabled === false) {
    return emptyState("The message history is off.", [
      "To record what happens to each message, start the broker with ",
      h("code", null, "minibroker serve --history 10000"),
      ", or create it with ",
      h("code", null, "Broker(history=10_000)"),
      ". ",
      queuesHint(),
    ]);
  }
  if (page.state.support !== "missing") return null;
  return emptyState("This broker has no message history.", ["The history is a feature of MiniBroker that RabbitMQ does not have. ", queuesHint()]);
}

function noMessages(filters, { stored, evicted, limit, partial }) {
  if (partial) return emptyState("No matches so far.", "The search reached its time limit. Load older messages to continue it.");
  if (!filters.isActive) {
    return emptyState("No messages yet.", `Messages appear here as they are published, over any protocol. The broker keeps the last ${count(limit)}.`);
  }
  return emptyState(
    "No messages match.",
    [evicted > 0 && `Only the ${count(stored, "most recent message")} can be searched. `, "New messages that match appear here as they are published."],
    button("Clear the filters", () => filters.clear()),
  );
}

function stateOf(page) {
  const { state } = page;
  state.filters ??= new MessageFilters(page, HISTORY_FILTERS, () => state.tail.filter(state.filters.values));
  state.tail ??= new Tail(page, state.filters.values);
  return state;
}

// Clears the virtual host that the list shows, or all of them. Other filters do not apply.
function clearHistory(page) {
  const { filters, tail } = stateOf(page);
  const act = async () => {
    const { count: cleared, left } = await call("DELETE", tail.base);
    const rest = left > 0 ? ` Kept ${count(left, "message")} that also reached a queue that you may not read.` : "";
    page.notify(`Cleared ${count(cleared, "message")} from the history.${rest}`, left > 0 ? "warn" : "ok");
    tail.restart();
  };
  const title = `Clear the whole history${filters.values.vhost ? ` of vhost ${filters.values.vhost}` : ""}?`;
  const text = "This also clears channel and connection errors. Waiting messages stay in their queues, but the history no longer follows them.";
  confirm(title, "Clear history", act, { text });
}

export const messages = {
  title: () => "Messages",
  paths: (_, page) => stateOf(page).tail.paths(),
  actions: (page) => stateOf(page).tail.latest?.enabled && button("Clear history", () => clearHistory(page)),
  show(page) {
    const { filters, tail } = stateOf(page);
    tail.update();
    const failure = page.failure(tail.livePath);
    if (failure) checkSupport(page);
    const reason = unavailable(page, tail.latest);
    if (reason) return reason;
    if (!tail.latest && page.state.support !== "present") return null;
    return [
      filters.show(),
      failure
        ? emptyState("Cannot search the history.", "vhost" in filters.values && /not.found/i.test(failure) ? `Virtual host ${filters.values.vhost} does not exist.` : failure)
        : tail.latest && tail.show(() => noMessages(filters, tail.latest)),
    ];
  },
};

// Following the message's row, instead of the message, avoids decoding its body twice a second.
const rowPath = ([vhost, id]) => `${path("history", vhost)}?count=1&before=${Number(id) + 1}`;

export const message = {
  title: ([, id]) => `Message ${id ?? ""}`,
  paths: (names) => [rowPath(names)],
  badges: ({ state: { detail } }) => detail?.message && journeyBadge(detail.message),
  actions: ({ state: { detail } }) => detail?.resendButton("main"),
  show(page) {
    const [vhost, id] = page.names;
    const response = page.data(rowPath(page.names));
    if (page.failure(rowPath(page.names))) checkSupport(page);
    else if (!response) return null;
    const row = response?.messages.find((each) => String(each.id) === id);
    // A restarted broker reuses ids, so nothing that was loaded before the restart applies.
    if (!page.state.detail || (response && response.instance !== page.state.instance)) {
      Object.assign(page.state, { detail: historyDetail(page, vhost, id), instance: response?.instance });
    }
    const { detail } = page.state;
    detail.follow(row?.revision);
    return (
      unavailable(page, response) ??
      h(
        "div",
        { class: "message-list message-page" },
        detail.message && h("div", { class: "message-heading", key: "heading" }, h("span", { class: "summary" }, summary(detail.message))),
        detail.show({ isPage: true }),
      )
    );
  },
};
