// The administration views for users, permissions, virtual hosts and policies. Each is a list, with
// a dialog that adds or edits an item.

import { call, path } from "./api.js";
import { h } from "./dom.js";
import { badge, badges, button, confirm, dialogForm, nameText, pairs, readTable, table, warningList, writeTable } from "./components.js";
import { userField, vhostField } from "./pickers.js";
import { notify } from "./shell.js";

const POLICY_TARGETS = ["all", "queues", "classic_queues", "quorum_queues", "streams", "exchanges"];

const tagsOf = (user) => (Array.isArray(user?.tags) ? user.tags : (user?.tags ?? "").split(",").filter(Boolean));
const text = (field) => (each) => nameText(each[field] ?? "");
const strong = (field) => (each) => h("strong", null, text(field)(each));
const pattern = (field, empty) => (each) => (each[field] ? h("code", null, nameText(each[field])) : h("span", { class: "muted" }, empty));
const fixed = (name, title, item) => ({ name, title, value: item[name], readonly: true });
const inactiveBadge = (each) => each.minibroker_warning && badge("unsupported key", "warn", each.minibroker_warning);

// In `fields`, the parts of an item's API path are read-only once the item exists.
const KINDS = {
  users: {
    title: "Users",
    noun: "user",
    description: "A user's tags control access to the web UI and the HTTP API.",
    apiPath: (each) => path("users", each.name),
    columns: [["Name", strong("name")], ["Tags", (each) => tagsOf(each).length > 0 && badges(tagsOf(each).map((tag) => badge(tag)))]],
    fields: (each) => [
      { name: "name", title: "Name", value: each?.name, required: true, readonly: Boolean(each) },
      { name: "password", title: "Password", kind: "password", autocomplete: "new-password", hint: each ? "Leave empty to keep the current password" : "Leave empty to disable password login" },
      { name: "tags", title: "Tags", value: tagsOf(each).join(", "), hint: "Comma-separated: administrator, monitoring, policymaker, management" },
    ],
    body: ({ password, tags }, each) => {
      const old = each && { password_hash: each.password_hash, hashing_algorithm: each.hashing_algorithm };
      return { tags, ...(password ? { password } : (old ?? { password_hash: "" })) };
    },
  },
  permissions: {
    title: "Permissions",
    noun: "permission",
    description: "Patterns of the queue and exchange names that a user may configure, write to and read from.",
    apiPath: (each) => path("permissions", each.vhost, each.user),
    columns: [
      ["User", strong("user")], ["Virtual host", text("vhost")],
      ["Configure", pattern("configure", "denied")], ["Write", pattern("write", "denied")], ["Read", pattern("read", "denied")],
    ],
    fields: (each) => [
      { ...(each ? fixed("user", "User", each) : userField()), half: true },
      { ...(each ? fixed("vhost", "Virtual host", each) : vhostField()), half: true },
      { name: "configure", title: "Configure", value: each?.configure ?? ".*", hint: "Regular expressions for queue and exchange names; empty denies access" },
      { name: "write", title: "Write", value: each?.write ?? ".*" },
      { name: "read", title: "Read", value: each?.read ?? ".*" },
    ],
    body: ({ configure, write, read }) => ({ configure, write, read }),
  },
  vhosts: {
    title: "Virtual hosts",
    noun: "virtual host",
    deletedWith: " with all its exchanges, queues and messages",
    description: "Each virtual host has its own exchanges, queues and permissions.",
    apiPath: (each) => path("vhosts", each.name),
    columns: [["Name", strong("name")], ["Description", (each) => each.description || null]],
    fields: (each) => [
      { name: "name", title: "Name", value: each?.name, required: true, readonly: Boolean(each) },
      { name: "description", title: "Description", value: each?.description },
    ],
    // A PUT resets the fields that it omits, so send the current values again.
    body: ({ description }, each) => ({ description, tags: each?.tags, default_queue_type: each?.default_queue_type }),
  },
  policies: {
    title: "Policies",
    noun: "policy",
    warningsPath: "inactive-settings",
    description: "A policy applies settings, such as a TTL or a length limit, to all queues or exchanges whose names match.",
    apiPath: (each) => path("policies", each.vhost, each.name),
    columns: [
      ["Name", strong("name")], ["Virtual host", text("vhost")], ["Pattern", pattern("pattern", "any name")],
      ["Applies to", text("apply-to")], ["Priority", text("priority")], ["Definition", (each) => h("div", null, pairs(each.definition), inactiveBadge(each))],
    ],
    fields: (each) => [
      { name: "name", title: "Name", value: each?.name, required: true, readonly: Boolean(each) },
      { ...(each ? fixed("vhost", "Virtual host", each) : vhostField()), half: true },
      { name: "apply", title: "Applies to", value: each?.["apply-to"] ?? "all", choices: POLICY_TARGETS, half: true },
      { name: "pattern", title: "Pattern", value: each?.pattern, required: each?.pattern !== "", hint: "Example: ^orders\\." },
      { name: "definition", title: "Definition", value: writeTable(each?.definition), kind: "long", hint: "Example: message-ttl = 60000" },
      { name: "priority", title: "Priority", value: each?.priority ?? 0, kind: "number" },
    ],
    body: ({ pattern, apply, definition, priority }, each) => ({
      pattern, "apply-to": apply, definition: readTable(definition),
      priority: priority === String(each?.priority) ? each.priority : Number(priority),
    }),
  },
};

