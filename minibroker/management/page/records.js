// The administration views for users, permissions, virtual hosts and policies. Each is a list with
// a form below it, which adds an item or edits the selected one.

import { call, path } from "./api.js";
import { h } from "./dom.js";
import { button, confirm, form, readTable, table, writeTable } from "./parts.js";

const listOf = (value) => (Array.isArray(value) ? value.join(", ") : (value ?? ""));

const KINDS = {
  users: {
    title: "Users",
    one: "user",
    where: (each) => path("users", each.name),
    columns: [["Name", "name"], ["Tags", (each) => listOf(each.tags)]],
    fields: (each) => [
      { name: "name", title: "Name", value: each?.name, wanted: true },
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
    one: "permission",
    where: (each) => path("permissions", each.vhost, each.user),
    columns: [["User", "user"], ["Virtual host", "vhost"], ["Configure", "configure"], ["Write", "write"], ["Read", "read"]],
    fields: (each) => [
      { name: "user", title: "User", value: each?.user, wanted: true },
      { name: "vhost", title: "Virtual host", value: each?.vhost ?? "/", wanted: true },
      { name: "configure", title: "Configure", value: each?.configure ?? ".*", hint: "Regular expressions for queue and exchange names; empty denies access" },
      { name: "write", title: "Write", value: each?.write ?? ".*" },
      { name: "read", title: "Read", value: each?.read ?? ".*" },
    ],
    body: ({ configure, write, read }) => ({ configure, write, read }),
  },
  vhosts: {
    title: "Virtual hosts",
    one: "virtual host",
    where: (each) => path("vhosts", each.name),
    columns: [["Name", "name"], ["Description", "description"]],
    fields: (each) => [
      { name: "name", title: "Name", value: each?.name, wanted: true },
      { name: "description", title: "Description", value: each?.description },
    ],
    // A PUT resets the fields that it omits, so send the current values again.
    body: ({ description }, each) => ({ description, tags: each?.tags, default_queue_type: each?.default_queue_type }),
  },
  policies: {
    title: "Policies",
    one: "policy",
    where: (each) => path("policies", each.vhost, each.name),
    columns: [
      ["Name", "name"], ["Virtual host", "vhost"], ["Pattern", "pattern"], ["Applies to", "apply-to"],
      ["Definition", (each) => JSON.stringify(each.definition)], ["Priority", "priority"],
    ],
    fields: (each) => [
      { name: "name", title: "Name", value: each?.name, wanted: true },
      { name: "vhost", title: "Virtual host", value: each?.vhost ?? "/", wanted: true },
      { name: "pattern", title: "Pattern", value: each?.pattern, wanted: true, hint: "Example: ^orders\\." },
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
      const found = page.answer(name);
      if (!found) return page.missing(name, "You do not have permission to view this.");
      const { chosen = null, turn = 0 } = page.state;
      const change = (each) => page.set({ chosen: each, turn: turn + 1 });
      const remove = (each) =>
        confirm(`Delete ${kind.one} ${each.name ?? `of ${each.user} in ${each.vhost}`}?`, "Delete", () => call("DELETE", kind.where(each)));
      const acts = {
        title: "",
        cell: (each) => h("div", { class: "bar" }, button("Edit", () => change(each)), button("Delete …", () => remove(each), "danger")),
      };
      return [
        table({ columns: [...columns, acts], rows: found, key: kind.where, empty: "none" }),
        h("h2", null, chosen ? `Edit ${kind.one}` : `Add a ${kind.one}`),
        form({
          key: `${name} ${turn}`,
          fields: kind.fields(chosen),
          action: chosen ? "Save" : "Add",
          extra: chosen && button("Cancel", () => change(null)),
          async act(said) {
            await call("PUT", kind.where(said), kind.body(said, chosen));
            change(null);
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
