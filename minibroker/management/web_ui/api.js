// The client for RabbitMQ's HTTP API and MiniBroker's extensions. All views use the network through it.

import { WHOAMI } from "./access.js";
import { parseJson, stringifyJson } from "./json.js";
import { reasonText } from "./reasons.js";

const POLL_INTERVAL = 1000; // milliseconds between polls of a broker that has no event stream
const MAX_RETRY_DELAY = 5000; // the longest wait between reconnect attempts, in milliseconds
const DOT_SEGMENT = /^[^?]*\/\.\.?(\/|\?|$)/;

const NO_RESPONSE = "The broker did not respond.";

// One login. `credentials` are for HTTP Basic authentication, in Base64.
let session = { credentials: null, onRevoked: null };

// `status` is 0 without a response. `code` is the response's `error` field, and `message` is text for the user.
export class ApiError extends Error {
  constructor(status, body) {
    super(reasonText(status, body));
    this.status = status;
    this.code = body?.error;
  }

  // 502 comes from a proxy, such as `minibroker page`.
  get isUnreachable() {
    return this.code === "no_response" || this.status === 502;
  }
}

export const currentLogin = () => session.credentials;

// Ends the previous session. `onRevoked()` is called if the broker stops accepting the credentials.
export function useLogin(credentials, onRevoked) {
  session = { credentials, onRevoked };
}

// Never settles if the session ends first, so that no caller receives the previous user's data or errors.
async function inSession(promise) {
  const started = session;
  await Promise.allSettled([promise]);
  return session === started ? promise : new Promise(() => {});
}

// Ends the session, and therefore never settles.
const revoke = () => inSession(Promise.resolve().then(session.onRevoked));

// Throws an `ApiError` if the broker rejects the credentials.
export async function checkLogin(credentials) {
  await accepted(await request(WHOAMI, { headers: { authorization: `Basic ${credentials}` } }));
}

// Builds a path under /api from names that may contain slashes: path("queues", "/", "a/b").
export const path = (...names) => names.map(encodeURIComponent).join("/");

// Awaits a step of a request. Each browser has its own text for a network failure.
function received(promise) {
  return inSession(promise).catch((error) => {
    throw error instanceof TypeError ? new ApiError(0, { error: "no_response", reason: NO_RESPONSE }) : error;
  });
}

async function request(apiPath, options = {}) {
  // A browser removes these segments from a URL, even if they are escaped, which would address another object.
  if (DOT_SEGMENT.test(apiPath)) {
    throw new ApiError(0, { error: "dot_name", reason: "A browser cannot send the names “.” and “..”. Use the minibroker command instead." });
  }
  const headers = { accept: "application/json", ...options.headers };
  if (session.credentials !== null) headers.authorization ??= `Basic ${session.credentials}`;
  // Without `credentials: "omit"`, the browser would show its own password dialog on a 401.
  return received(fetch(`api/${apiPath}`, { credentials: "omit", cache: "no-store", ...options, headers }));
}

const errorBody = (response) => inSession(response.json().catch(() => null));

async function accepted(response) {
  if (!response.ok) throw new ApiError(response.status, await errorBody(response));
  return response;
}

async function send(method, apiPath, body, signal) {
  const options = { method, signal };
  if (body !== undefined) {
    options.body = body instanceof Blob ? body : stringifyJson(body);
    options.headers = { "content-type": "application/json" };
  }
  const response = await request(apiPath, options);
  // A missing permission has the status 401 too.
  if (response.status === 401 && (await request(WHOAMI)).status === 401) await revoke();
  return accepted(response);
}

// Sends a request and returns its JSON response. With `exact`, numbers are parsed without rounding,
// as message content requires. `signal` cancels the request.
export async function call(method, apiPath, body, { exact = false, signal } = {}) {
  const text = await received((await send(method, apiPath, body, signal)).text());
  if (text === "") return null;
  return exact ? parseJson(text) : JSON.parse(text);
}

export const getBlob = async (apiPath) => received((await send("GET", apiPath)).blob());

// Sends a GET request, and repeats it while the broker cannot be reached.
export async function getWhenReachable(apiPath) {
  for (;;) {
    try {
      return await call("GET", apiPath);
    } catch (error) {
      if (!error.isUnreachable) throw error;
    }
    await inSession(wait(POLL_INTERVAL));
  }
}

const wait = (milliseconds, signal) =>
  new Promise((resolve) => {
    const timer = setTimeout(resolve, milliseconds);
    signal?.addEventListener("abort", () => (clearTimeout(timer), resolve()), { once: true });
  });

// Keeps the responses for a set of API paths up to date, by event stream or by polling.
export class Watch {
  // `changed(path)` is called when a response changes, and `state("live" | "lost", reason)` when the
  // connection state changes. The first watched path must be `WHOAMI`, which detects a revoked login.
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
      let reason;
      try {
        if (this.hasEventStream) await this.listen(signal, () => (pause = POLL_INTERVAL / 4));
        else await this.poll(signal);
        if (!this.hasEventStream) continue;
      } catch (error) {
        if (error.status === 401) await revoke();
        if (error.code && error.status) reason = error.message;
      }
      if (signal.aborted) return;
      this.state("lost", reason);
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
    await accepted(response);
    this.state("live");
    onConnected();
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const { value, done } = await received(reader.read());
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
      const body = await (response.ok ? received(response.json()) : errorBody(response));
      this.store({ path: apiPath, status: response.status, body });
    }
    this.state("live");
    // One slow round, such as the one that starts a data directory's broker, must not cause a long pause.
    const [previous, elapsed] = [this.pollDuration, performance.now() - startedAt];
    this.pollDuration = elapsed;
    await wait(Math.max(POLL_INTERVAL, 5 * Math.min(previous, elapsed)), signal);
  }

  store({ path: apiPath, status, body }) {
    const error = status === 200 ? null : new ApiError(status, body);
    if (error && apiPath === WHOAMI) throw error;
    this.responses.set(apiPath, { status, body, error, at: performance.now() });
    this.changed(apiPath);
  }
}