function edit(kind, item, existing = []) {
  dialogForm({
    title: item ? `Edit ${kind.noun}` : `Add a ${kind.noun}`,
    fields: kind.fields(item),
    action: item ? "Save" : "Add",
    act(values) {
      const apiPath = kind.apiPath(values);
      // A PUT would replace the existing item without a warning.
      if (existing.some((each) => kind.apiPath(each) === apiPath)) throw new Error(`This ${kind.noun} already exists. Edit it instead.`);
      return call("PUT", apiPath, kind.body(values, item));
    },
  });
}

// The list's numbers are rounded, so the form starts from an exact copy of the item.
async function editExisting(kind, listed) {
  try {
    const item = await call("GET", kind.apiPath(listed), undefined, { exact: true });
    if (!document.querySelector("dialog[open]")) edit(kind, item); // ignore a double click
  } catch (error) {
    notify(`Cannot edit this ${kind.noun}: ${error.message}`, "bad");
  }
}

function remove(kind, item) {
  const name = item.name ?? `of ${item.user} in ${item.vhost}`;
  confirm(`Delete ${kind.noun} ${name}${kind.deletedWith ?? ""}?`, "Delete", () => call("DELETE", kind.apiPath(item)));
}

function view(name) {
  const kind = KINDS[name];
  const buttons = (each) => [button("Edit …", () => editExisting(kind, each), "small"), button("Delete …", () => remove(kind, each), "small danger")];
  const columns = [...kind.columns.map(([title, cell]) => ({ title, cell })), { title: "", cell: buttons, class: "actions" }];
  return {
    title: () => kind.title,
    description: kind.description,
    paths: () => [name, kind.warningsPath].filter(Boolean),
    actions: (page) => page.data(name) && button(`Add a ${kind.noun} …`, () => edit(kind, undefined, page.data(name)), "main"),
    show(page) {
      const rows = page.data(name);
      if (!rows) return page.missing(name, "You do not have permission to view this.");
      return [
        table({ label: kind.title, columns, rows, key: kind.apiPath, stacked: true, empty: `No ${kind.title.toLowerCase()}.` }),
        warningList("Stored, but without effect", page.data(kind.warningsPath)),
      ];
    },
  };
}

export const users = view("users");
export const permissions = view("permissions");
export const vhosts = view("vhosts");
export const policies = view("policies");
