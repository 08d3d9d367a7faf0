// The overview's table of the bridge links that read from the broker.

import { badge, countCell, nameLink, nameText, table } from "./components.js";
import { duration, h, viewUrl } from "./dom.js";

const COLUMNS = [
  { title: "Link", cell: (link) => nameText(link.name) },
  { title: "State", cell: (link) => badge(link.state, link.healthy ? "ok" : "bad") },
  { title: "Queue", cell: (link) => (link.backlog === null ? nameText(link.queue || "(MQTT)") : nameLink(link.queue, viewUrl("queues", link.vhost, link.queue))) },
  { title: "Backlog", cell: (link) => link.backlog !== null && countCell(link.backlog), number: true },
  { title: "Oldest message", cell: (link) => link.oldest_age !== null && duration(link.oldest_age * 1000), number: true },
  { title: "Last error", cell: (link) => h("span", { class: link.healthy ? "link-error muted" : "link-error" }, link.last_error) },
];

export function linksTable({ minibroker_links: rows }) {
  const key = ({ vhost, queue, name }) => JSON.stringify([vhost, queue, name]);
  return rows && h("section", { key: "links" }, table({ caption: "Bridge links", columns: COLUMNS, rows, key, stacked: true }));
}
