// Exports and imports the broker's definitions as a JSON file.

import { call } from "./api.js";
import { count, h } from "./dom.js";
import { button, confirm } from "./components.js";

const LISTS = ["vhosts", "users", "permissions", "exchanges", "queues", "bindings", "policies", "parameters"];

async function download() {
  const found = await call("GET", "definitions");
  const url = URL.createObjectURL(new Blob([JSON.stringify(found, null, 2)], { type: "application/json" }));
  const day = new Date().toISOString().slice(0, 10);
  h("a", { href: url, download: `definitions-${day}.json` }).click();
  setTimeout(() => URL.revokeObjectURL(url), 1000);
}

async function importFile(page, file) {
  if (!file) return;
  let found;
  try {
    found = JSON.parse(await file.text());
  } catch (error) {
    page.notify(`${file.name} is not valid JSON: ${error.message}`);
    return;
  }
  const parts = LISTS.filter((name) => found[name]?.length).map((name) => `${count(found[name].length)} ${name}`);
  if (parts.length === 0) {
    page.notify(`${file.name} contains no definitions.`);
    return;
  }
  confirm(`Import ${parts.join(", ")} from ${file.name}?`, "Import", async () => {
    const response = await call("POST", "definitions", file);
    page.set({ result: response });
    page.notify(`Imported ${file.name}.`);
  });
}

export const definitions = {
  title: () => "Definitions",
  paths: () => ["whoami"],
  show(page) {
    const over = (on) => (event) => {
      event.preventDefault();
      page.set({ over: on });
    };
    return [
      h("p", null, "Export or import virtual hosts, users, exchanges, queues, bindings and policies as one file in RabbitMQ's format. Messages are not included."),
      h("div", { class: "bar" }, button("Download definitions", () => download().catch((error) => page.notify(error.message)), "main")),
      h(
        "div",
        {
          class: page.state.over ? "drop over" : "drop",
          ondragover: over(true),
          ondragleave: over(false),
          ondrop: (event) => {
            over(false)(event);
            importFile(page, event.dataTransfer.files[0]);
          },
        },
        h("label", { for: "file" }, "Drop a file here to import it, or choose one: "),
        h("input", { id: "file", type: "file", accept: ".json,application/json", onchange: (event) => importFile(page, event.target.files[0]) }),
      ),
      page.state.result && h("pre", null, JSON.stringify(page.state.result, null, 2)),
    ];
  },
};
