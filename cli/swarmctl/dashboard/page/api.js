// Requests to swarmctl. The token is kept in localStorage, which, unlike a cookie, belongs to this port alone.

import { redraw, subscribe } from "./live.js";

const RETRY_MS = 1500;
const UNREACHABLE = "swarmctl dashboard is not responding. If it has stopped, start it again and open its new link.";
const UNSUPPORTED = "This manager runs a release without this feature.";

export const session = {
  /** @type {"starting" | "active" | "logged-out"} */
  state: "starting",
  reason: "",
  ReadOnly: true,
  Program: "swarmctl",
};

const token = () => localStorage.getItem("token") ?? "none";

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** A failed request. The code is the API's error code, or "unreachable" if swarmctl did not respond. */
class RequestError extends Error {
  /** @param {string} message @param {string | null} code */
  constructor(message, code) {
    super(message);
    this.code = code;
  }
}

/** @param {unknown} error */
const codeOf = (error) => (error instanceof RequestError ? error.code : null);

/** The message, or that the manager lacks the endpoint. @param {unknown} error */
export const explained = (error) => (codeOf(error) === "unknown-route" ? UNSUPPORTED : messageOf(error));

/**
 * A GET, or a POST if there is a body.
 * @param {string} path @param {object} [body] @param {Record<string, string>} [headers]
 */
export async function request(path, body, headers = {}) {
  const response = await fetch(`/api/${path}`, {
    method: body ? "POST" : "GET",
    headers: { ...headers, Authorization: `Bearer ${token()}`, "Content-Type": "application/json" },
    body: body && JSON.stringify(body),
  }).catch(() => {
    const doubt = path.startsWith("actions/") ? "The action may or may not have been applied: " : "";
    throw new RequestError(doubt + UNREACHABLE, "unreachable");
  });
  const answer = await response.json().catch(() => null);
  if (response.ok && answer !== null) return answer;
  if (response.status === 401 && path !== "login") {
    session.state = "logged-out";
    redraw();
  }
  const message = answer?.message ?? `unexpected response with status ${response.status}`;
  throw new RequestError(message, response.headers.get("X-Swarmd-Error"));
}

/**
 * Exchanges the code of a login link, if there is one. A browser that is logged in needs none.
 * @param {() => void} [onToken] is called as soon as there is a token, before it is checked
 */
export async function logIn(onToken) {
  const Code = location.hash.match(/^#login=(\w*)/)?.[1];
  session.reason = "";
  if (Code !== undefined) {
    history.replaceState(null, "", "#/");
    try {
      localStorage.setItem("token", (await request("login", { Code })).Token);
    } catch (error) {
      session.reason = messageOf(error);
    }
  }
  if (localStorage.getItem("token")) onToken?.();
  try {
    Object.assign(session, await request("session"), { state: "active", reason: "" });
  } catch (error) {
    session.state = "logged-out";
    if (codeOf(error) === "unreachable") session.reason = UNREACHABLE;
  }
  redraw();
}

/**
 * Receives messages over a WebSocket, and reconnects until the returned function is called.
 * @template T
 * @param {string} path @param {(message: T) => void} receive @param {(reason: string) => void} lost
 */
export function listen(path, receive, lost) {
  /** @type {WebSocket} */
  let socket;
  let isStopped = false;
  const connect = () => {
    if (isStopped) return;
    socket = new WebSocket(`ws://${location.host}/api/${path}`, ["swarmd", token()]);
    socket.onmessage = (event) => {
      receive(JSON.parse(event.data));
      redraw();
    };
    socket.onclose = async () => {
      if (isStopped) return;
      // A WebSocket does not say why it failed; a request does.
      const reason = await request("session").then(() => "The connection to swarmctl was interrupted.", messageOf);
      if (isStopped) return;
      lost(reason);
      redraw();
      setTimeout(connect, RETRY_MS);
    };
  };
  connect();
  return () => {
    isStopped = true;
    socket.close();
  };
}

/**
 * @template T
 * @typedef {{data?: T, error?: string}} Resource After an error there is no data: it might be out of date.
 */

/**
 * A response of the API. It is read again when `version` changes, and after `seconds`.
 * @template T
 * @param {string} path
 * @param {{version?: string | number, seconds?: number | ((data: T) => number)}} [options]
 * @returns {Resource<T>}
 */
export function resource(path, { version = "", seconds = 30 } = {}) {
  const state = subscribe(path, () => {
    let timer = 0;
    let isBusy = false;
    let isStopped = false;
    /** @type {Resource<T> & {version?: string, load: () => Promise<void>}} */
    const state = {
      async load() {
        if (isBusy) return;
        isBusy = true;
        clearTimeout(timer);
        const asked = state.version ?? "";
        let pause = 3;
        try {
          /** @type {T} */
          const data = await request(`read${path}`, undefined, { "X-Version": asked });
          Object.assign(state, { data, error: undefined });
          pause = typeof seconds === "number" ? seconds : seconds(data);
        } catch (error) {
          Object.assign(state, { data: undefined, error: explained(error) });
        }
        isBusy = false;
        if (!isStopped) timer = setTimeout(state.load, asked === state.version ? 1000 * pause : 0);
        redraw();
      },
    };
    const stop = () => {
      isStopped = true;
      clearTimeout(timer);
    };
    return { state, stop };
  });
  if (state.version !== String(version)) {
    state.version = String(version);
    state.load();
  }
  return state;
}
