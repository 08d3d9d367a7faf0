// The button that turns on the task events of a virtual host's Celery workers.

import { call, path } from "./api.js";
import { button } from "./components.js";
import { count } from "./dom.js";

const PERMANENT = "This lasts until a worker restarts. To make it permanent, use -E or set worker_send_task_events = True.";

async function enable(page, vhost) {
  if (page.state.enabling) return; // a double click
  page.set({ enabling: vhost });
  try {
    const workers = await call("POST", path("celery", vhost, "enable-events"));
    const errors = workers.filter((each) => each.error).map((each) => `Worker ${each.worker} ${each.error}.`);
    const enabled = workers.length - errors.length;
    const success = enabled > 0 && `Task events are on in ${count(enabled, "worker")}, for tasks from now on. ${PERMANENT}`;
    page.notify([success, ...errors].filter(Boolean).join(" "), errors.length === 0 ? "info" : enabled > 0 ? "warn" : "bad");
  } catch (error) {
    page.notify(`Cannot turn task events on: ${error.message}`, "bad");
  }
  page.set({ enabling: null });
}

export function enableButton(page, vhost) {
  // The broker publishes the command as the user, and declares a queue for the replies.
  if (!["configure", "write", "read"].every((access) => page.may(access, vhost))) return null;
  return button(page.state.enabling === vhost ? "Waiting for workers …" : "Turn on task events", () => enable(page, vhost), "small");
}
