// The administration views for users, permissions, virtual hosts and policies. Each is a list, with
// a dialog that adds or edits an item.

import { call, path } from "./api.js";
import { count, h, viewUrl } from "./dom.js";
import { actionButton, badge, badges, button, confirm, dialogForm, nameLink, nameText, pairs, readTable, table, warningList, writeTable } from "./components.js";
import { userField, vhostField } from "./pickers.js";
import { reviewPolicy, reviewSettings } from "./previews.js";

const POLICY_TARGETS = ["all", "queues", "classic_queues", "quorum_queues", "streams", "exchanges"];
const POLICY_QUEUES = "queues?columns=name,vhost,policy";
const MAX_LINKS = 5;

const tagsOf = (user) => (Array.isArray(user?.tags) ? user.tags : (user?.tags ?? "").split(",").map((tag) => tag.trim()).filter(Boolean));
const isAdministrator = (user) => tagsOf(user).includes("administrator");
const text = (field) => (each) => nameText(each[field] ?? "");
const strong = (field) => (each) => h("strong", null, text(field)(each));
const pattern = (field, empty) => (each) => (each[field] ? h("code", null, nameText(each[field])) : h("span", { class: "muted" }, empty));
const fixed = (name, title, item) => ({ name, title, value: item[name], readonly: true });
const inactiveBadge = (each) => each.minibroker_warning && badge("unsupported key", "warn", each.minibroker_warning);

// The HTTP API allows this lockout, as RabbitMQ's does.
async function ensureAdministratorRemains(name) {
  const administrators = (await call("GET", "users")).filter(isAdministrator);
  const canTakeOver = (each) => each.name !== name && each.password_hash && !each.name.includes(":");
  if (administrators.some((each) => each.name === name) && !administrators.some(canTakeOver)) {
    throw new Error(`${name} is the last administrator who can log in. First give another user the administrator tag and a password.`);
  }
}

async function reviewUser(user, old) {
  if (old && !isAdministrator(user)) await ensureAdministratorRemains(user.name);
  const newTags = tagsOf(user).filter((tag) => !tagsOf(old).includes(tag));
  return reviewSettings({ user: { name: old ? "" : user.name, tags: newTags } });
}

function queuesOf(policy, page) {
  const queues = page.data(POLICY_QUEUES)?.filter((each) => each.vhost === policy.vhost && each.policy === policy.name);
  if (!queues) return null;
  if (queues.length === 0) return h("span", { class: "muted" }, "none");
  const links = h("ul", { class: "pairs" }, queues.map((each) => h("li", null, nameLink(each.name, viewUrl("queues", each.vhost, each.name)))));
  return queues.length > MAX_LINKS ? h("details", null, h("summary", { class: "nowrap" }, count(queues.length, "queue")), links) : links;
}

// In `fields`, the parts of an item's API path are read-only once the item exists.
// `review(values, item)` and `reviewDeletion(item)` are reviews as in `form`, and throw to forbid the change.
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
    review: reviewUser,
    reviewDeletion: (each) => ensureAdministratorRemains(each.name),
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
    async reviewDeletion({ name }) {
      const queues = await call("GET", `${path("queues", name)}?columns=messages`);
      const messages = queues.reduce((sum, each) => sum + (each.messages ?? 0), 0);
      return h("p", { key: queues.length }, `It has ${count(queues.length, "queue")} with ${count(messages, "message")}.`);
    },
    // A PUT resets the fields that it omits, so send the current values again.
    body: ({ description }, each) => ({ description, tags: each?.tags, default_queue_type: each?.default_queue_type }),
  },
  policies: {
    title: "Policies",
    noun: "policy",
    tag: "policymaker", // other users can read the list
    queuesPath: POLICY_QUEUES,
    warningsPath: "inactive-settings",
    description: "A policy applies settings, such as a TTL or a length limit, to all queues or exchanges whose names match.",
    apiPath: (each) => path("policies", each.vhost, each.name),
    columns: [
      ["Name", strong("name")], ["Virtual host", text("vhost")], ["Pattern", pattern("pattern", "any name")],
      ["Applies to", text("apply-to")], ["Priority", text("priority")], ["Definition", (each) => h("div", null, pairs(each.definition), inactiveBadge(each))],
      ["Queues", queuesOf],
    ],
    fields: (each) => [
      { name: "name", title: "Name", value: each?.name, required: true, readonly: Boolean(each) },
      { ...(each ? fixed("vhost", "Virtual host", each) : vhostField()), half: true },
      { name: "apply", title: "Applies to", value: each?.["apply-to"] ?? "all", choices: POLICY_TARGETS, half: true },
      { name: "pattern", title: "Pattern", value: each?.pattern, required: each?.pattern !== "", hint: "Example: ^orders\\." },
      { name: "definition", title: "Definition", value: writeTable(each?.definition), kind: "long", hint: "Example: message-ttl = 60000" },
      { name: "priority", title: "Priority", value: each?.priority ?? 0, kind: "number" },
    ],
    review: (values, each) => reviewPolicy(values, KINDS.policies.body(values, each)),
    reviewDeletion: reviewPolicy,
    body: ({ pattern, apply, definition, priority }, each) => ({
      pattern, "apply-to": apply, definition: readTable(definition),
      priority: priority === String(each?.priority) ? each.priority : Number(priority),
    }),
  },
};

