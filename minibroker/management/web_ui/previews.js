// The broker's previews of a change, as content for a form's `review`.

import { call, path } from "./api.js";
import { callout, itemList, nameText, warningList } from "./components.js";
import { count, h } from "./dom.js";

const MAX_NAMES = 50;
export const LOSSES = "Messages will be removed, and more if the queues grow";

// Calls one of MiniBroker's preview endpoints. Returns null for RabbitMQ, which has none.
export async function preview(method, apiPath, body) {
  try {
    return await call(method, apiPath, body);
  } catch (error) {
    if (error.status === 405) return null;
    throw error;
  }
}

// Warns of the parts of {queue_arguments, user} that would have no effect.
export async function reviewSettings(settings) {
  return warningList("Will be stored, but without effect", await preview("POST", "inactive-settings-preview", settings));
}

function queueList(title, items, total = items.length) {
  const more = total > MAX_NAMES ? [`and ${count(total - MAX_NAMES)} more`] : [];
  return total > 0 && callout("info", h("strong", null, title), itemList([...items.slice(0, MAX_NAMES), ...more]));
}

// Lists the queues that saving a policy affects, and their losses. Without `body`, it does so for a deletion.
export async function reviewPolicy({ vhost, name, pattern }, body) {
  const found = await preview(body ? "PUT" : "DELETE", path("policies-preview", vhost, name), body);
  if (!found) return body?.["apply-to"] !== "exchanges" && reviewOnRabbitMQ(vhost, pattern);
  const { queues } = found;
  const losses = queues.flatMap((queue) => queue.losses.map((loss) => ["Queue ", h("b", null, nameText(queue.name)), ` ${loss}.`]));
  const applied = ({ policy }) => policy !== name && ` (${policy === null ? "no policy" : `policy ${policy}`} will apply)`;
  const key = JSON.stringify(queues.flatMap((queue) => queue.losses.map(() => queue.name)));
  return (
    queues.length > 0 &&
    h(
      "div",
      { key },
      warningList(LOSSES, losses),
      queueList(`Matches or affects ${count(queues.length, "queue")}`, queues.map((queue) => [nameText(queue.name), applied(queue)])),
    )
  );
}

// RabbitMQ can filter queues by a pattern, but not by the other rules of policies.
async function reviewOnRabbitMQ(vhost, pattern) {
  const query = new URLSearchParams({ name: pattern, use_regex: true, page: 1, page_size: MAX_NAMES, columns: "name,messages" });
  const { items, filtered_count: total } = await call("GET", `${path("queues", vhost)}?${query}`);
  const describe = ({ name, messages }) => [nameText(name), messages !== undefined && ` (${count(messages, "message")})`];
  return h(
    "div",
    { key: "rabbitmq" },
    callout("warn", "RabbitMQ cannot preview this change. If a queue gets a lower length limit, it may drop messages immediately."),
    queueList(`Ignoring case, type and priority, the pattern matches ${count(total, "queue")}`, items.map(describe), total),
  );
}
