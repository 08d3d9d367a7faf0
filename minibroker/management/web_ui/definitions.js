// Exports and imports the broker's definitions as a JSON file.

import { call } from "./api.js";
import { count, h } from "./dom.js";
import { button, card, dialogForm } from "./components.js";
import { icon } from "./icons.js";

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
    page.notify(`${file.name} is not valid JSON: ${error.message}`, "bad");
    return;
  }
  const parts = LISTS.filter((name) => found?.[name]?.length).map((name) => count(found[name].length, name.replace(/ies$/, "y").replace(/s$/, ""), name));
  if (parts.length === 0) {
    page.notify(`${file.name} contains no definitions.`, "warn");
    return;
  }
  dialogForm({
    title: `Import ${file.name}?`,
    text: `The file contains ${parts.join(", ")}.`,
    fields: [],
    action: "Import",
    async act() {
      page.set({ result: await call("POST", "definitions", file) });
      page.notify(`Imported ${file.name}.`, "ok");
    },
  });
}

function dropZone(page) {
  const over = (on) => (event) => {
    event.preventDefault();
    page.set({ over: on });
  };
  const ondrop = (event) => {
    over(false)(event);
    importFile(page, event.dataTransfer.files[0]);
  };
  const onchange = ({ target }) => {
    importFile(page, target.files[0]);
    target.value = ""; // so that the same file can be chosen again
  };
  return h(
    "div",
    { class: page.state.over ? "empty drop over" : "empty drop", ondragover: over(true), ondragleave: over(false), ondrop },
    h("label", { for: "file" }, "Drop a file here, or choose one."),
    h("input", { id: "file", type: "file", accept: ".json,application/json", onchange }),
  );
}

export const definitions = {
  title: () => "Definitions",
  description: "Virtual hosts, users, exchanges, queues, bindings and policies as one JSON file in RabbitMQ's format.",
  paths: () => ["whoami"],
  show(page) {
    const { result } = page.state;
    const save = () => download().catch((error) => page.notify(error.message, "bad"));
    return h(
      "div",
      { class: "columns top" },
      card(
        "Export",
        h("p", { class: "muted" }, "The file includes password hashes, but no messages."),
        h("div", { class: "bar" }, button([icon("download"), "Download definitions"], save, "main")),
      ),
      card(
        "Import",
        h("p", { class: "muted" }, "An import deletes nothing, and does not modify existing queues or exchanges."),
        dropZone(page),
        result && h("pre", null, JSON.stringify(result, null, 2)),
      ),
    );
  },
};
