// Exports and imports the broker's definitions as a JSON file.

import { call } from "./api.js";
import { count, h } from "./dom.js";
import { actionButton, callout, card, dialogForm, itemList, warningList } from "./components.js";
import { icon } from "./icons.js";
import { stringifyJson } from "./json.js";
import { LOSSES, preview } from "./previews.js";

const LISTS = ["vhosts", "users", "permissions", "topic_permissions", "exchanges", "queues", "bindings", "policies", "parameters", "global_parameters"];
const REPORT = "?changes=true";
const NO_PREVIEW =
  "RabbitMQ cannot preview an import. Users, permissions, policies and parameters with the same names are overwritten, " +
  "and a policy with a length limit may drop messages immediately.";

async function download() {
  const found = await call("GET", "definitions", undefined, { exact: true });
  const url = URL.createObjectURL(new Blob([stringifyJson(found, { newline: "\n" })], { type: "application/json" }));
  const day = new Date().toISOString().slice(0, 10);
  h("a", { href: url, download: `definitions-${day}.json` }).click();
  setTimeout(() => URL.revokeObjectURL(url), 1000);
}

// Lists the changes of an import.
function report(changes) {
  const list = (name) =>
    changes[name].length > 0 &&
    h("details", null, h("summary", null, `${count(changes[name].length, "item")} ${name}`), itemList(changes[name]));
  const lists = ["created", "changed", "removed"].map(list).filter(Boolean);
  return h(
    "div",
    { class: "import-report" },
    warningList("Removes messages", changes.losses),
    warningList("Left out", changes.left_out),
    warningList("Stored, but without effect", changes.inactive),
    lists.length > 0 ? lists : h("p", { class: "muted" }, "No changes."),
  );
}

// Lists what an import would overwrite, remove and skip. Throws an error if the file must not be imported.
async function reviewImport(file) {
  const changes = await preview("POST", "definitions-preview", file);
  if (!changes) return callout("warn", NO_PREVIEW);
  if (changes.removes_last_administrator) throw new Error("it would leave no administrator who can log in.");
  const { losses = [], changed, left_out: leftOut, inactive } = changes;
  const lists = [
    warningList(LOSSES, losses),
    warningList("Will be overwritten", changed),
    warningList("Will be left out", leftOut),
    warningList("Will be stored, but without effect", inactive),
  ];
  return lists.some(Boolean) && h("div", { key: JSON.stringify([losses.length, changed, leftOut]) }, lists);
}

function describeList(name, items) {
  const plural = name.replace("_", " ");
  return count(items.length, plural.replace(/ies$/, "y").replace(/s$/, ""), plural);
}

async function importFile(page, file) {
  if (!file) return;
  let found;
  let text = "";
  try {
    text = await file.text();
    found = JSON.parse(text);
  } catch (error) {
    const cause = text.includes("\0") ? "it may be UTF-16 or compressed. Save it as plain UTF-8." : error.message;
    page.notify(`${file.name} is not valid JSON: ${cause}`, "bad");
    return;
  }
  const parts = LISTS.filter((name) => found?.[name]?.length).map((name) => describeList(name, found[name]));
  if (parts.length === 0) {
    page.notify(`${file.name} contains no definitions.`, "warn");
    return;
  }
  let reviewed;
  try {
    reviewed = await reviewImport(file);
  } catch (error) {
    page.notify(`Cannot import ${file.name}: ${error.message}`, "bad");
    return;
  }
  dialogForm({
    title: `Import ${file.name}?`,
    text: `The file contains ${parts.join(", ")}.`,
    reviewed,
    review: () => reviewImport(file),
    wide: Boolean(reviewed),
    fields: [],
    action: "Import",
    async act() {
      const changes = await call("POST", `definitions${REPORT}`, file); // null from RabbitMQ
      page.set({ result: changes && { name: file.name, changes } });
      const warnings = [changes?.losses, changes?.left_out, changes?.inactive].flatMap((each) => each ?? []).length;
      if (warnings) page.notify(`Imported ${file.name}, with ${count(warnings, "warning")}.`, "warn");
      else page.notify(`Imported ${file.name}.`, "ok");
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
    const cards = h(
      "div",
      { class: "columns top" },
      card(
        "Export",
        h("p", { class: "muted" }, "The file includes password hashes, but no messages."),
        h("div", { class: "bar" }, actionButton(page, [icon("download"), "Download definitions"], download, "main")),
      ),
      card(
        "Import",
        h("p", { class: "muted" }, "An import overwrites users, permissions and policies with the same names, but not queues or exchanges. You confirm it first."),
        dropZone(page),
      ),
    );
    return [cards, result && [h("h2", null, `Import of ${result.name}`), report(result.changes)]];
  },
};
