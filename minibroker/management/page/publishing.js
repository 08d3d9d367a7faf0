// The dialog for publishing a message.

import { call, path } from "./api.js";
import { exchangeName } from "./dom.js";
import { dialogForm, readTable, writeTable } from "./components.js";

const DEDICATED_FIELDS = ["content_type", "delivery_mode", "headers"];

export function publishForm(page, vhost, { exchange = "", key = "", properties = {}, payload = "", encoding = "string" }) {
  const others = Object.fromEntries(Object.entries(properties).filter(([name]) => !DEDICATED_FIELDS.includes(name)));
  dialogForm({
    title: `Publish to ${exchangeName(exchange)}`,
    fields: [
      { name: "key", title: "Routing key", value: key },
      { name: "payload", title: encoding === "base64" ? "Body (base64)" : "Body", value: payload, kind: "long" },
      { name: "type", title: "Content type", value: properties.content_type ?? "" },
      { name: "persistent", title: "Persistent", kind: "checkbox", value: properties.delivery_mode !== 1 },
      { name: "headers", title: "Headers", value: writeTable(properties.headers), kind: "long", hint: "One name = value per line, or a JSON object" },
      { name: "others", title: "Properties", value: writeTable(others), kind: "long", hint: "Example: correlation_id = 7" },
    ],
    action: "Publish",
    async act(found) {
      const sent = { ...readTable(found.others), delivery_mode: found.persistent ? 2 : 1 };
      for (const name of Object.keys(sent)) {
        if (!["delivery_mode", "priority", "timestamp"].includes(name)) sent[name] = String(sent[name]);
      }
      if (found.type) sent.content_type = found.type;
      const headers = readTable(found.headers);
      if (Object.keys(headers).length) sent.headers = headers;
      const apiPath = path("exchanges", vhost, exchange || "amq.default");
      const body = { routing_key: found.key, payload: found.payload, payload_encoding: encoding, properties: sent };
      const { routed } = await call("POST", `${apiPath}/publish`, body);
      page.notify(routed ? "Published." : "Published, but not routed to any queue.");
    },
  });
}
