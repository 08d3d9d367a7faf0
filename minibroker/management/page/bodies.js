// Renders a message body according to its content type. A body is never executed or parsed as
// markup: it is displayed as text or as a raster image.

import { h, size } from "./dom.js";
import { unpack } from "./msgpack.js";

const MAX_NODES = 3000; // in a tree, because the browser renders them all at once
const MAX_HEX_BYTES = 4096; // in a hex dump
const MAX_DECOMPRESSED = 8 << 20; // the maximum size of a decompressed body
const IMAGES = new Set(["image/png", "image/jpeg", "image/gif", "image/webp", "image/bmp", "image/avif"]);
const PICKLE = new Set(["application/x-python-serialize", "application/x-python", "application/pickle"]);
const MSGPACK = new Set(["application/x-msgpack", "application/msgpack", "application/vnd.msgpack"]);

export function bytesOf(payload, encoding) {
  if (encoding !== "base64") return new TextEncoder().encode(payload);
  return Uint8Array.from(atob(payload), (each) => each.charCodeAt(0));
}

async function decompress(bytes, format) {
  const stream = new Blob([bytes]).stream().pipeThrough(new DecompressionStream(format));
  const parts = [];
  let length = 0;
  for (const reader = stream.getReader(); ; ) {
    const { value, done } = await reader.read();
    if (done) break;
    parts.push(value);
    length += value.length;
    if (length > MAX_DECOMPRESSED) {
      await reader.cancel();
      throw new RangeError(`the decompressed size exceeds ${size(MAX_DECOMPRESSED)}`);
    }
  }
  return new Uint8Array(await new Blob(parts).arrayBuffer());
}

// Renders a JSON value as a collapsible tree.
export function tree(value, open = true) {
  let remaining = MAX_NODES;
  const leaf = (name, content) =>
    h("div", { class: "leaf" }, name !== null && h("span", { class: "key" }, `${name}: `), content);
  const build = (each, name, depth) => {
    remaining -= 1;
    if (remaining < 0) return null;
    if (each === null || typeof each !== "object") {
      return leaf(name, typeof each === "bigint" ? String(each) : JSON.stringify(each));
    }
    const entries = Object.entries(each);
    const kind = Array.isArray(each) ? `[${entries.length}]` : `{${entries.length}}`;
    if (entries.length === 0) return leaf(name, Array.isArray(each) ? "[]" : "{}");
    return h(
      "details",
      { open: open && depth < 2 },
      h("summary", null, name !== null && h("span", { class: "key" }, `${name} `), kind),
      entries.map(([inner, found]) => build(found, inner, depth + 1)),
      remaining < 0 && depth === 0 && leaf(null, "… truncated"),
    );
  };
  return h("div", { class: "tree mono" }, build(value, null, 0));
}

function hex(bytes) {
  const lines = [];
  for (let start = 0; start < Math.min(bytes.length, MAX_HEX_BYTES); start += 16) {
    const part = [...bytes.subarray(start, start + 16)];
    const codes = part.map((each) => each.toString(16).padStart(2, "0")).join(" ");
    const letters = part.map((each) => (each > 31 && each < 127 ? String.fromCharCode(each) : "·"));
    lines.push(`${start.toString(16).padStart(6, "0")}  ${codes.padEnd(48)} ${letters.join("")}`);
  }
  if (bytes.length > MAX_HEX_BYTES) lines.push(`… ${size(bytes.length)} in total`);
  return h("pre", { class: "hex" }, lines.join("\n"));
}

function image(bytes, type) {
  const url = URL.createObjectURL(new Blob([bytes], { type }));
  return h("img", { src: url, alt: `Image, ${size(bytes.length)}`, onload: () => URL.revokeObjectURL(url) });
}

function decodeUtf8(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    return null;
  }
}

function render(bytes, type) {
  if (bytes.length === 0) return ["empty", h("p", { class: "muted" }, "The body is empty.")];
  if (IMAGES.has(type)) return ["image", image(bytes, type)];
  if (PICKLE.has(type)) {
    const text = "Pickled Python object. It is not decoded, because unpickling can execute code.";
    return ["pickle", h("p", null, text)];
  }
  if (MSGPACK.has(type)) {
    try {
      return ["MessagePack", tree(unpack(bytes))];
    } catch (error) {
      return ["bytes", h("p", { class: "warning" }, `Invalid MessagePack: ${error.message}.`), hex(bytes)];
    }
  }
  const text = decodeUtf8(bytes);
  if (text === null) return ["bytes", hex(bytes)];
  if (/^\s*[[{"\d\-tfn]/.test(text)) {
    try {
      return ["JSON", tree(JSON.parse(text))];
    } catch {
      if (type.endsWith("json")) {
        return ["text", h("p", { class: "warning" }, "The content type is JSON, but the body is invalid or truncated."), h("pre", null, text)];
      }
    }
  }
  return ["text", h("pre", null, text)];
}

// Returns an element that displays a message's body.
export async function renderBody(message) {
  const properties = Array.isArray(message.properties) ? {} : (message.properties ?? {});
  const type = (properties.content_type ?? "").split(";")[0].trim().toLowerCase();
  let bytes = bytesOf(message.payload, message.payload_encoding);
  const compression = (properties.headers?.compression ?? "").toString().toLowerCase();
  const format = {
    gzip: "gzip", "application/x-gzip": "gzip", "application/gzip": "gzip",
    zlib: "deflate", deflate: "deflate",
  }[compression || (properties.content_encoding ?? "").toLowerCase()];
  const notes = [];
  if (bytes.length < message.payload_bytes) {
    notes.push(h("p", { class: "muted" }, `Showing the first ${size(bytes.length)} of ${size(message.payload_bytes)}.`));
  } else if (format) {
    try {
      bytes = await decompress(bytes, format);
      notes.push(h("p", { class: "muted" }, `Decompressed (${format}).`));
    } catch (error) {
      notes.push(h("p", { class: "warning" }, `Cannot decompress the body: ${error.message}.`));
    }
  }
  const [kind, ...content] = render(bytes, type);
  return h("div", { key: `body ${kind}`, preserveChildren: true }, notes, content);
}
