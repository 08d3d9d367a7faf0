// JSON without rounding. `JSON.parse` turns 1541815603606036481 into 1541815603606036500 and 1.0
// into 1, and not every browser gives a reviver access to the source text.

// A number that a JavaScript number would not write back as it was read.
export class ExactNumber {
  constructor(source) {
    this.source = source;
  }

  toString() {
    return this.source;
  }
}

function endOfString(text, start) {
  for (let at = start + 1; at < text.length; at += 1) {
    if (text[at] === "\\") at += 1;
    else if (text[at] === '"') return at + 1;
  }
  return text.length;
}

// Yields the strings, numbers, words and punctuation of a JSON text, which may be incomplete.
export function* tokens(text) {
  const next = /["{}[\]:,]|[^\s"{}[\]:,]+/g;
  for (let found; (found = next.exec(text)); ) {
    if (found[0] === '"') next.lastIndex = endOfString(text, found.index);
    yield text.slice(found.index, next.lastIndex);
  }
}

function scalar(token) {
  const value = JSON.parse(token);
  return typeof value === "number" && String(value) !== token ? new ExactNumber(token) : value;
}

function objectOf(namesAndValues) {
  const entries = [];
  for (let at = 0; at < namesAndValues.length; at += 2) entries.push(namesAndValues.slice(at, at + 2));
  return Object.fromEntries(entries);
}

// Parses JSON as `JSON.parse` does, but returns an `ExactNumber` for a number that would change.
export function parseJson(text) {
  JSON.parse(text); // throws the browser's syntax error, so the tokens below are known to be valid
  const open = [[]];
  for (const token of tokens(text)) {
    if (token === "{" || token === "[") open.push([]);
    else if (token === "}" || token === "]") {
      const items = open.pop();
      open.at(-1).push(token === "}" ? objectOf(items) : items);
    } else if (token !== ":" && token !== ",") open.at(-1).push(scalar(token));
  }
  return open[0][0];
}

// Serialises a value as `JSON.stringify` does, with the source text of each `ExactNumber`. With
// `newline`, such as "\n", the text is indented.
export function stringifyJson(value, { newline = "" } = {}) {
  if (value instanceof ExactNumber) return value.source;
  if (value === null || typeof value !== "object") return JSON.stringify(value ?? null);
  const inner = newline && `${newline}  `;
  const text = (each) => stringifyJson(each, { newline: inner });
  const joined = (items) => (items.length ? inner + items.join(`,${inner}`) + newline : "");
  if (Array.isArray(value)) return `[${joined(value.map(text))}]`;
  const members = Object.entries(value).filter(([, each]) => each !== undefined);
  return `{${joined(members.map(([name, each]) => `${JSON.stringify(name)}:${newline && " "}${text(each)}`))}}`;
}
