// The frame around the views: the navigation, which is a menu on narrow screens, and notices.

import { button, nameText } from "./components.js";
import { h, show } from "./dom.js";
import { icon } from "./icons.js";

const NOTICE_DURATION = 6000; // milliseconds until a notice of success disappears
const STATES = { live: "Connected", lost: "Offline", connecting: "Connecting" };

const head = document.getElementById("head");
const notices = document.getElementById("notices");

let isMenuOpen = false;

export function brand() {
  return h("a", { class: "brand", href: "#/" }, h("img", { src: "page/icon.svg", alt: "", width: 24, height: 24 }), "MiniBroker");
}

// `views` is a list of [kind, {title, icon, group}]. The views of a group are adjacent.
// `logOut` is {text, act}, unless the login is fixed.
export function drawNavigation({ views, current, state, brokerTitle, version, user, logOut }) {
  const link = ([kind, view], index) => [
    view.group && view.group !== views[index - 1][1].group && h("div", { class: "group" }, view.group),
    h("a", { href: `#/${kind}`, "aria-current": kind === current && "page", onclick: closeMenu }, icon(view.icon), view.title),
  ];
  const toggle = { id: "menu-button", "aria-controls": "menu", "aria-expanded": String(isMenuOpen) };
  show(
    head,
    brand(),
    brokerTitle && h("div", { id: "broker-title", key: "title", title: brokerTitle }, nameText(brokerTitle)),
    h("span", { id: "state", class: state }, STATES[state]),
    h("button", { ...toggle, onclick: () => setMenuOpen(!isMenuOpen) }, icon("menu"), "Menu"),
    h(
      "div",
      { id: "menu" },
      h("nav", { "aria-label": "Views" }, views.map(link)),
      h(
        "div",
        { class: "account" },
        h("span", { id: "user", class: "truncate", title: user && `Logged in as ${user}` }, user && [icon("users"), " ", user]),
        h("span", { class: "truncate" }, `v${version}`),
        logOut && button(logOut.text, logOut.act, "small"),
      ),
    ),
  );
}

export function closeDialogs() {
  for (const dialog of document.querySelectorAll("dialog[open]")) dialog.close();
}

export function clearShell() {
  closeMenu();
  closeDialogs();
  show(head);
  show(notices);
}

function setMenuOpen(isOpen) {
  isMenuOpen = isOpen;
  document.getElementById("menu-button")?.setAttribute("aria-expanded", String(isOpen));
}

export function closeMenu() {
  setMenuOpen(false);
}

// Shows a notice in place of the previous one. Only the kind "ok" disappears by itself.
export function notify(text, kind = "info") {
  const dismiss = h("button", { class: "small quiet", "aria-label": "Dismiss", onclick: () => notice.remove() }, icon("close"));
  const notice = h("div", { class: `notice ${kind}` }, icon(kind), h("span", null, text), dismiss);
  notices.replaceChildren(notice);
  if (kind === "ok") setTimeout(() => notice.remove(), NOTICE_DURATION);
}

for (const type of ["pointerdown", "focusin"]) {
  document.addEventListener(type, (event) => head.contains(event.target) || closeMenu());
}
document.addEventListener("keydown", (event) => {
  if (event.key !== "Escape" || !isMenuOpen) return;
  closeMenu();
  document.getElementById("menu-button").focus();
});
