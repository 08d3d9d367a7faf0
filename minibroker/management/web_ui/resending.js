// The dialog for editing and resending a message. MiniBroker copies the stored message and applies
// only the edits. RabbitMQ has no such endpoint, so its messages are published again from the browser.

import { hasWholePayload } from "./bodies.js";
import { dialogForm, readTable, writeTable } from "./components.js";
import { exchangeName, size } from "./dom.js";
import { editableHeaders, propertiesOf } from "./headers.js";
import { stringifyJson } from "./json.js";
import { PROPERTIES, TABLE_HINT, publish, readProperties } from "./publishing.js";

function bodyField(value, isBase64, hint) {
  return { name: "body", title: isBase64 ? "Body (base64)" : "Body", kind: "long", rows: 8, value, hint };
}

// Compares a field's text with its initial text, and returns the changed entries and the removed names.
function tableEdits(read, initial, entered) {
  const [before, after] = [read(initial), read(entered)];
  const isSame = (name) => Object.hasOwn(before, name) && stringifyJson(before[name]) === stringifyJson(after[name]);
  return {
    changed: Object.fromEntries(Object.entries(after).filter(([name]) => !isSame(name))),
    removed: Object.keys(before).filter((name) => !Object.hasOwn(after, name)),
  };
}

function propertiesText(message) {
  return writeTable(Object.fromEntries(Object.entries(propertiesOf(message)).filter(([name]) => PROPERTIES.includes(name))));
}

function formFields(target, body, headers, properties) {
  const origin = target.queue && `This dead letter failed in queue ${target.queue}.`;
  return [
    { name: "exchange", title: "Exchange", value: target.exchange, half: true, hint: "Empty for the default exchange, which routes by queue name" },
    { name: "key", title: "Routing key", value: target.routing_key, half: true, hint: origin },
    body,
    { name: "headers", title: "Headers", kind: "long", value: headers, half: true, rows: 7, hint: TABLE_HINT },
    { name: "properties", title: "Properties", kind: "long", value: properties, half: true, rows: 7 },
  ].filter(Boolean);
}

// Opens the dialog for a message that MiniBroker has stored. `send(edits)` resolves to the response, or to nothing if the message is gone.
export function resendForm(page, message, send) {
  const { content, resend_target: target } = message;
  const isBase64 = !content.editable && typeof content.base64 === "string" && !content.compression && !content.truncated;
  const original = content.editable ? (content.text ?? "") : isBase64 ? content.base64 : null;
  const encodings = [content.format === "msgpack" && "MessagePack", content.compression].filter(Boolean);
  const hint = encodings.length > 0 && `An edited body is encoded again with ${encodings.join(" and ")}.`;
  const [headers, properties] = [writeTable(editableHeaders(message)), propertiesText(message)];
  dialogForm({
    title: "Edit and resend",
    text:
      "The broker publishes an exact copy of the message, except for your edits. The original stays where it is" +
      (target.queue ? ", and counts as failed until you remove it." : ".") +
      (original === null ? ` This body (${size(message.payload_bytes)}) cannot be edited here, and is sent unchanged.` : ""),
    fields: formFields(target, original !== null && bodyField(original, isBase64, hint), headers, properties),
    wide: true,
    action: "Resend",
    async act(found) {
      const body = original === null || found.body === original ? null : found.body;
      const headerEdits = tableEdits(readTable, headers, found.headers);
      const { changed, removed } = tableEdits(readProperties, properties, found.properties);
      const sent = await send({
        exchange: found.exchange,
        routing_key: found.key,
        ...(body !== null && (isBase64 ? { payload: body.replace(/\s/g, ""), payload_encoding: "base64" } : { text: body })),
        properties: { ...changed, ...Object.fromEntries(removed.map((name) => [name, null])) },
        headers: headerEdits.changed,
        remove_headers: headerEdits.removed,
      });
      if (!sent) return;
      const route = `${exchangeName(sent.exchange)} with routing key “${sent.routing_key}”`;
      page.notify(`Resent ${size(sent.payload_bytes)} to ${route}${sent.routed ? "." : ", but it was not routed to any queue."}`, sent.routed ? "ok" : "warn");
    },
  });
}

// -- RabbitMQ

// RabbitMQ's API reports a null as "undefined", and replaces bytes that are not UTF-8 by a description.
function isMisreported(value) {
  if (typeof value === "string") return value === "undefined" || value.startsWith("Not UTF-8, base64 is: ") || value.includes("\ufffd");
  return value === null || (typeof value === "object" && Object.values(value).some(isMisreported));
}

// Returns the reason why a message from RabbitMQ's API cannot be published again intact, or null.
export function republishObstacle(message) {
  if (!hasWholePayload(message)) return "This message cannot be resent from here, because only the beginning of its body was fetched.";
  const { headers, ...properties } = propertiesOf(message);
  const [name] = [...Object.entries(headers ?? {}), ...Object.entries(properties)].find(([, value]) => isMisreported(value)) ?? [];
  if (name === undefined) return null;
  return `This message cannot be resent from here, because RabbitMQ's HTTP API cannot reproduce the null or binary value of “${name}”.`;
}

// Opens the dialog for a message from RabbitMQ's API, for which `republishObstacle` returned null.
export function republishForm(page, vhost, message) {
  const { payload, payload_encoding: encoding, resend_target: target } = message;
  const headers = writeTable(propertiesOf(message).headers ?? {});
  dialogForm({
    title: "Edit and resend",
    text:
      "Warning: RabbitMQ's HTTP API does not preserve header types. Integers and timestamps are sent as 64-bit integers, " +
      "other numbers as 64-bit floats, and byte arrays as strings. The body is sent in full.",
    fields: formFields(target, bodyField(payload, encoding === "base64"), headers, propertiesText(message)),
    wide: true,
    action: "Resend",
    act(found) {
      const properties = readProperties(found.properties);
      if (found.headers.trim()) properties.headers = readTable(found.headers);
      const { exchange, key, body } = found;
      return publish(page, vhost, exchange, { routing_key: key, payload: body, payload_encoding: encoding, properties });
    },
  });
}
