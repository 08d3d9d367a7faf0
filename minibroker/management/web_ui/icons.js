// Line icons on a 24 × 24 grid. They are decorative: the text next to an icon carries its meaning.

import { h } from "./dom.js";

const circle = (x, y, radius) => `M${x - radius} ${y}a${radius} ${radius} 0 1 0 ${2 * radius} 0a${radius} ${radius} 0 1 0 ${-2 * radius} 0`;
const RING = circle(12, 12, 9);

const PATHS = {
  overview: "M3 12h4l3-8 4 16 3-8h4",
  messages: "M3 5h18v14H3zM3 7l9 6 9-6",
  queues: "M3 6h18v12H3zM9 6v12M15 6v12",
  exchanges: "M3 12h7l7-7h4M10 12l7 7h4M10 12h11",
  routing: `${circle(5.5, 18.5, 2.5)}${circle(18.5, 5.5, 2.5)}M8 18.5h8a3.25 3.25 0 0 0 0-6.5H8a3.25 3.25 0 0 1 0-6.5h8`,
  connections: "M9 3v5M15 3v5M6 8h12v3a6 6 0 0 1-12 0zM12 17v4",
  channels: "M4 8h16l-4-4M20 16H4l4 4",
  users: `${circle(12, 8, 4)}M4 21a8 6 0 0 1 16 0`,
  permissions: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
  vhosts: "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5",
  policies: "M3 7h10M17 7h4M3 17h4M11 17h10" + circle(15, 7, 2) + circle(9, 17, 2),
  definitions: "M5 3h9l5 5v13H5zM14 3v5h5M9 13h6M9 17h6",
  clock: `${RING}M12 7v5l3 2`,
  menu: "M4 6h16M4 12h16M4 18h16",
  search: `${circle(11, 11, 7)}M16 16l5 5`,
  check: "M4 13l5 5L20 7",
  close: "M6 6l12 12M18 6L6 18",
  pause: "M8 5v14M16 5v14",
  play: "M7 4l13 8-13 8z",
  download: "M12 3v12M7 10l5 5 5-5M4 20h16",
  ok: `${RING}M8 12.5l3 3 5-6`,
  info: `${RING}M12 11v5M12 8v.01`,
  warn: "M12 3l10 17H2zM12 10v4M12 17v.01",
  bad: `${RING}M12 7.5v5M12 16v.01`,
};

export function icon(name) {
  return h("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: PATHS[name] }));
}
