// Displays a message body that the broker has decoded. A body is never executed or parsed as markup:
// it is displayed as text or as a raster image.

import { button } from "./components.js";
import { h, size } from "./dom.js";
import { tokens } from "./json.js";

const MAX_HIGHLIGHTED = 3000; // tokens; the rest of a JSON text is indented but not coloured
const MAX_INLINE = 40; // characters of an array or object that stays on one line
const MAX_INDENT = 40; // levels
const MAX_SHOWN = 100_000; // characters, until the user asks for the rest
const MAX_HEX_BYTES = 4096;
const FORMATS = { json: "JSON", msgpack: "MessagePack", text: "text", image: "image", pickle: "pickle", binary: "binary" };

const imageUrls = new FinalizationRegistry((url) => URL.revokeObjectURL(url));

export const fromBase64 = (text) => Uint8Array.from(atob(text), (each) => each.charCodeAt(0));

const opens = (token) => token === "{" || token === "[";
const closes = (token) => token === "}" || token === "]";

// Returns whether the array or object that starts at a token is short and has none inside it.
function isShort(all, start) {
  for (let at = start + 1, length = 0; at < all.length && length <= MAX_INLINE && !opens(all[at]); at += 1) {
    if (closes(all[at])) return true;
    length += all[at].length;
  }
  return false;
}

// Indents a JSON text token by token, so numbers, key order and duplicate keys stay as they were sent.
function formatJson(text) {
  const all = [...tokens(text)];
  const parts = [];
  let plain = "";
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(Math.max(depth, 0), MAX_INDENT))}`;
  let isInline = false; // whether the current array or object stays on one line
  all.forEach((token, at) => {
    if (opens(token)) {
      depth += 1;
      isInline = depth > 1 ? isShort(all, at) : closes(all[at + 1]);
      plain += isInline ? token : token + newline();
    } else if (closes(token)) {
      depth -= 1;
      plain += isInline ? token : newline() + token;
      isInline = false;
    } else if (token === ",") plain += isInline ? ", " : `,${newline()}`;
    else if (token === ":") plain += ": ";
    else if (at > MAX_HIGHLIGHTED) plain += token;
    else {
      const kind = all[at + 1] === ":" ? "json-key" : token[0] === '"' ? "json-string" : "json-literal";
      parts.push([null, plain], [kind, token]);
      plain = "";
    }
  });
  return [...parts, [null, plain]];
}

function hexDump(bytes) {
  const lines = [];
  for (let start = 0; start < Math.min(bytes.length, MAX_HEX_BYTES); start += 16) {
    const part = [...bytes.subarray(start, start + 16)];
    const codes = part.map((each) => each.toString(16).padStart(2, "0")).join(" ");
    const letters = part.map((each) => (each > 31 && each < 127 ? String.fromCharCode(each) : "·"));
    lines.push(`${start.toString(16).padStart(6, "0")}  ${codes.padEnd(48)} ${letters.join("")}`);
  }
  if (bytes.length > MAX_HEX_BYTES) lines.push(`… only the first ${size(MAX_HEX_BYTES)} are shown`);
  return lines.join("\n");
}

export function hasWholePayload({ payload, payload_encoding: encoding, payload_bytes: length }) {
  return (encoding === "base64" ? fromBase64(payload) : new TextEncoder().encode(payload)).length === length;
}

export class Body {
  constructor(page, message) {
    this.page = page;
    this.content = message.content;
    this.storedSize = message.payload_bytes;
    this.isJson = ["json", "msgpack"].includes(this.content.format);
    this.set({ isRaw: false, isComplete: false });
    if (this.content.format === "image") {
      this.imageUrl = URL.createObjectURL(new Blob([fromBase64(this.content.base64)]));
      imageUrls.register(this, this.imageUrl);
    }
  }

  // Prepares the text once, because the page is redrawn on every update from the broker.
  set(options) {
    Object.assign(this, options);
    const { format, text, base64 } = this.content;
    const shown = this.isComplete ? text : text?.slice(0, MAX_SHOWN);
    this.isShortened = shown?.length < text?.length;
    if (format === "binary" && base64) this.parts = [[null, hexDump(fromBase64(base64))]];
    else if (shown) this.parts = this.isJson && !this.isRaw ? formatJson(shown) : [[null, shown]];
    this.page.refresh();
  }

  description() {
    const { format, compression, size: decoded } = this.content;
    const stored = size(this.storedSize);
    const sizes = compression && decoded ? `${size(decoded)}, ${stored} with ${compression}` : stored;
    return [FORMATS[format], sizes].filter(Boolean).join(" · ");
  }

  value() {
    const { format } = this.content;
    if (format === "empty") return h("p", { class: "muted" }, "The body is empty.");
    if (format === "image") return !this.content.truncated && h("img", { src: this.imageUrl, alt: `Image, ${size(this.storedSize)}` });
    if (format === "pickle") return h("p", null, "Pickled Python object. It is not decoded, because unpickling can execute code.");
    return (
      this.parts &&
      h(
        "pre",
        { key: "body", class: format === "binary" ? "body hex" : "body", tabindex: "0", role: "region", "aria-label": "Body" },
        this.parts.map(([kind, text]) => (kind ? h("span", { class: kind }, text) : text)),
      )
    );
  }

  // `download` saves the raw body, and is optional.
  show(download, title = "Body") {
    const { text, error, truncated } = this.content;
    const action = (title, onclick) => button(title, onclick, "small quiet");
    const copy = () =>
      navigator.clipboard.writeText(text).then(
        () => this.page.notify("Copied the body.", "ok"),
        (failure) => this.page.notify(`Cannot copy the body: ${failure.message}`, "bad"),
      );
    return h(
      "section",
      { key: "body" },
      h(
        "div",
        { class: "part-head" },
        h("h3", null, title),
        h("span", { class: "muted" }, this.description()),
        h(
          "span",
          { class: "part-actions" },
          this.content.format === "json" && action(this.isRaw ? "Formatted" : "Raw", () => this.set({ isRaw: !this.isRaw })),
          Boolean(text) && !truncated && navigator.clipboard && action("Copy", copy),
          download && this.storedSize > 0 && action("Download", download),
        ),
      ),
      Boolean(error) && h("p", { class: "warning" }, error[0].toUpperCase() + error.slice(1)),
      this.value(),
      this.isShortened
        ? h("p", { class: "muted" }, "Only the beginning of the body is shown. ", button("Show more", () => this.set({ isComplete: true }), "small"))
        : truncated && h("p", { class: "muted" }, "The body is too large to show in full."),
    );
  }
}
