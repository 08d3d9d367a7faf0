// Form fields that list the broker's users and virtual hosts. Each call requests the names again.

import { getWhenReachable } from "./api.js";
import { notify } from "./shell.js";

// Returns the names at an API path. `given` comes from a link, and is listed even if it does not exist.
async function namesAt(apiPath, given) {
  let names = [];
  try {
    names = (await getWhenReachable(`${apiPath}?columns=name&sort=name`)).map((each) => each.name);
  } catch (error) {
    notify(`Cannot list the ${apiPath}: ${error.message}`, "bad");
  }
  return given && !names.includes(given) ? [given, ...names] : names;
}

function withEmptyChoice(text, apiPath, given) {
  const choices = (names) => [["", text], ...names];
  return { value: given ?? "", choices: choices(given ? [given] : []), loaded: namesAt(apiPath, given).then(choices) };
}

// Selects `given`, or else "/", or else the user's first virtual host.
export function vhostField(given) {
  const value = given || "/";
  return { name: "vhost", title: "Virtual host", required: true, value, choices: [value], loaded: namesAt("vhosts", given) };
}

export const vhostFilter = (given) => withEmptyChoice("All", "vhosts", given);
export const userField = () => ({ name: "user", title: "User", required: true, ...withEmptyChoice("Select a user", "users") });
