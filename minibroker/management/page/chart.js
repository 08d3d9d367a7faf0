// Small charts of the last ten minutes.

import { count, h, rate } from "./dom.js";

const SPAN = 600_000;

// Converts samples of a counter to rates per second, oldest first.
export function rates(samples) {
  const ordered = [...(samples ?? [])].sort((one, other) => one.timestamp - other.timestamp);
  return ordered.slice(1).map((each, place) => {
    const before = ordered[place];
    const seconds = (each.timestamp - before.timestamp) / 1000;
    const value = seconds > 0 ? Math.max((each.sample - before.sample) / seconds, 0) : 0;
    return { at: each.timestamp, value };
  });
}

export function levels(samples) {
  return [...(samples ?? [])]
    .sort((one, other) => one.timestamp - other.timestamp)
    .map((each) => ({ at: each.timestamp, value: each.sample }));
}

export function chart(title, points, current, isRate) {
  const shown = isRate ? rate : (number) => count(number);
  const most = Math.max(1e-9, ...points.map((each) => each.value));
  const end = points.at(-1)?.at ?? 0;
  const line = points
    .filter((each) => end - each.at <= SPAN)
    .map((each) => {
      const x = 100 - ((end - each.at) / SPAN) * 100;
      return `${x.toFixed(2)},${(38 - (each.value / most) * 34).toFixed(2)}`;
    });
  const about = points.length ? `peak of ${shown(most < 1e-6 ? 0 : most)} in the last ten minutes` : "";
  return h(
    "div",
    { class: "chart" },
    h("div", { class: "quiet" }, title),
    h("b", null, shown(current)),
    h(
      "svg",
      {
        viewBox: "0 0 100 40",
        preserveAspectRatio: "none",
        role: "img",
        "aria-label": `${title}: ${about}`,
      },
      h("title", null, about),
      h("polyline", { points: line.join(" ") }),
    ),
  );
}
