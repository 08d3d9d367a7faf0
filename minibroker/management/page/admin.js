// The administration views for users, permissions, virtual hosts and policies. Each is a list with
// a form below it, which adds an item or edits the selected one.

import { call, path } from "./api.js";
import { h } from "./dom.js";
import { button, confirm, form, readTable, table, writeTable } from "./components.js";

const listOf = (value) => (Array.isArray(value) ? value.join(", ") : (value ?? ""));

const KINDS = {
  users: {
    title: "Users",
    noun: "user",
    apiPath: (each) => path("users", each.name),
    columns: [["Name", "name"], ["Tags", (each) => listOf(each.tags)]],
    fields: (each) => [
      { name: "name", title: "Name", value: each?.name, required: true },
      { name: "password", title: "Password", kind: "password", hint: each ? "Leave empty to keep the current password" : "Leave empty to disable password login" },
      { name: "tags", title: "Tags", value: listOf(each?.tags), hint: "Comma-separated: administrator, monitoring, policymaker, management" },
    ],
    body: ({ password, tags }, each) => {
      const old = each && { password_hash: each.password_hash, hashing_algorithm: each.hashing_algorithm };
      return { tags, ...(password ? { password } : (old ?? { password_hash: "" })) };
    },
  },
  permissions: {
    title: "Permissions",
    noun: "permission",
    apiPath: (each) => path("permissions", each.vhost, each.user),
    columns: [["User", "user"], ["Virtual host", "vhost"], ["Configure", "configure"], ["Write", "write"], ["Read", "read"]],
    fields: (each) => [
      { name: "user", title: "User", value: each?.user, required: true },
      { name: "vhost", title: "Virtual host", value: each?.vhost ?? "/", required: true },
      { name: "configure", title: "Configure", value: each?.configure ?? ".*", hint: "Regular expressions for queue and exchange names; empty denies access" },
      { name: "write", title: "Write", value: each?.write ?? ".*" },
      { name: "read", title: "Read", value: each?.read ?? ".*" },
    ],
    body: ({ configure, write, read }) => ({ configure, write, read }),
  },
  vhosts: {
    title: "Virtual hosts",
    noun: "virtual host",
    apiPath: (each) => path("vhosts", each.name),
    columns: [["Name", "name"], ["Description", "description"]],
    fields: (each) => [
      { name: "name", title: "Name", value: each?.name, required: true },
      { name: "description", title: "Description", value: each?.description },
    ],
    // A PUT resets the fields that it omits, so send the current values again.
    body: ({ description }, each) => ({ description, tags: each?.tags, default_queue_type: each?.default_queue_type }),
  },
  policies: {
    title: "Policies",
    noun: "policy",
    apiPath: (each) => path("policies", each.vhost, each.name),
    columns: [
      ["Name", "name"], ["Virtual host", "vhost"], ["Pattern", "pattern"], ["Applies to", "apply-to"],
      ["Definition", (each) => JSON.stringify(each.definition)], ["Priority", "priority"],
    ],
    fields: (each) => [
      { name: "name", title: "Name", value: each?.name, required: true },
      { name: "vhost", title: "Virtual host", value: each?.vhost ?? "/", required: true },
      { name: "pattern", title: "Pattern", value: each?.pattern, required: true, hint: "Example: ^orders\\." },
      { name: "apply", title: "Applies to", value: each?.["apply-to"] ?? "all", choices: ["all", "queues", "exchanges"] },
      { name: "definition", title: "Definition", value: writeTable(each?.definition), kind: "long", hint: "Example: message-ttl = 60000" },
      { name: "priority", title: "Priority", value: each?.priority ?? 0, kind: "number" },
    ],
    body: ({ pattern, apply, definition, priority }) => ({
      pattern, "apply-to": apply, definition: readTable(definition), priority: Number(priority),
    }),
  },
};

function view(name) {
  const kind = KINDS[name];
  const columns = kind.columns.map(([title, field]) => ({
    title,
    cell: (each) => (typeof field === "string" ? String(each[field] ?? "") : field(each)),
  }));
  return {
    title: () => kind.title,
    paths: () => [name],
    show(page) {
      const found = page.data(name);
      if (!found) return page.missing(name, "You do not have permission to view this.");
      const { selected = null, formVersion = 0 } = page.state;
      const edit = (each) => page.set({ selected: each, formVersion: formVersion + 1 });
      const remove = (each) =>
        confirm(`Delete ${kind.noun} ${each.name ?? `of ${each.user} in ${each.vhost}`}?`, "Delete", () => call("DELETE", kind.apiPath(each)));
      const actions = {
        title: "",
        cell: (each) => h("div", { class: "bar" }, button("Edit", () => edit(each)), button("Delete …", () => remove(each), "danger")),
      };
      return [
        table({ columns: [...columns, actions], rows: found, key: kind.apiPath, empty: "none" }),
        h("h2", null, selected ? `Edit ${kind.noun}` : `Add a ${kind.noun}`),
        form({
          key: `${name} ${formVersion}`,
          fields: kind.fields(selected),
          action: selected ? "Save" : "Add",
          extra: selected && button("Cancel", () => edit(null)),
          async act(values) {
            await call("PUT", kind.apiPath(values), kind.body(values, selected));
            edit(null);
          },
        }),
      ];
    },
  };
}

export const users = view("users");
export const permissions = view("permissions");
export const vhosts = view("vhosts");
export const policies = view("policies");
