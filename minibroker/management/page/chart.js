// Small charts of the last ten minutes.

import { count, h, rate } from "./dom.js";

const SPAN = 600_000;

// Converts samples of a counter to rates per second, oldest first.
export function rates(samples) {
  const ordered = [...(samples ?? [])].sort((one, other) => one.timestamp - other.timestamp);
  return ordered.slice(1).map((each, index) => {
    const previous = ordered[index];
    const seconds = (each.timestamp - previous.timestamp) / 1000;
    const value = seconds > 0 ? Math.max((each.sample - previous.sample) / seconds, 0) : 0;
    return { at: each.timestamp, value };
  });
}

export function levels(samples) {
  return [...(samples ?? [])]
    .sort((one, other) => one.timestamp - other.timestamp)
    .map((each) => ({ at: each.timestamp, value: each.sample }));
}

export function chart(title, points, current, isRate) {
  const format = isRate ? rate : (number) => count(number);
  const peak = Math.max(1e-9, ...points.map((each) => each.value));
  const end = points.at(-1)?.at ?? 0;
  const line = points
    .filter((each) => end - each.at <= SPAN)
    .map((each) => {
      const x = 100 - ((end - each.at) / SPAN) * 100;
      return `${x.toFixed(2)},${(38 - (each.value / peak) * 34).toFixed(2)}`;
    });
  const summary = points.length ? `peak of ${format(peak < 1e-6 ? 0 : peak)} in the last ten minutes` : "";
  return h(
    "div",
    { class: "chart" },
    h("div", { class: "muted" }, title),
    h("b", null, format(current)),
    h(
      "svg",
      {
        viewBox: "0 0 100 40",
        preserveAspectRatio: "none",
        role: "img",
        "aria-label": `${title}: ${summary}`,
      },
      h("title", null, summary),
      h("polyline", { points: line.join(" ") }),
    ),
  );
}
