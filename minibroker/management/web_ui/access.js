// The rights of the logged-in user, which decide the views and buttons that the web UI offers.

export const WHOAMI = "whoami";
export const ACCESS = "whoami/access";

const TAGS = ["administrator", "policymaker", "monitoring"];

// RabbitMQ before 3.9 lists the tags in one string.
export function hasTag(user, tag) {
  const tags = String(user?.tags).split(",");
  return tags.includes(tag) || tags.includes("administrator");
}

export const isTag = (right) => TAGS.includes(right);

// `rows` is the response for `ACCESS`. RabbitMQ has none, so its users are offered everything.
export function hasAccess(rows, access, vhost, name) {
  if (!rows) return true;
  const covers = (denied) => denied !== "all" && (name === undefined || !denied.includes(name || "amq.default"));
  return rows.some((each) => (vhost === undefined || each.vhost === vhost) && covers(each.denied[access]));
}
