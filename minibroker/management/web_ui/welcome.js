// The broker's version and URLs, and the instructions that an empty broker shows.

import { button, definitionList } from "./components.js";
import { h } from "./dom.js";

const PROTOCOLS = {
  amqp: ["AMQP", "amqp"],
  "amqp/ssl": ["AMQP over TLS", "amqps"],
  mqtt: ["MQTT", "mqtt"],
  "mqtt/ssl": ["MQTT over TLS", "mqtts"],
  stomp: ["STOMP", "stomp"],
  "stomp/ssl": ["STOMP over TLS", "stomps"],
  http: ["HTTP API", "http"],
  https: ["HTTP API", "https"],
};
const ALL_INTERFACES = ["0.0.0.0", "::"];
const LOOPBACK = ["127.0.0.1", "::1"];

// For each client, a program that publishes to a new queue.
const SNIPPETS = {
  pika: (url) => `import pika

url = ${JSON.stringify(url)}
with pika.BlockingConnection(pika.URLParameters(url)) as connection:
    channel = connection.channel()
    channel.queue_declare("hello", durable=True)
    channel.basic_publish("", "hello", b"Hello, world!")`,
  Kombu: (url) => simpleQueue("kombu", url),
  "MiniBroker client": (url) => simpleQueue("minibroker_client", url),
};

const simpleQueue = (module, url) => `from ${module} import Connection

with Connection(${JSON.stringify(url)}) as connection:
    with connection.SimpleQueue("hello") as queue:
        queue.put({"greeting": "Hello, world!"})`;

export function versionOf(overview) {
  return overview.minibroker_version ? `MiniBroker ${overview.minibroker_version}` : `RabbitMQ ${overview.rabbitmq_version}`;
}

function hostOf(address) {
  if (ALL_INTERFACES.includes(address)) return location.hostname;
  if (LOOPBACK.includes(address)) return "localhost";
  return address.includes(":") ? `[${address}]` : address;
}

// Returns the broker's listeners as {title, scheme, url}, AMQP first. Only monitoring users receive them.
export function urlsOf(overview) {
  const found = Object.entries(PROTOCOLS).flatMap(([protocol, [title, scheme]]) =>
    (overview.listeners ?? [])
      .filter((each) => each.protocol === protocol)
      .map(({ ip_address: address, port }) =>
        port ? { title, scheme, url: `${scheme}://${hostOf(address)}:${port}` } : { title, scheme: `${scheme}+unix`, url: `${scheme}+unix://${address}` },
      ),
  );
  return [...new Map(found.map((each) => [each.url, each])).values()];
}

function snippet(page, { scheme, url }, user, vhost) {
  const hasDefaultPassword = user === "guest" && page.about.open;
  const login = `${encodeURIComponent(user)}:${hasDefaultPassword ? "guest" : "PASSWORD"}`;
  const fullUrl = `${url.replace("://", () => `://${login}@`)}${vhost === "/" ? "" : `/${encodeURIComponent(vhost)}`}`;
  const { client = "pika" } = page.state;
  const code = SNIPPETS[client](fullUrl);
  const copy = () => navigator.clipboard.writeText(`${code}\n`).then(() => page.notify("Copied.", "ok"), (error) => page.notify(error.message, "bad"));
  return [
    h(
      "div",
      { class: "bar" },
      Object.keys(SNIPPETS).map((name) =>
        h("button", { type: "button", "aria-pressed": String(name === client), onclick: () => page.set({ client: name }) }, name),
      ),
      navigator.clipboard && button("Copy", copy, "end"),
    ),
    h("pre", { tabindex: "0", role: "region", "aria-label": "Example program" }, code),
    !hasDefaultPassword && h("p", { class: "muted" }, `Replace PASSWORD with the password of ${user}.`),
    scheme === "amqps" && h("p", { class: "muted" }, "The client must trust the broker's TLS certificate."),
  ];
}

export function welcome(page, overview, user, vhost) {
  const urls = urlsOf(overview);
  const amqp = urls.find(({ scheme }) => scheme === "amqp" || scheme === "amqps");
  const port = Number(location.port || (location.protocol === "https:" ? 443 : 80));
  const isIndirect = urls.length > 0 && !overview.listeners.some((each) => each.port === port);
  const withoutSnippet = overview.listeners
    ? "This broker has no AMQP port. Connect with the URL of its data directory or Unix socket, or from the process that embeds it."
    : "The broker's URLs are shown only to users with the monitoring tag.";
  return h(
    "div",
    { class: "welcome columns", key: "welcome" },
    h(
      "section",
      { class: "card" },
      h("h2", null, `${versionOf(overview)} is running`),
      h("p", { class: "muted" }, "There are no queues yet. Queues and exchanges appear here as soon as a client declares them."),
      definitionList([
        ...urls.map(({ title, url }) => [title, h("code", null, url)]),
        overview.minibroker_version && ["Compatible with", `RabbitMQ ${overview.rabbitmq_version}`],
      ]),
      isIndirect && h("p", { class: "hint" }, "If the broker runs in a container or on another machine, use the host and ports that lead to it."),
    ),
    h(
      "section",
      { class: "card" },
      h("h2", null, "Publish a first message"),
      amqp && user !== undefined ? snippet(page, amqp, user, vhost) : h("p", { class: "muted" }, withoutSnippet),
    ),
  );
}
