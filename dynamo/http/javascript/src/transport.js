// Sends requests to one URL until it fails, so that a client stays on one side of a partition.

import { toBase64, utf8 } from "./bytes.js";
import { check, DynamoError, errorOfResponse, isNodeFailure } from "./errors.js";
import { parse } from "./json.js";
import { withQuery } from "./names.js";

const LOOPBACK = /^(127(\.\d+){3}|\[::1]|(.*\.)?localhost)$/;
// Only Node.js and Bun reveal that a request was never sent.
const UNSENT_CODES = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "ConnectionRefused"];

export const FIRST_ATTEMPT_MS = 2000; // a request then tries the next URL, and waits longer there

export const now = () => performance.now();
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** The time limit for the node, which leaves time for its response to arrive. */
export const nodeTimeoutMs = (timeoutMs) => Math.ceil(timeoutMs * 0.9);

/**
 * @typedef {object} Request
 * @property {string} [body] Makes the request a POST, which proxies do not resend.
 * @property {Record<string, any>} [headers]
 * @property {AbortSignal} [signal]
 * @property {boolean} [isWrite]
 * @property {boolean} [isStream]
 */

/** @typedef {{ url: string, status: number, headers: Headers, document?: any, reader?: any }} Reply */

export class Transport {
  #login = {};
  /** By URL, the time of its latest response, or -Infinity if it has failed to respond since. */
  respondedAtMs = new Map();
  /** The cluster time minus `now()`, once a node has reported it. @type {number | undefined} */
  clockOffsetMs;

  constructor(urls, { user = undefined, password = undefined, timeoutS = 10 }) {
    const given = typeof urls === "string" ? urls.split(",") : Array.from(urls ?? [], String);
    this.urls = given.map((url) => url.trim().replace(/\/+$/, ""));
    this.url = this.urls[0];
    this.timeoutS = timeoutS;
    const isValid = this.urls.length && this.urls.every(isNodeUrl);
    check(isValid, "pass one or more URLs such as http://127.0.0.1:8098, without a login or query");
    check((user === undefined) === (password === undefined), "pass both user and password");
    if (user !== undefined) {
      const isPrivate = (url) => url.startsWith("https:") || LOOPBACK.test(new URL(url).hostname);
      check(this.urls.every(isPrivate), "a login for another machine requires an https:// URL");
      this.#login = { Authorization: `Basic ${toBase64(utf8(`${user}:${password}`))}` };
    }
  }

  leave(url) {
    if (this.url === url) this.url = this.urls[(this.urls.indexOf(url) + 1) % this.urls.length];
  }

  /**
   * Tries each URL, and the first one again.
   * @param {string} path
   * @param {Request & { query?: object, url?: string, timeoutS?: number, hasNodeTimeout?: boolean }} request
   */
  async read(path, request = {}) {
    const timeoutMs = 1000 * (request.timeoutS ?? this.timeoutS);
    const deadlineMs = now() + timeoutMs;
    const { timeoutS, hasNodeTimeout = timeoutS !== undefined } = request;
    const timeout = hasNodeTimeout ? nodeTimeoutMs(timeoutMs) : undefined;
    const target = withQuery(path, { ...request.query, timeout });
    const first = this.urls.indexOf(request.url ?? this.url);
    for (let tries = 0; ; tries++) {
      const isLast = tries === this.urls.length;
      const isPatient = isLast || this.urls.length === 1;
      const patienceMs = isPatient ? Infinity : FIRST_ATTEMPT_MS * 2 ** tries;
      const url = this.urls[(first + tries) % this.urls.length];
      try {
        return await this.send(url, target, request, patienceMs, deadlineMs);
      } catch (error) {
        if (isLast) this.url = url; // no node did better, so stay on this side of a partition
        if (!isNodeFailure(error) || isLast || now() >= deadlineMs - 5) throw error;
      }
    }
  }

