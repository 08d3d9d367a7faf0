// The dialog for publishing a new message.

import { call, path } from "./api.js";
import { exchangeName } from "./dom.js";
import { dialogForm, readTable } from "./components.js";
import { stringifyJson } from "./json.js";

const INTEGER_PROPERTIES = ["delivery_mode", "priority", "timestamp"];
export const PROPERTIES = [
  "content_type", "content_encoding", "message_id", "correlation_id", "reply_to", "type", "app_id", "user_id", "cluster_id", "expiration",
  ...INTEGER_PROPERTIES,
];
export const TABLE_HINT = "One name = value per line, or a JSON object";

// Parses the properties in a form field. The API would silently ignore a misspelled name.
export function readProperties(text) {
  const entries = Object.entries(readTable(text)).map(([name, value]) => {
    if (!PROPERTIES.includes(name)) throw new Error(`"${name}" is not a message property. The properties are ${PROPERTIES.join(", ")}.`);
    return [name, typeof value === "string" || INTEGER_PROPERTIES.includes(name) ? value : stringifyJson(value)];
  });
  return Object.fromEntries(entries);
}

export async function publish(page, vhost, exchange, message) {
  const { routed } = await call("POST", path("exchanges", vhost, exchange || "amq.default", "publish"), message);
  if (routed) page.notify("Published.", "ok");
  else page.notify("Published, but not routed to any queue.", "warn");
}

export function publishForm(page, vhost, { exchange = "", key = "" }) {
  dialogForm({
    title: `Publish to ${exchangeName(exchange)}`,
    fields: [
      { name: "key", title: "Routing key", value: key },
      { name: "payload", title: "Body", kind: "long", rows: 6 },
      { name: "type", title: "Content type" },
      { name: "persistent", title: "Persistent", kind: "checkbox", value: true },
      { name: "headers", title: "Headers", kind: "long", half: true, hint: TABLE_HINT },
      { name: "others", title: "Properties", kind: "long", half: true, hint: "Example: correlation_id = 7" },
    ],
    wide: true,
    action: "Publish",
    act(found) {
      const properties = { delivery_mode: found.persistent ? 2 : 1, ...readProperties(found.others) };
      if (found.type) properties.content_type = found.type;
      const headers = readTable(found.headers);
      if (Object.keys(headers).length) properties.headers = headers;
      return publish(page, vhost, exchange, { routing_key: found.key, payload: found.payload, payload_encoding: "string", properties });
    },
  });
}
