// The entry point: routing between views, and their shared API responses, notices and login.

import { call, hasLogin, logIn, logOut, Watch } from "./api.js";
import { connection, connections } from "./connections.js";
import { definitions } from "./definitions.js";
import { h, show } from "./dom.js";
import { exchange, exchanges } from "./exchanges.js";
import { overview } from "./overview.js";
import { button, form } from "./parts.js";
import { queue, queues } from "./queues.js";
import { permissions, policies, users, vhosts } from "./records.js";
import { testing } from "./testing.js";
import { trying } from "./trying.js";

const VIEWS = {
  "": { all: overview, title: "Overview" },
  queues: { all: queues, one: queue, title: "Queues" },
  exchanges: { all: exchanges, one: exchange, title: "Exchanges" },
  try: { all: trying, title: "Test routing" },
  connections: { all: connections, one: connection, title: "Connections" },
  users: { all: users, title: "Users", within: "users" },
  permissions: { all: permissions, title: "Permissions", within: "users" },
  vhosts: { all: vhosts, title: "Virtual hosts", within: "users" },
  policies: { all: policies, title: "Policies", within: "users" },
  definitions: { all: definitions, title: "Definitions", within: "users" },
  test: { all: testing, title: "Clock and faults" },
};
const GROUPS = { users: "Administration" };

const main = document.getElementById("main");
const head = document.getElementById("head");
const notices = document.getElementById("notices");

let about = null; // the content of page/about.json, once it has loaded
let state = "connecting";
let page;
let refused; // the reason why the broker rejected the login
let asked = false; // whether a redraw is already scheduled

// The context that is passed to a view: its URL, its state and the API responses.
class Page {
  constructor() {
    const [where, query] = location.hash.replace(/^#\/?/, "").split("?");
    const [kind, ...names] = where.split("/").map(decodeURIComponent);
    this.kind = kind in VIEWS ? kind : "";
    this.names = names;
    this.query = new URLSearchParams(query);
    this.state = {};
    this.view = (names.length && VIEWS[this.kind].one) || VIEWS[this.kind].all;
  }

  get width() {
    return Math.max(main.clientWidth - 60, 300);
  }

  answer(path) {
    const found = watch.answer(path);
    return found?.status === 200 ? found.body : undefined;
  }

  failure(path) {
    const found = watch.answer(path);
    return found && found.status !== 200 ? (found.body?.reason ?? `HTTP status ${found.status}`) : null;
  }

  missing(path, text) {
    const found = watch.answer(path);
    if (!found) return null;
    return h("p", { class: "notable" }, found.status === 404 ? text : this.failure(path));
  }

  set(changes) {
    Object.assign(this.state, changes);
    this.refresh();
  }

  refresh() {
    draw();
  }

  go(hash) {
    location.hash = hash;
  }

  tell(text) {
    tell(text);
  }
}

function tell(text) {
  const notice = h("div", null, h("span", null, text), button("Close", () => notice.remove()));
  notices.replaceChildren(notice);
}

function draw() {
  if (asked || about === null) return;
  asked = true;
  // Not `requestAnimationFrame`: it is paused in background tabs.
  setTimeout(() => {
    asked = false;
    if (state === "login") return drawLogin();
    watch.watch(page.view.paths(page.names, page));
    drawHead();
    document.title = `${page.view.title(page.names)} · MiniBroker`;
    main.className = state === "lost" ? "stale" : "";
    const content = page.view.show(page);
    const loading = content === null && h("p", { class: "quiet" }, state === "lost" ? "" : "…");
    show(main, h("h1", { key: location.hash }, page.view.title(page.names)), h("div", { key: `view ${location.hash}` }, content, loading));
  }, 0);
}

function drawHead() {
  const group = VIEWS[page.kind].within;
  const links = Object.entries(VIEWS)
    .filter(([kind, { within }]) => (kind !== "test" || about.test) && (!within || within === kind))
    .map(([kind, { title }]) => [kind, GROUPS[kind] ?? title]);
  const inner = Object.entries(VIEWS)
    .filter(([, { within }]) => group && within === group)
    .map(([kind, { title }]) => [kind, title]);
  const link = (current) => ([kind, title]) =>
    h("a", { href: `#/${kind}`, "aria-current": kind === current && "page" }, title);
  const told = { live: "live", lost: "Cannot reach the broker. Reconnecting …", connecting: "" }[state];
  show(
    head,
    h("strong", null, "MiniBroker"),
    h("nav", { "aria-label": "Views" }, links.map(link(group ?? page.kind))),
    h("span", { class: `state ${state}`, role: "status" }, told),
    hasLogin() &&
      !about.open &&
      button("Log out", () => {
        logOut();
        begin();
      }),
    inner.length > 0 && h("nav", { "aria-label": GROUPS[group], class: "inner" }, inner.map(link(page.kind))),
  );
}

function drawLogin() {
  watch.watch([]);
  show(head, h("strong", null, "MiniBroker"));
  show(
    main,
    h("h1", { key: "login" }, "Log in"),
    form({
      key: "login",
      fields: [
        { name: "name", title: "User", wanted: true },
        { name: "password", title: "Password", kind: "password" },
      ],
      action: "Log in",
      async act({ name, password }) {
        logIn(name, password);
        try {
          await call("GET", "whoami");
        } catch (error) {
          logOut();
          throw error;
        }
        state = "connecting";
        draw();
      },
    }),
    refused && h("p", { class: "quiet" }, refused),
  );
}

const watch = new Watch(draw, (changed, why) => {
  if (changed === state) return;
  state = changed;
  refused = why;
  draw();
});

async function begin() {
  about = null;
  watch.watch([]);
  try {
    about = await (await fetch("page/about.json", { cache: "no-store" })).json();
  } catch {
    setTimeout(begin, 1000);
    return;
  }
  // The broker has the well-known default password and is reachable only from this machine.
  if (about.open && !hasLogin()) logIn("guest", "guest");
  state = hasLogin() ? "connecting" : "login";
  draw();
}

window.addEventListener("hashchange", () => {
  page = new Page();
  draw();
  main.focus({ preventScroll: true });
  window.scrollTo(0, 0);
});
window.addEventListener("resize", draw);
document.addEventListener("keydown", (event) => {
  const typing = event.target.closest("input, textarea, select, dialog");
  if (event.key === "/" && !typing) {
    event.preventDefault();
    document.getElementById("search")?.focus();
  } else if (event.key === "Escape" && page.state.large) {
    page.set({ large: false });
  }
});

page = new Page();
begin();