  /**
   * One attempt. The response must begin within `patienceMs`, and end before `deadlineMs`.
   * A missing key is not an error.
   * @param {Request} request
   */
  async send(url, target, request, patienceMs, deadlineMs) {
    const { signal, isWrite = false } = request;
    const limit = new AbortController();
    const abort = () => limit.abort();
    signal?.throwIfAborted();
    signal?.addEventListener("abort", abort);
    const leftMs = deadlineMs - now();
    const deadlineTimer = setTimeout(abort, leftMs);
    const patienceTimer = patienceMs < leftMs ? setTimeout(abort, patienceMs) : undefined;
    let response;
    try {
      response = await fetch(url + target, {
        method: request.body === undefined ? "GET" : "POST",
        body: request.body,
        headers: { ...this.#login, ...request.headers },
        credentials: "omit", // so that a 401 opens no login dialog
        cache: "no-store",
        // Following a redirect can turn a write into a read, which would succeed. Node.js copies
        // each request, unless it has no window and rejects redirects.
        redirect: isNodeJs() ? "error" : "manual",
        window: null,
        signal: limit.signal,
      });
      clearTimeout(patienceTimer);
      return await this.#receive(url, response, request);
    } catch (cause) {
      signal?.throwIfAborted();
      let error = cause;
      if (!(cause instanceof DynamoError)) {
        // Frameworks throw their own exceptions through `fetch`, and expect to catch them.
        if (!response && !limit.signal.aborted && !isNetworkFailure(cause)) throw cause;
        error = connectionError(url, cause, limit.signal.aborted, isWrite);
      }
      if (error.status === 0) this.respondedAtMs.set(url, -Infinity);
      if (isNodeFailure(error)) this.leave(url);
      throw error;
    } finally {
      clearTimeout(deadlineTimer);
      clearTimeout(patienceTimer);
    }
  }

  /** @param {Request} request */
  async #receive(url, response, request) {
    const { isWrite, isStream } = request;
    const { status, headers } = response;
    if (response.type === "opaqueredirect" || (status >= 300 && status < 400)) {
      throw redirectError(url);
    }
    this.respondedAtMs.set(url, now());
    const clock = isWrite && headers.get("X-Dynamo-Clock");
    if (clock) this.clockOffsetMs = Number(clock) - now();
    /** @type {Reply} */
    const reply = { url, status, headers };
    if (response.ok && isStream) return { ...reply, reader: response.body.getReader() };
    const text = status === 204 ? "" : await response.text();
    if (!response.ok && headers.get("X-Dynamo-Error") !== "not-found") {
      throw errorOfResponse({ status, headers, text }, isWrite);
    }
    // Every other body is JSON. Only a data type can have an integer that needs `parse`.
    const isBareMiss = status === 404 && !text.startsWith("{");
    if (status !== 204 && !isBareMiss) {
      reply.document = /^(\{"type"|-?\d)/.test(text) ? parse(text) : JSON.parse(text);
    }
    return reply;
  }
}

const isNodeJs = () => Boolean(globalThis["process"]?.versions?.undici);

function isNodeUrl(url) {
  try {
    return /^https?:\/\/[^@?#]+$/.test(url) && Boolean(new URL(url));
  } catch {
    return false;
  }
}

/** The standard prescribes a `TypeError`. Bun and Cloudflare Workers throw other errors. */
function isNetworkFailure(error) {
  return (
    ["TypeError", "NetworkError", "FetchError"].includes(error?.name) ||
    /^(ECONN|ENOTFOUND|Connection|FailedToOpenSocket)/.test(error?.code) ||
    /^Network connection lost/.test(error?.message)
  );
}

/** Nodes do not redirect these requests, so none has received it. */
function redirectError(url) {
  const message = `${url} responded with a redirect; use the URL of a node or of its proxy`;
  return new DynamoError("unreachable", message);
}

function connectionError(url, cause, isTimeout, isWrite) {
  if (cause?.cause?.message === "unexpected redirect") return redirectError(url);
  const definite = !isWrite || UNSENT_CODES.includes(cause?.cause?.code ?? cause?.code);
  if (isTimeout) return new DynamoError("timeout", `${url} did not respond in time`, { definite });
  const hint = globalThis.location ? "; is it up, and is this page in its http_origins?" : "";
  const message =
    cause instanceof SyntaxError
      ? `the response of ${url} is not JSON; use the URL of a node or of its proxy`
      : `no response from ${url}${hint}`;
  return new DynamoError("unreachable", message, { definite, cause });
}