// The list's numbers are rounded, so forms use an exact copy of an item. Returns null if it does not exist.
async function load(kind, item) {
  try {
    return await call("GET", kind.apiPath(item), undefined, { exact: true });
  } catch (error) {
    if (error.status === 404) return null;
    throw error;
  }
}

async function loadExisting(kind, item) {
  const found = await load(kind, item);
  if (!found) throw new Error(`This ${kind.noun} no longer exists.`);
  return found;
}

// Returns the current item, and the form's values with the changes that others have made since it showed `item`.
async function withOtherChanges(kind, item, values) {
  if (!item) return [values];
  const current = await loadExisting(kind, item);
  const merged = { ...values };
  const [shown, latest] = [item, current].map((each) => kind.fields(each).map(({ value }) => String(value ?? "")));
  for (const [at, { name, title }] of kind.fields(item).entries()) {
    if (shown[at] === latest[at]) continue;
    if (values[name] !== shown[at]) throw new Error(`Someone else has changed the field ${title} in the meantime. Open the form again.`);
    merged[name] = latest[at];
  }
  return [merged, current];
}

function edit(kind, item) {
  dialogForm({
    title: item ? `Edit ${kind.noun}` : `Add a ${kind.noun}`,
    fields: kind.fields(item),
    action: item ? "Save" : "Add",
    async review(values) {
      // A PUT would replace the existing item without a warning.
      if (!item && (await load(kind, values))) throw new Error(`This ${kind.noun} already exists. Edit it instead.`);
      return kind.review?.(...(await withOtherChanges(kind, item, values)));
    },
    async act(values) {
      await call("PUT", kind.apiPath(values), kind.body(...(await withOtherChanges(kind, item, values))));
    },
  });
}

async function remove(kind, item) {
  const name = item.name ?? `of ${item.user} in ${item.vhost}`;
  const review = () => kind.reviewDeletion?.(item);
  const act = () => call("DELETE", kind.apiPath(item));
  confirm(`Delete ${kind.noun} ${name}${kind.deletedWith ?? ""}?`, "Delete", act, { review, reviewed: await review() });
}

function view(name) {
  const kind = KINDS[name];
  const mayChange = (page) => page.may(kind.tag ?? "administrator");
  const buttons = (page) => (each) => [
    actionButton(page, "Edit …", async () => edit(kind, await loadExisting(kind, each)), "small"),
    actionButton(page, "Delete …", () => remove(kind, each), "small danger"),
  ];
  return {
    title: () => kind.title,
    description: kind.description,
    paths: () => [name, kind.warningsPath, kind.queuesPath].filter(Boolean),
    actions: (page) => mayChange(page) && button(`Add a ${kind.noun} …`, () => edit(kind), "main"),
    show(page) {
      const rows = page.data(name);
      if (!rows) return page.missing(name, "You do not have permission to view this.");
      const columns = kind.columns.map(([title, cell]) => ({ title, cell: (each) => cell(each, page) }));
      if (mayChange(page)) columns.push({ title: "", cell: buttons(page), class: "actions" });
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
