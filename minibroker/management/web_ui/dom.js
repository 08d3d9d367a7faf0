// Creates DOM elements and updates the displayed ones in place. Strings always become text nodes:
// no module of the web UI parses markup.

const SVG = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(["svg", "svg:a", "g", "path", "rect", "circle", "line", "polyline", "text", "title"]);

function dispatch(event) {
  event.currentTarget.handlers[event.type]?.(event);
}

function listen(node, handlers) {
  node.handlers = handlers;
  for (const type of Object.keys(handlers)) node.addEventListener(type, dispatch);
}

// Creates an element: h("a", {href: "#/", onclick: f, key: "a"}, "text", [more]). `key` identifies
// it among its siblings. `preserveChildren` makes `morph` leave its children alone.
export function h(tag, props, ...children) {
  const node = SVG_TAGS.has(tag)
    ? document.createElementNS(SVG, tag.replace("svg:", ""))
    : document.createElement(tag);
  for (const [name, value] of Object.entries(props ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith("on")) listen(node, { ...node.handlers, [name.slice(2)]: value });
    else if (name === "key" || name === "preserveChildren") node[name] = value;
    else node.setAttribute(name, value === true ? "" : value);
  }
  for (const child of children.flat(Infinity)) {
    if (child !== undefined && child !== null && child !== false) node.append(child);
  }
  return node;
}

// Updates `old` to match `fresh`, and returns the node that ends up in the document. Typed input,
// open details, scroll positions and selections are preserved.
export function morph(old, fresh) {
  if (old.nodeName !== fresh.nodeName || old.key !== fresh.key) {
    old.replaceWith(fresh);
    return fresh;
  }
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return old;
  }
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value && name !== "open") old.setAttribute(name, value);
  }
  if (fresh.handlers || old.handlers) listen(old, fresh.handlers ?? {});
  if (!old.preserveChildren) morphChildren(old, fresh);
  return old;
}

export function morphChildren(old, fresh) {
  const keyed = new Map();
  const wantedKeys = new Set([...fresh.childNodes].map((child) => child.key));
  for (const child of [...old.childNodes]) {
    if (child.key === undefined) continue;
    if (wantedKeys.has(child.key)) keyed.set(child.key, child);
    else child.remove(); // now, or its later siblings would be moved and lose the focus
  }
  let place = old.firstChild;
  for (const wanted of [...fresh.childNodes]) {
    const known = wanted.key === undefined ? undefined : keyed.get(wanted.key);
    if (known) {
      if (known === place) place = place.nextSibling;
      else old.insertBefore(known, place);
      keyed.delete(wanted.key);
      morph(known, wanted);
    } else if (place && wanted.key === undefined && place.key === undefined) {
      const next = place.nextSibling;
      morph(place, wanted);
      place = next;
    } else {
      old.insertBefore(wanted, place);
    }
  }
  while (place) {
    const next = place.nextSibling;
    place.remove();
    place = next;
  }
}

export function show(place, ...children) {
  morphChildren(place, h("div", null, children));
}

// -- Formatting helpers

const NUMBER = new Intl.NumberFormat("en");

export function count(number, one, many = `${one}s`) {
  const shown = NUMBER.format(number ?? 0);
  return one === undefined ? shown : `${shown} ${number === 1 ? one : many}`;
}

export function rate(number) {
  if (!number) return "0/s";
  if (number > 0 && number < 0.05) return "<0.1/s";
  return `${number < 10 ? number.toFixed(1) : NUMBER.format(Math.round(number))}/s`;
}

export function size(bytes) {
  if (bytes < 1024) return `${bytes ?? 0} B`;
  const steps = ["KiB", "MiB", "GiB", "TiB"];
  let place = -1;
  while (bytes >= 1024 && place < steps.length - 1) {
    bytes /= 1024;
    place += 1;
  }
  return `${bytes < 10 ? bytes.toFixed(1) : Math.round(bytes)} ${steps[place]}`;
}

export function duration(milliseconds) {
  const seconds = milliseconds / 1000;
  if (seconds < 10) return `${seconds.toFixed(1)} s`;
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

// Builds the URL fragment of a view. Names may contain any character.
export function viewUrl(...names) {
  return `#/${names.map(encodeURIComponent).join("/")}`;
}

export function exchangeName(name) {
  return name === "" ? "(default exchange)" : name;
}
