// The overview: warnings, charts and the topology map, or instructions if the broker is empty.

import { charts, SAMPLES } from "./chart.js";
import { CLIENT_ERRORS } from "./client_errors.js";
import { emptyState, searchBox } from "./components.js";
import { routesByVhost } from "./dead_letters.js";
import { count, h } from "./dom.js";
import { Flow } from "./flow.js";
import { linksTable } from "./links.js";
import { enableButton } from "./task_events.js";
import { map } from "./topology.js";
import { unroutableCount, warnings } from "./warnings.js";
import { urlsOf, versionOf, welcome } from "./welcome.js";

const OVERVIEW = `overview?${SAMPLES}&control=count`;
const QUEUES =
  "queues?columns=name,vhost,type,arguments,effective_policy_definition,messages,messages_ready,messages_unacknowledged," +
  "consumers,message_stats.publish,message_stats.deliver,message_stats.deliver_no_ack,message_stats.deliver_get";
const EXCHANGES = "exchanges?columns=name,vhost,type,arguments,policy";
const BINDINGS = "bindings";
const POLICIES = "policies"; // requires the policymaker tag
const NODES = "nodes?columns=name,mem_alarm,disk_free_alarm";
const WHOAMI = "whoami";
const INACTIVE = "inactive-settings";
const UNROUTABLE = "history?outcome=unroutable&control=hide&count=200";
const FAILED = "history?outcome=failed&count=200";
const UNKNOWN_RESULTS = "celery/unknown-results";

// Searching the history slows a busy broker down, so it is searched for failures only if the broker has Celery's exchanges.
const isCeleryExchange = ({ name }) => name === "celery" || name === "celeryev" || name.endsWith(".pidbox");

// Returns the `Routes` of each virtual host, which are rebuilt only when a response has changed.
function routesOf(page, now) {
  const { state } = page;
  const responses = [QUEUES, EXCHANGES, BINDINGS, POLICIES].map((each) => page.data(each));
  if (!state.responses || responses.some((each, n) => each !== state.responses[n])) {
    const [queues, exchanges, bindings, policies = []] = responses;
    (state.flow ??= new Flow()).update(queues, now);
    Object.assign(state, { responses, vhosts: routesByVhost({ queues, exchanges, bindings, policies }) });
  }
  return state.vhosts;
}

function summary(overview) {
  const totals = overview.object_totals ?? {};
  const link = (view, noun) => h("a", { href: `#/${view}` }, count(totals[view], noun));
  const [first] = urlsOf(overview).filter(({ scheme }) => scheme.startsWith("amqp"));
  const facts = [
    versionOf(overview),
    first && h("code", null, first.url),
    link("connections", "connection"),
    link("channels", "channel"),
    link("queues", "queue"),
    count(totals.consumers, "consumer"),
  ];
  return h("ul", { class: "broker-facts", key: "summary" }, facts.filter(Boolean).map((each) => h("li", null, each)));
}

function topology(page, vhosts, now) {
  const { search = "", highlighted, unfolded = [], flow } = page.state;
  const routes = vhosts.get(page.query.get("vhost")) ?? [...vhosts.values()].sort((one, other) => other.queues.size - one.queues.size)[0];
  const context = {
    routes,
    search,
    filter: (text) => page.set({ search: text, chosenGroup: text }),
    highlighted,
    highlight: (id) => page.set({ highlighted: id }),
    unfolded,
    unfold: (id) => page.set({ unfolded: [...unfolded, id] }),
    isReceiving: (queue) => flow.isReceiving(queue, now),
  };
  return h(
    "section",
    { class: "map card", key: "map", "aria-label": "Topology" },
    h(
      "div",
      { class: "bar", key: "bar" },
      h("h2", null, "Topology"),
      vhosts.size > 1 &&
        h(
          "select",
          { "aria-label": "Virtual host", onchange: (event) => page.setQuery({ vhost: event.target.value }) },
          [...vhosts.keys()].map((each) => h("option", { value: each, selected: each === routes.vhost }, `vhost ${each}`)),
        ),
      searchBox({
        label: "Filter exchanges and queues by name",
        placeholder: "Filter by name",
        key: `search ${page.state.chosenGroup ?? ""}`,
        value: search,
        changed: (text) => page.set({ search: text }),
      }),
    ),
    map(context, page.width - 6),
  );
}

const stack = (...blocks) => h("div", { class: "stack" }, blocks);

export const overview = {
  title: () => "Overview",
  paths(_, page) {
    const hasUnroutable = unroutableCount(page.data(OVERVIEW) ?? {}) > 0;
    const hasCelery = page.data(EXCHANGES)?.some(isCeleryExchange);
    const searches = [hasUnroutable && UNROUTABLE, hasCelery && FAILED, hasCelery && UNKNOWN_RESULTS].filter(Boolean);
    return [OVERVIEW, WHOAMI, POLICIES, QUEUES, EXCHANGES, BINDINGS, NODES, INACTIVE, CLIENT_ERRORS, ...searches];
  },
  show(page) {
    const required = [OVERVIEW, QUEUES, EXCHANGES, BINDINGS];
    const absent = required.find((each) => !page.data(each));
    if (absent) return page.missing(absent, "The broker has no management API at this address.");
    const [totals, queues, exchanges] = required.map((each) => page.data(each));
    const now = performance.now();
    const vhosts = routesOf(page, now);
    const problems = warnings({
      overview: totals,
      history: page.data(UNROUTABLE),
      isLoading: !page.data(UNROUTABLE) && !page.failure(UNROUTABLE),
      errors: page.data(CLIENT_ERRORS) ?? [],
      failed: page.data(FAILED),
      unknown: (page.data(UNKNOWN_RESULTS) ?? []).map((each) => ({ ...each, control: enableButton(page, each.vhost) })),
      inactive: page.data(INACTIVE) ?? [],
      nodes: page.data(NODES) ?? [],
      vhosts: [...vhosts.values()],
      flow: page.state.flow,
      now,
    });
    if (vhosts.size === 0) return stack(problems, emptyState("You have no permissions in any virtual host."));
    if (queues.length === 0 && exchanges.every(({ name }) => name === "" || name.startsWith("amq."))) {
      const vhost = vhosts.has("/") ? "/" : [...vhosts.keys()][0];
      return stack(problems, linksTable(totals), welcome(page, totals, page.data(WHOAMI)?.name, vhost));
    }
    const retained = queues.reduce((sum, each) => sum + (each.type === "stream" ? (each.messages_ready ?? 0) : 0), 0);
    const note = retained > 0 && `Ready includes ${count(retained, "message")} that streams retain.`;
    return stack(summary(totals), problems, linksTable(totals), charts(totals.queue_totals, totals.message_stats, note), topology(page, vhosts, now));
  },
};
