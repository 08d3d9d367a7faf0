// The entry point: routing between views, and their shared API responses, notices and login.

import { call, hasLogin, logIn, logOut, Watch } from "./api.js";
import { connection, connections } from "./connections.js";
import { definitions } from "./definitions.js";
import { h, show } from "./dom.js";
import { exchange, exchanges } from "./exchanges.js";
import { overview } from "./overview.js";
import { button, form } from "./components.js";
import { queue, queues } from "./queues.js";
import { permissions, policies, users, vhosts } from "./admin.js";
import { testing } from "./testing.js";
import { routingTest } from "./routing.js";

const VIEWS = {
  "": { all: overview, title: "Overview" },
  queues: { all: queues, one: queue, title: "Queues" },
  exchanges: { all: exchanges, one: exchange, title: "Exchanges" },
  try: { all: routingTest, title: "Test routing" },
  connections: { all: connections, one: connection, title: "Connections" },
  users: { all: users, title: "Users", section: "users" },
  permissions: { all: permissions, title: "Permissions", section: "users" },
  vhosts: { all: vhosts, title: "Virtual hosts", section: "users" },
  policies: { all: policies, title: "Policies", section: "users" },
  definitions: { all: definitions, title: "Definitions", section: "users" },
  test: { all: testing, title: "Clock and faults" },
};
const GROUPS = { users: "Administration" };

const main = document.getElementById("main");
const head = document.getElementById("head");
const notices = document.getElementById("notices");

let about = null; // the content of page/about.json, once it has loaded
let state = "connecting";
let page;
let loginError; // the reason why the broker rejected the login
let drawScheduled = false; // whether a redraw is already scheduled

// The context that is passed to a view: its URL, its state and the API responses.
class Page {
  constructor() {
    const [route, query] = location.hash.replace(/^#\/?/, "").split("?");
    const [kind, ...names] = route.split("/").map(decodeURIComponent);
    this.kind = kind in VIEWS ? kind : "";
    this.names = names;
    this.query = new URLSearchParams(query);
    this.state = {};
    this.view = (names.length && VIEWS[this.kind].one) || VIEWS[this.kind].all;
  }

  get width() {
    return Math.max(main.clientWidth - 60, 300);
  }

  data(path) {
    const found = watch.cached(path);
    return found?.status === 200 ? found.body : undefined;
  }

  failure(path) {
    const found = watch.cached(path);
    return found && found.status !== 200 ? (found.body?.reason ?? `HTTP status ${found.status}`) : null;
  }

  missing(path, text) {
    const found = watch.cached(path);
    if (!found) return null;
    return h("p", { class: "warning" }, found.status === 404 ? text : this.failure(path));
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

  notify(text) {
    notify(text);
  }
}

function notify(text) {
  const notice = h("div", null, h("span", null, text), button("Close", () => notice.remove()));
  notices.replaceChildren(notice);
}

function draw() {
  if (drawScheduled || about === null) return;
  drawScheduled = true;
  // Not `requestAnimationFrame`: it is paused in background tabs.
  setTimeout(() => {
    drawScheduled = false;
    if (state === "login") return drawLogin();
    watch.watch(page.view.paths(page.names, page));
    drawHead();
    document.title = `${page.view.title(page.names)} · MiniBroker`;
    main.className = state === "lost" ? "stale" : "";
    const content = page.view.show(page);
    const loading = content === null && h("p", { class: "muted" }, state === "lost" ? "" : "…");
    show(main, h("h1", { key: location.hash }, page.view.title(page.names)), h("div", { key: `view ${location.hash}` }, content, loading));
  }, 0);
}

function drawHead() {
  const group = VIEWS[page.kind].section;
  const links = Object.entries(VIEWS)
    .filter(([kind, { section }]) => (kind !== "test" || about.test) && (!section || section === kind))
    .map(([kind, { title }]) => [kind, GROUPS[kind] ?? title]);
  const inner = Object.entries(VIEWS)
    .filter(([, { section }]) => group && section === group)
    .map(([kind, { title }]) => [kind, title]);
  const link = (current) => ([kind, title]) =>
    h("a", { href: `#/${kind}`, "aria-current": kind === current && "page" }, title);
  const statusText = { live: "live", lost: "Cannot reach the broker. Reconnecting …", connecting: "" }[state];
  show(
    head,
    h("strong", null, "MiniBroker"),
    h("nav", { "aria-label": "Views" }, links.map(link(group ?? page.kind))),
    h("span", { class: `state ${state}`, role: "status" }, statusText),
    hasLogin() &&
      !about.open &&
      button("Log out", () => {
        logOut();
        start();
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
    loginError && h("p", { class: "muted" }, loginError),
  );
}

const watch = new Watch(draw, (changed, reason) => {
  if (changed === state) return;
  state = changed;
  loginError = reason;
  draw();
});

async function start() {
  about = null;
  watch.watch([]);
  try {
    about = await (await fetch("page/about.json", { cache: "no-store" })).json();
  } catch {
    setTimeout(start, 1000);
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
start();
