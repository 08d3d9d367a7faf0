// The login of this tab, and its handover to other tabs of the same broker.
//
// Only the tab in which the password was typed stores it, so that a reload works without another tab.
// Browsers may write `sessionStorage` to disk, so a login from another tab stays in memory.

import { checkLogin, currentLogin, useLogin } from "./api.js";

// Brokers under different path prefixes have the same origin, and so the same storage and channels.
const KEY = `minibroker-login${new URL(".", location.href).pathname.slice(0, -1)}`;
const LOGGED_OUT = ""; // stored instead of a login, so that a reload does not take one from another tab

const encode = (name, password) => btoa(String.fromCharCode(...new TextEncoder().encode(`${name}:${password}`)));
const GUEST = encode("guest", "guest");

export class Login {
  // `changed()` is called after a login or logout, also one from another tab.
  constructor(changed) {
    this.changed = changed;
    this.offers = null; // the logins that other tabs have offered, while this tab waits for one
    this.isAutomatic = false; // whether the user is logged in without a password
    this.isRevoked = false; // whether the broker has ended the last login
    this.tabs = new BroadcastChannel(KEY);
    this.tabs.onmessage = ({ data }) => this.receive(data);
  }

  // Finds the login for a page that has just loaded. `isOpen` allows the automatic login.
  start(isOpen) {
    const stored = sessionStorage.getItem(KEY);
    if (stored !== null) return this.use(stored || null);
    if (isOpen) this.logInAutomatically();
    else this.use(null);
    this.offers = new Set();
    this.tabs.postMessage({ type: "request" }); // no tab may answer, so the page does not wait
  }

  receive({ type, login }) {
    if (this.isAutomatic && type !== "offer") return;
    if (type === "request" && currentLogin()) this.tabs.postMessage({ type: "offer", login: currentLogin() });
    if (type === "offer" && this.offers && !this.offers.has(login)) this.tryOffer(login);
    if (type === "logout") {
      if (sessionStorage.getItem(KEY) !== LOGGED_OUT) sessionStorage.removeItem(KEY);
      this.use(null);
    }
  }

  async tryOffer(login) {
    this.offers.add(login);
    try {
      await checkLogin(login);
    } catch {
      return; // the password has changed since; another tab may have the new one
    }
    if (this.offers) this.use(login);
  }

  use(login, { isAutomatic = false, isRevoked = false } = {}) {
    Object.assign(this, { offers: null, isAutomatic, isRevoked });
    useLogin(login, () => this.revoke());
    this.changed();
  }

  logInAutomatically() {
    sessionStorage.removeItem(KEY);
    this.use(GUEST, { isAutomatic: true });
  }

  revoke() {
    // After a reload, an automatic login must not silently replace the revoked one.
    if (!this.isAutomatic) sessionStorage.setItem(KEY, LOGGED_OUT);
    this.use(null, { isRevoked: true });
  }

  // Throws an `ApiError` if the broker rejects the login.
  async logIn(name, password) {
    const login = encode(name, password);
    await checkLogin(login);
    sessionStorage.setItem(KEY, login);
    this.use(login);
  }

  logOut() {
    sessionStorage.setItem(KEY, LOGGED_OUT);
    if (!this.isAutomatic) this.tabs.postMessage({ type: "logout" });
    this.use(null);
  }
}
