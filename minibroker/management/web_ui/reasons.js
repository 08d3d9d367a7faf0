// Translates the codes and Erlang terms in the HTTP API's errors, which are RabbitMQ's, into plain text.

const TYPES = { signedint: "a number", long: "a number", double: "a number", longstr: "text", bool: "true or false", array: "a list", table: "a table", void: "null" };

const typeText = (type) => TYPES[type] ?? `of the type ${type}`;

// Each rule is a pattern and its replacement. All rules apply, in this order.
const RULES = [
  [/^(Not_Authorized|Login failed)$/, "Login failed. Check the user name and the password."],
  [/^Not management user$/, "Login failed. The web UI requires a user with the management tag."],
  [/^Not (administrator|policymaker) user$/, "This requires a user with the $1 tag."],
  [/^Not monitor user$/, "This requires a user with the monitoring tag."],
  [/^Not Found$/, "The object does not exist. It may have been deleted."],
  [/^(vhost|user|exchange|queue)_not_found$/, "The $1 does not exist."],
  [/^vhost_or_user_not_found$/, "The virtual host or the user does not exist."],
  [/^text: /, ""], // the API's field for an edited body
  [/^not_json$/, "The content is not a JSON object."],
  [/^(320|402|50[1-6]|530|54[01]) /, ""], // the reply code of a connection error
  [/^(\d{3} )?[A-Z]+(_[A-Z]+)+ - /, ""], // the name of a reply code
  [/\{unacceptable_type,(\w+)\}/, (_, type) => `the value cannot be ${typeText(type)}`],
  [/^invalid type '(\w+)' for (arg .*)/, (_, type, where) => `invalid ${where}: the value cannot be ${typeText(type)}`],
  [/ of type '(\w+)'/g, (_, type) => ` (${typeText(type)})`],
  [/"expected integer, got (\w+)"/, (_, type) => `the value must be an integer, not ${type === "double" ? "a decimal number" : typeText(type)}`],
  [/\{unacceptable_type_in_header,"(\w+)",\w+\}/, "the $1 header must be a list"],
  [/\{value_negative,-?\d+\}/, "the value cannot be negative"],
  [/\{value_zero,0\}/, "the value cannot be 0"],
  [/\{(value_too_large|max_value_exceeded),(\d+)\}/, "$2 is too large"],
  [/: (no_integer|\{leftover_string,".*"\})$/, ": the value must be an integer"],
  [/\{delivery_mode_unknown,\d+\}/, "delivery_mode must be 1 or 2"],
  [/^\[(\{key_missing,\w+\},?)+\]$/, (terms) => `Missing fields: ${terms.match(/\w+(?=\})/g).join(", ")}`],
  [/: invalid_overflow$/, ": the value must be drop-head, reject-publish or reject-publish-dlx"],
  [/: invalid_dlx_strategy$/, ": the value must be at-most-once or at-least-once"],
  [/: invalid_max_age$/, ": the value must be a number with a unit, such as 7D or 12h"],
  [/: invalid_queue_locator_arg$/, ": the value must be client-local or balanced"],
  [/: routing_key_but_no_dlx_defined$/, ": it requires x-dead-letter-exchange"],
  [/^(invalid arg .*: )([a-z]+(?:_[a-z]+)+)$/, (_, start, atom) => start + atom.replaceAll("_", " ")],
];

// `body` is the parsed body of an error response, if it is JSON.
export function reasonText(status, body) {
  const reason = body?.reason ?? body?.error;
  if (!reason) return `The broker could not handle the request (HTTP status ${status}).`;
  const text = typeof reason === "string" ? reason : JSON.stringify(reason);
  return RULES.reduce((result, [pattern, replacement]) => result.replace(pattern, replacement), text);
}
