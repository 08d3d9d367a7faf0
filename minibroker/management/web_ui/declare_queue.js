// The form that declares a queue.

import { call, path } from "./api.js";
import { dialogForm, readTable } from "./components.js";
import { viewUrl } from "./dom.js";
import { vhostField } from "./pickers.js";

export function declareQueue(page) {
  dialogForm({
    title: "Declare a queue",
    fields: [
      { name: "name", title: "Name", required: true },
      { name: "type", title: "Type", choices: ["classic", "quorum", "stream"], half: true },
      { ...vhostField(), half: true },
      { name: "durable", title: "Durable", kind: "checkbox", value: true },
      { name: "arguments", title: "Arguments", kind: "long", hint: "Example: x-message-ttl = 60000" },
    ],
    action: "Declare",
    async act({ vhost, name, type, durable, arguments: text }) {
      const body = { durable, arguments: { "x-queue-type": type, ...readTable(text) } };
      await call("PUT", path("queues", vhost, name), body);
      page.go(viewUrl("queues", vhost, name));
    },
  });
}
