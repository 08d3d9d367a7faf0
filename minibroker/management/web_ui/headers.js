// Converts message headers from the API's lossless JSON, in which {"$l": 1} is a 64-bit integer and
// {"$T": 1700000000} a timestamp, to the forms that are displayed and edited.

import { ExactNumber, stringifyJson } from "./json.js";

const INTEGER_TYPES = {
  $b: "int8", $B: "uint8", $s: "int16", $u: "uint16", $i: "uint32", $l: "int64",
};
const TYPES = {
  ...INTEGER_TYPES, $f: "float32", $d: "float64", $D: "decimal", $T: "timestamp", $x: "bytes, base64", $S: "non-UTF-8 string, base64",
};

const isTable = (value) => typeof value === "object" && value !== null && !Array.isArray(value) && !(value instanceof ExactNumber);
const mapValues = (table, convert) => Object.fromEntries(Object.entries(table).map(([name, each]) => [name, convert(each)]));

function tagOf(value) {
  const names = isTable(value) ? Object.keys(value) : [];
  return names.length === 1 && names[0].startsWith("$") ? names[0] : null;
}

// Removes the type tags from a value, at every depth.
function untagged(value) {
  const tag = tagOf(value);
  if (tag === "$F") return mapValues(value.$F, untagged);
  if (tag) return value[tag];
  if (Array.isArray(value)) return value.map(untagged);
  return isTable(value) ? mapValues(value, untagged) : value;
}

// RabbitMQ represents a message without properties by an empty list.
export const propertiesOf = (message) => (Array.isArray(message.properties) ? {} : (message.properties ?? {}));

// Returns a message's headers as {name, value, text, type}. `type` is set if the text does not imply it.
export function headersOf(message) {
  const typed = message.typed_headers;
  return Object.entries(typed ?? propertiesOf(message).headers ?? {}).map(([name, each]) => {
    const value = typed ? untagged(each) : each;
    const tag = typed && tagOf(each);
    // A string is quoted only if it could be mistaken for another value. Several lines, as in a stack trace, cannot be.
    const isBare = typeof value === "string" && (tag || /\S\r?\n./.test(value) || !/^(|\s.*|.*\s|null|true|false|-?[\d.]+|[[{"].*)$/s.test(value));
    return { name, value, text: isBare ? value : stringifyJson(value), type: TYPES[tag] };
  });
}

// Returns the headers for an edit form. Integers need no tag, because the broker keeps their type.
export function editableHeaders(message) {
  return mapValues(message.typed_headers ?? {}, (each) => (tagOf(each) in INTEGER_TYPES ? untagged(each) : each));
}
