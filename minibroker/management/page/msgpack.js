// Decodes MessagePack (https://github.com/msgpack/msgpack/blob/master/spec.md) to JSON-like values.

export function unpack(bytes) {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  const text = new TextDecoder("utf-8", { fatal: true });
  let at = 0;
  const advance = (length) => {
    if (at + length > bytes.length) throw new RangeError("unexpected end of data");
    at += length;
    return at - length;
  };
  const number = (name, length) => {
    const found = view[name](advance(length));
    return typeof found === "bigint" && Number.isSafeInteger(Number(found)) ? Number(found) : found;
  };
  const string = (length) => text.decode(bytes.subarray(advance(length), at));
  const binary = (length) => {
    advance(length);
    return `(${length} bytes)`;
  };
  const list = (length, depth) => Array.from({ length: checkedLength(length) }, () => read(depth));
  const object = (length, depth) =>
    Object.fromEntries(Array.from({ length: checkedLength(length) }, () => [String(read(depth)), read(depth)]));
  const checkedLength = (length) => {
    if (length > bytes.length - at) throw new RangeError("unexpected end of data");
    return length;
  };
  const extension = (length) => `(extension ${number("getInt8", 1)}, ${binary(length)})`;
  const size = (code, first) => number(["getUint8", "getUint16", "getUint32"][code - first], 1 << (code - first));
  const numbers = {
    0xca: ["getFloat32", 4], 0xcb: ["getFloat64", 8],
    0xcc: ["getUint8", 1], 0xcd: ["getUint16", 2], 0xce: ["getUint32", 4], 0xcf: ["getBigUint64", 8],
    0xd0: ["getInt8", 1], 0xd1: ["getInt16", 2], 0xd2: ["getInt32", 4], 0xd3: ["getBigInt64", 8],
  };

  function read(parentDepth) {
    if (parentDepth > 100) throw new RangeError("values are nested too deeply");
    const depth = parentDepth + 1;
    const code = number("getUint8", 1);
    if (code < 0x80) return code;
    if (code < 0x90) return object(code & 15, depth);
    if (code < 0xa0) return list(code & 15, depth);
    if (code < 0xc0) return string(code & 31);
    if (code === 0xc0) return null;
    if (code === 0xc2 || code === 0xc3) return code === 0xc3;
    if (code in numbers) return number(...numbers[code]);
    if (code >= 0xc4 && code <= 0xc6) return binary(size(code, 0xc4));
    if (code >= 0xc7 && code <= 0xc9) return extension(size(code, 0xc7));
    if (code >= 0xd4 && code <= 0xd8) return extension(1 << (code - 0xd4));
    if (code >= 0xd9 && code <= 0xdb) return string(size(code, 0xd9));
    if (code === 0xdc || code === 0xdd) return list(size(code, 0xdb), depth);
    if (code === 0xde || code === 0xdf) return object(size(code, 0xdd), depth);
    if (code >= 0xe0) return code - 256;
    throw new RangeError("unknown type code");
  }

  const found = read(0);
  if (at !== bytes.length) throw new RangeError("extra data after the value");
  return found;
}
