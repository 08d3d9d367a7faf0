// The form that declares a queue.

import { call, path } from "./api.js";
import { dialogForm, readTable } from "./components.js";
import { h, viewUrl } from "./dom.js";
import { vhostField } from "./pickers.js";
import { reviewSettings } from "./previews.js";

export function declareQueue(page) {
  const examples = ["x-message-ttl = 60000", "x-dead-letter-exchange = failed"].map((each) => h("div", { class: "mono" }, each));
  dialogForm({
    title: "Declare a queue",
    fields: [
      { name: "name", title: "Name", required: true },
      { name: "type", title: "Type", choices: ["classic", "quorum", "stream"], half: true },
      { ...vhostField(), half: true },
      { name: "durable", title: "Durable", kind: "checkbox", value: true },
      { name: "arguments", title: "Arguments", kind: "long", hint: ["One name = value per line. Examples:", examples] },
    ],
    action: "Declare",
    review: (values) => reviewSettings({ queue_arguments: readTable(values.arguments) }),
    async act({ vhost, name, type, durable, arguments: text }) {
      const body = { durable, arguments: { "x-queue-type": type, ...readTable(text) } };
      await call("PUT", path("queues", vhost, name), body);
      page.go(viewUrl("queues", vhost, name));
    },
  });
}
