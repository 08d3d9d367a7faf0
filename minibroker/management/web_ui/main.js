// The entry point: routing between views, and their shared API responses, notices and login.

import { ACCESS, hasAccess, hasTag, isTag, WHOAMI } from "./access.js";
import { currentLogin, Watch } from "./api.js";
import { clientErrors } from "./client_errors.js";
import { channels, connection, connections } from "./connections.js";
import { definitions } from "./definitions.js";
import { h, show } from "./dom.js";
import { exchange, exchanges } from "./exchanges.js";
import { message, messages } from "./history.js";
import { jobQueues } from "./job_queues.js";
import { Login } from "./login.js";
import { overview } from "./overview.js";
import { button, callout, emptyState, form, loading, nameText } from "./components.js";
import { brand, clearShell, closeDialogs, closeMenu, drawNavigation, notify } from "./shell.js";
import { queue, queues } from "./queues.js";
import { permissions, policies, users, vhosts } from "./admin.js";
import { testing } from "./testing.js";
import { routingTest } from "./routing.js";

// A view is {title(names, page), paths(names, page), show(page)}: `paths` lists the API responses that
// `show` reads, and `show` returns null while they load. A view may also have a `description`, and
// `badges(page)` and `actions(page)`, which are shown next to its title.
// The navigation offers a view only to users with its `right`. Only administrators can open their views by a link.
const VIEWS = {
  "": { all: overview, title: "Overview", icon: "overview" },
  messages: { all: messages, one: message, title: "Messages", icon: "messages", right: "read" },
  queues: { all: queues, one: queue, title: "Queues", icon: "queues" },
  jobs: { all: jobQueues, title: "Jobs", icon: "check", right: "read" },
  exchanges: { all: exchanges, one: exchange, title: "Exchanges", icon: "exchanges" },
  try: { all: routingTest, title: "Test routing", icon: "routing" },
  connections: { all: connections, one: connection, title: "Connections", icon: "connections" },
  channels: { all: channels, title: "Channels", icon: "channels" },
  errors: { all: clientErrors, title: "Client errors", icon: "warn" },
  test: { all: testing, title: "Clock and faults", icon: "clock", right: "administrator" },
  users: { all: users, title: "Users", icon: "users", group: "Administration", right: "administrator" },
  permissions: { all: permissions, title: "Permissions", icon: "permissions", group: "Administration", right: "administrator" },
  vhosts: { all: vhosts, title: "Virtual hosts", icon: "vhosts", group: "Administration", right: "administrator" },
  policies: { all: policies, title: "Policies", icon: "policies", group: "Administration", right: "policymaker" },
  definitions: { all: definitions, title: "Definitions", icon: "definitions", group: "Administration", right: "administrator" },
};

const main = document.getElementById("main");

let about = null; // the content of page/about.json, once it has loaded
let state = "connecting";
let page;
let lostReason; // the error response that has interrupted the updates, if any
let drawScheduled = false; // whether a redraw is already scheduled

function decodeName(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text; // a "%" that was typed into the address bar
  }
}

// The context that is passed to a view: its URL, its state and the API responses.
class Page {
  constructor() {
    this.key = Symbol(location.hash); // so that no element, and no typed text, is passed on to the next page
    const [, route, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash);
    const [kind, ...names] = route.split("/").map(decodeName);
    this.kind = Object.hasOwn(VIEWS, kind) ? kind : "";
    this.names = names;
    this.query = new URLSearchParams(query);
    this.state = {};
    this.view = (names.length && VIEWS[this.kind].one) || VIEWS[this.kind].all;
  }

  get width() {
    const padding = parseFloat(getComputedStyle(main).paddingLeft);
    return Math.max(main.clientWidth - 2 * padding - 28, 300);
  }

  get about() {
    return about;
  }

  data(path) {
    const found = watch.cached(path);
    return found?.status === 200 ? found.body : undefined;
  }

  failure(path) {
    return watch.cached(path)?.error?.message ?? null;
  }

  missing(path, text) {
    const found = watch.cached(path);
    if (!found) return null;
    return found.status === 404 ? emptyState(text) : callout("warn", this.failure(path));
  }

