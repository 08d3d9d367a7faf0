// The client for RabbitMQ's HTTP API and MiniBroker's extensions. All views use the network through it.

import { parseJson, stringifyJson } from "./json.js";

const POLL_INTERVAL = 1000; // milliseconds between polls of a broker that has no event stream
const MAX_RETRY_DELAY = 5000; // the longest wait between reconnect attempts, in milliseconds

let login = null; // the credentials for HTTP Basic authentication, in Base64

export class ApiError extends Error {
  constructor(status, reason) {
    super(reason);
    this.status = status;
  }
}

export const currentLogin = () => login;

export function useLogin(credentials) {
  login = credentials;
}

// Throws an `ApiError` if the broker rejects the credentials.
export async function checkLogin(credentials) {
  const response = await request("whoami", { headers: { authorization: `Basic ${credentials}` } });
  if (!response.ok) throw new ApiError(response.status, await reasonOf(response));
}

// Builds a path under /api from names that may contain slashes: path("queues", "/", "a/b").
export const path = (...names) => names.map(encodeURIComponent).join("/");

function request(apiPath, options = {}) {
  const headers = { accept: "application/json", ...options.headers };
  if (login !== null) headers.authorization ??= `Basic ${login}`;
  // Without `credentials: "omit"`, the browser would show its own password dialog on a 401.
  return fetch(`api/${apiPath}`, { credentials: "omit", cache: "no-store", ...options, headers });
}

async function reasonOf(response) {
  const text = await response.text();
  try {
    const { reason, error } = JSON.parse(text);
    if (reason === "Not_Authorized") return "Login failed";
    return typeof reason === "string" ? reason : JSON.stringify(reason ?? error);
  } catch {
    return text || `The broker responded with HTTP status ${response.status}`;
  }
}

async function send(method, apiPath, body, signal) {
  const options = { method, signal };
  if (body !== undefined) {
    options.body = body instanceof Blob ? body : stringifyJson(body);
    options.headers = { "content-type": "application/json" };
  }
  const response = await request(apiPath, options);
  if (!response.ok) throw new ApiError(response.status, await reasonOf(response));
  return response;
}

// Sends a request and returns its JSON response. With `exact`, numbers are parsed without rounding,
// as message content requires. `signal` cancels the request.
export async function call(method, apiPath, body, { exact = false, signal } = {}) {
  const text = await (await send(method, apiPath, body, signal)).text();
  if (text === "") return null;
  return exact ? parseJson(text) : JSON.parse(text);
}

export const getBlob = async (apiPath) => (await send("GET", apiPath)).blob();

const wait = (milliseconds, signal) =>
  new Promise((resolve) => {
    const timer = setTimeout(resolve, milliseconds);
    signal.addEventListener("abort", () => (clearTimeout(timer), resolve()), { once: true });
  });

// Keeps the responses for a set of API paths up to date, by event stream or by polling.
export class Watch {
  // `changed(path)` is called when a response changes, and `state("live" | "lost" | "login")`
  // when the connection state changes.
  constructor(changed, state) {
    this.changed = changed;
    this.state = state;
    this.responses = new Map();
    this.paths = [];
    this.stopped = new AbortController();
    this.hasEventStream = true; // whether the broker supports the event stream at /api/live
    this.pollDuration = 0; // of the last round of polling, in milliseconds
    document.addEventListener("visibilitychange", () => this.restart());
  }

  watch(paths) {
    if (paths.join("\n") === this.paths.join("\n")) return;
    this.paths = paths;
    for (const known of this.responses.keys()) if (!paths.includes(known)) this.responses.delete(known);
    this.restart();
  }

  cached(apiPath) {
    return this.responses.get(apiPath);
  }

  // A browser allows six connections per server across all tabs, so hidden tabs release theirs.
  restart() {
    this.stopped.abort();
    if (document.hidden || this.paths.length === 0) return;
    this.stopped = new AbortController();
    this.run(this.stopped.signal);
  }

  async run(signal) {
    let pause = POLL_INTERVAL / 4;
    while (!signal.aborted) {
      try {
        if (this.hasEventStream) await this.listen(signal, () => (pause = POLL_INTERVAL / 4));
        else await this.poll(signal);
        if (!this.hasEventStream) continue;
      } catch (error) {
        if (signal.aborted) return;
        if (error instanceof ApiError && error.status === 401) {
          this.state("login", error.message);
          return;
        }
      }
      if (signal.aborted) return;
      this.state("lost");
      await wait(pause, signal);
      pause = Math.min(pause * 2, MAX_RETRY_DELAY);
    }
  }

  async listen(signal, onConnected) {
    const query = this.paths.map((each) => `path=${encodeURIComponent(each)}`).join("&");
    const response = await request(`live?${query}`, { signal });
    if (response.status === 404 || response.status === 405) {
      this.hasEventStream = false; // RabbitMQ has no event stream
      return;
    }
    if (!response.ok) throw new ApiError(response.status, await reasonOf(response));
    this.state("live");
    onConnected();
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      const events = (rest + value).split("\n\n");
      rest = events.pop();
      for (const event of events) {
        if (event.startsWith("data: ")) this.store(JSON.parse(event.slice(6)));
      }
    }
  }

  async poll(signal) {
    const startedAt = performance.now();
    for (const apiPath of this.paths) {
      const response = await request(apiPath, { signal });
      if (response.status === 401 && apiPath === this.paths[0]) {
        throw new ApiError(401, await reasonOf(response));
      }
      const body = response.ok ? await response.json() : { reason: await reasonOf(response) };
      this.store({ path: apiPath, status: response.status, body });
    }
    this.state("live");
    // One slow round, such as the one that starts a data directory's broker, must not cause a long pause.
    const [previous, elapsed] = [this.pollDuration, performance.now() - startedAt];
    this.pollDuration = elapsed;
    await wait(Math.max(POLL_INTERVAL, 5 * Math.min(previous, elapsed)), signal);
  }

  store({ path: apiPath, status, body }) {
    this.responses.set(apiPath, { status, body, at: performance.now() });
    this.changed(apiPath);
  }
}