  // Returns whether the user has a tag: may("administrator" | "policymaker" | "monitoring"), or a permission:
  // may("configure" | "write" | "read", vhost, name). An omitted `vhost` or `name` means any.
  may(right, vhost, name) {
    return isTag(right) ? hasTag(this.data(WHOAMI), right) : hasAccess(this.data(ACCESS), right, vhost, name);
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

  // Stores filters in the URL, without a new history entry or a reset of the view's state.
  setQuery(changes) {
    for (const [name, value] of Object.entries(changes)) {
      if (value) this.query.set(name, value);
      else this.query.delete(name);
    }
    const query = String(this.query);
    window.history.replaceState(null, "", (location.hash.split("?")[0] || "#/") + (query && `?${query}`));
    this.refresh();
  }

  notify(text, kind) {
    notify(text, kind);
  }
}

// The value of `--title`. It is watched, because another project's broker may start on the same port.
const brokerTitle = () => page.data(WHOAMI)?.minibroker_title;

function draw() {
  if (drawScheduled) return;
  drawScheduled = true;
  // Not `requestAnimationFrame`: it is paused in background tabs.
  setTimeout(() => {
    drawScheduled = false;
    if (about === null) return;
    document.body.classList.toggle("login", state === "login");
    if (state === "login") return drawLogin();
    watch.watch([...new Set([WHOAMI, ACCESS, ...(isForbidden() ? [] : page.view.paths(page.names, page))])]);
    drawNavigation({
      views: Object.entries(VIEWS).filter(([kind, { right }]) => (kind !== "test" || about.test) && (!right || page.may(right))),
      current: page.kind,
      state,
      brokerTitle: brokerTitle(),
      version: about.version,
      user: page.data(WHOAMI)?.name,
      logOut: !about.proxy && { text: login.isAutomatic ? "Switch user" : "Log out", act: () => login.logOut() },
    });
    drawView();
  }, 0);
}

const isForbidden = () => VIEWS[page.kind].right === "administrator" && page.data(WHOAMI) && !page.may("administrator");

function drawView() {
  const { view, kind, key } = page;
  const isReady = watch.cached(ACCESS) !== undefined && !isForbidden(); // a view may call `page.may`
  const content = isReady ? view.show(page) : isForbidden() ? emptyState("This view requires a user with the administrator tag.") : null;
  const title = view.title(page.names, page);
  const actions = isReady && view.actions?.(page);
  document.title = [brokerTitle(), title, "MiniBroker"].filter(Boolean).join(" · ");
  show(
    main,
    state === "lost" && h("div", { key: "lost", role: "alert" }, callout("bad", "Cannot reach the broker. Reconnecting …", lostReason && h("div", null, lostReason))),
    h(
      "div",
      { key, class: state === "lost" && "stale" },
      view !== VIEWS[kind].all && h("div", { class: "breadcrumb" }, h("a", { href: `#/${kind}` }, VIEWS[kind].title), " /"),
      h(
        "div",
        { class: "page-head" },
        h("div", { class: "title" }, h("h1", null, nameText(title)), view.badges?.(page)),
        actions && h("div", { class: "bar" }, actions),
      ),
      view.description && h("p", { class: "description" }, view.description),
      h("div", null, content ?? (state !== "lost" && loading())),
    ),
  );
}

function drawLogin() {
  document.title = "Log in · MiniBroker";
  const isNew = main.firstChild?.key !== "login";
  const fields = [
    { name: "name", title: "User", required: true, autocomplete: "username" },
    { name: "password", title: "Password", kind: "password", autocomplete: "current-password" },
  ];
  const automatic = about.open && button(about.proxy ? "Try again" : "Continue as guest", () => login.logInAutomatically());
  const act = ({ name, password }) => {
    login.isRevoked = false; // the outcome of this attempt replaces the explanation
    draw();
    return login.logIn(name, password);
  };
  const content = about.proxy
    ? [h("p", null, "The broker rejected the login. Run ", h("code", null, "minibroker page"), " with a valid user name and password in its URL."), automatic]
    : [
        login.isRevoked && h("p", { key: "revoked", class: "muted" }, "Your login is no longer valid. Log in again."),
        form({ key: "form", fields, action: "Log in", act }),
        automatic && h("div", { class: "bar automatic" }, automatic),
      ];
  show(main, h("div", { key: "login" }, brand(), h("div", { class: "card" }, h("h1", null, "Log in"), content)));
  if (isNew) main.querySelector("input, button").focus();
}

// Discards everything that the previous user has loaded. `useLogin` has disowned the pending requests.
function onLoginChanged() {
  watch.watch([]);
  clearShell();
  show(main);
  page = new Page();
  state = currentLogin() ? "connecting" : "login";
  if (state === "login") loadAbout().then(draw); // the automatic login may have become possible, or impossible
  draw();
}

function onConnectionChanged(changed, reason) {
  if (changed === state && reason === lostReason) return;
  [state, lostReason] = [changed, reason];
  draw();
}

const login = new Login(onLoginChanged);
const watch = new Watch(draw, onConnectionChanged);

async function loadAbout() {
  for (;;) {
    try {
      about = await (await fetch("page/about.json", { cache: "no-store" })).json();
      return;
    } catch {
      await new Promise((resolve) => setTimeout(resolve, 1000));
    }
  }
}

window.addEventListener("hashchange", () => {
  page = new Page();
  closeMenu();
  closeDialogs(); // they belong to the previous view
  draw();
  main.focus({ preventScroll: true });
  window.scrollTo(0, 0);
});
document.getElementById("skip").addEventListener("click", (event) => {
  event.preventDefault(); // the URL fragment selects the view, so it must not change
  main.focus();
});
window.addEventListener("resize", draw);
setInterval(draw, 60_000); // after midnight, times get their date even if the broker is idle
document.addEventListener("keydown", (event) => {
  const typing = event.target.closest("input, textarea, select, dialog");
  const search = document.getElementById("search");
  if (event.key === "/" && search && !typing && !event.ctrlKey && !event.metaKey) {
    event.preventDefault();
    search.focus();
  }
});

await loadAbout();
// `open`: the broker has the well-known default password and is reachable only from this machine.
login.start(about.open);
