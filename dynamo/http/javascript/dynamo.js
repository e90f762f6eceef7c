// A client for browsers and Node.js 20 or later. `dynamo.d.ts` describes its interface.

const FIRST_ATTEMPT_MS = 2000; // a request then tries the next URL, and waits twice as long there
const SILENCE_MS = 20_000; // a watch gets a heartbeat every 15 s
const UNREAD_CHARS_MAX = 2 ** 24; // beyond this, a watch keeps only the names of changed keys
const ARGUMENTS_MAX = 8192; // per call, which is far below the limit of any engine
const BACKOFFS_MAX = 1000;
const LOOPBACK = /^(127(\.\d+){3}|\[::1]|(.*\.)?localhost)$/;
const STAND_INS = "no primary of the key is reachable, so it may exist; try again later";
const UPGRADE_NODES = "the node runs release 0.14.0; upgrade all nodes first, and then the clients";
const NEEDS_MAJORITY = "without merge, update needs a majority of the key's primaries";

export class DynamoError extends Error {
  name = "DynamoError";

  constructor(code, message, { status = 0, definite = true, cause } = {}) {
    super(message, cause && { cause });
    Object.assign(this, { code, status, definite });
  }
}

const now = () => performance.now();
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const hex = (number, digits) => number.toString(16).padStart(digits, "0");
const randomHex = (digits) =>
  Array.from(crypto.getRandomValues(new Uint8Array(digits)), (byte) => hex(byte % 16, 1)).join("");
const utf8 = (text) => new TextEncoder().encode(text);

function toBase64(bytes) {
  let binary = "";
  for (let start = 0; start < bytes.length; start += ARGUMENTS_MAX) {
    binary += String.fromCharCode.apply(null, bytes.subarray(start, start + ARGUMENTS_MAX));
  }
  return btoa(binary);
}

function fromBase64(text) {
  const binary = atob(text);
  return new Uint8Array(binary.length).map((_, index) => binary.charCodeAt(index));
}

function check(condition, message) {
  if (!condition) throw new DynamoError("bad-request", message);
}

/** Checks options against their types, which are written as in "string|number". */
function checkOptions(options, types) {
  check(options && typeof options === "object", "options must be an object");
  for (const [name, value] of Object.entries(options)) {
    check(Object.hasOwn(types, name), `unknown option ${name}; use ${Object.keys(types)}`);
    const type = value === null || Number.isNaN(value) ? String(value) : typeof value;
    const isValid = value === undefined || types[name].includes(type);
    check(isValid, `${name} must be of type ${types[name]}, got ${type}`);
  }
  check(/^[\w+/=-]+$/.test(options.context ?? "none"), "context must come from a read of the key");
  for (const name of ["timeoutS", "retryS"]) {
    check(!(options[name] <= 0 || options[name] > 3600), `${name} must be between 0 and 3600`);
  }
  return options;
}

// -- Names and values -----------------------------------------------------------------------------

function escape(name) {
  if (name instanceof Uint8Array) return Array.from(name, (byte) => `%${hex(byte, 2)}`).join("");
  check(typeof name === "string", `a name must be a string or a Uint8Array, got ${typeof name}`);
  check(!/\p{Surrogate}/u.test(name), "a name must not contain an unpaired surrogate");
  return encodeURIComponent(name);
}

function segment(name) {
  const escaped = escape(name);
  check(!/^(\.|%2e){0,2}$/.test(escaped), 'a URL cannot contain the names "", "." and ".."');
  return escaped;
}

function queryOf(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined);
  const text = (value) => escape(typeof value === "object" ? value : String(value));
  return given.map(([name, value]) => `${name}=${text(value)}`).join("&");
}

function keyOf(result) {
  if (result.key_base64 === undefined) return result.key;
  const bytes = fromBase64(result.key_base64);
  try {
    return decodeURIComponent(escape(bytes));
  } catch {
    return bytes;
  }
}

// Values travel as text, and large integers pass through `JSON` as marked strings. Otherwise,
// parsing a response would round them.
const MARK = randomHex(32);
const JSON_TYPE = /^application\/([^;]*\+)?json\s*(;|$)/i;
const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

function parse(text) {
  const value = JSON.parse(text);
  if (!/(?:^|[\s:,[-])\d{16}/.test(text)) return value;
  const isLarge = (token) => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
  const marked = text.replace(TOKENS, (token) => (isLarge(token) ? `"${MARK}${token}"` : token));
  if (marked.length === text.length) return value;
  const isMarked = (item) => typeof item === "string" && item.startsWith(MARK);
  return JSON.parse(marked, (_, item) => (isMarked(item) ? BigInt(item.slice(MARK.length)) : item));
}

function stringify(value) {
  const text = JSON.stringify(value, (_, item) => {
    if (typeof item === "bigint") return MARK + item;
    if (typeof item === "string" || typeof item === "boolean") return item;
    if (typeof item === "number") {
      if (Math.abs(item) <= Number.MAX_SAFE_INTEGER) return item;
      check(Number.isFinite(item), `${item} is not JSON`);
      return MARK + item.toExponential();
    }
    const kind = Object.prototype.toString.call(item).slice(8, -1);
    check(
      /^(Object|Array|String|Number|Boolean|Null|Undefined)$/.test(kind),
      `${kind} is not JSON`,
    );
    return item;
  });
  check(text !== undefined, "undefined is not JSON; use null, or delete the key");
  return text.replace(new RegExp(`"${MARK}([^"]*)"`, "g"), "$1");
}

function formatOf({ value, content_type, content_encoding }) {
  if (value === undefined || content_encoding) return "bytes";
  if (JSON_TYPE.test(content_type)) return "json";
  return /^text\//i.test(content_type) ? "text" : "bytes";
}

function decode(entry) {
  const format = formatOf(entry);
  if (entry.value === undefined) return fromBase64(entry.value_base64);
  if (format !== "json") return format === "text" ? entry.value : utf8(entry.value);
  try {
    return parse(entry.value);
  } catch (cause) {
    throw new DynamoError("undecodable", `the value is not valid JSON: ${cause.message}`, {
      cause,
    });
  }
}

/** The entry that stores `value`, in the format of the `newest` entry that it replaces. */
function encode(value, indexes = {}, newest = undefined) {
  let format = value instanceof Uint8Array ? "bytes" : "json";
  if (typeof value === "string" && newest && formatOf(newest) === "text") format = "text";
  const entry = { indexes: [] };
  if (format === "bytes") entry.value_base64 = toBase64(value);
  else entry.value = format === "text" ? value : stringify(value);
  if (newest && formatOf(newest) === format) {
    entry.content_type = newest.content_type;
    entry.content_encoding = newest.content_encoding;
  } else if (format === "json") entry.content_type = "application/json";

  for (const [name, terms] of Object.entries(indexes)) {
    for (const term of [terms].flat()) {
      check(
        /string|number|bigint/.test(typeof term),
        `a term of ${name} must be text or an integer`,
      );
      entry.indexes.push([name, String(term)]);
    }
  }
  return entry;
}

/** The `keep` parameter of an update. The node keeps each field that the write does not mention. */
function keptBy({ ttlS, indexes = {} }) {
  const cleared = Object.keys(indexes).filter((name) => ![indexes[name]].flat().length);
  const kept = ttlS === undefined ? "all" : "indexes,metadata,links";
  return [kept, ...cleared.map((name) => `-indexes.${name.toLowerCase()}`)].join(",");
}

/** Whether only stand-ins responded, and they hold neither a value nor a tombstone. */
function isUnknown({ primaries, values, clock = {} }) {
  return primaries === 0 && values?.length === 0 && !Object.keys(clock).length;
}

class Found {
  #merge;
  #siblingCount;

  constructor({ values = [], context, primaries }, merge) {
    this.entries = values.filter((entry) => !entry.deleted);
    this.entries.sort((a, b) => a.modified_at_ms - b.modified_at_ms);
    this.exists = this.entries.length > 0;
    this.hasConcurrentDelete = this.exists && this.entries.length < values.length;
    this.context = context;
    this.reachedPrimary = primaries !== 0;
    const ttls = this.entries.map((entry) => entry.ttl_s);
    this.ttlS = this.exists && ttls.every(Boolean) ? Math.max(...ttls) : undefined;
    this.#merge = merge;
    this.#siblingCount = values.length;
  }

  get values() {
    return this.entries.map(decode);
  }

  get value() {
    if (this.exists && this.#siblingCount > 1 && !this.#merge) {
      const message = `the key has ${this.#siblingCount} siblings; pass merge, or use found.values`;
      throw new DynamoError("conflict", message);
    }
    if (this.entries.length < 2) return this.values[0];
    const merged = this.#merge(this.values);
    check(merged !== undefined && !(merged instanceof Promise), "merge must return a value");
    return merged;
  }
}

// -- Requests -------------------------------------------------------------------------------------

async function errorOf(response, isWrite) {
  const { status, headers } = response;
  const code = headers.get("X-Dynamo-Error") ?? "unavailable"; // a proxy's response has no code
  const text = await response.text();
  const isJson = headers.has("X-Dynamo-Error") && JSON_TYPE.test(headers.get("Content-Type"));
  const document = isJson ? JSON.parse(text) : {};
  const stated = headers.get("X-Dynamo-Definite");
  const definite = !isWrite || (stated ? stated === "true" : status < 500);
  let message = document.error ?? (text.trim().slice(0, 500) || `HTTP status ${status}`);
  if (message.includes("does not support the query parameter keep:")) message = UPGRADE_NODES;
  return new DynamoError(code, message, { status, definite });
}

/** Whether another node might respond differently. */
const isNodeFailure = (error) => error.status === 0 || error.status >= 500;

/** Sends requests to one URL until it fails, so that a client stays on one side of a partition. */
class Transport {
  #login = {};
  backoffs = new Map(); // by path, the time until which the updates of a contested key back off

  constructor(urls, { user, password, timeoutS = 10, retryWrites = false, maxStreams = 3 }) {
    this.urls = (typeof urls === "string" ? urls.split(",") : Array.from(urls ?? [], String)).map(
      (url) => url.trim().replace(/\/+$/, ""),
    );
    const isValid = this.urls.length && this.urls.every((url) => /^https?:\/\/[^@?#]+$/.test(url));
    check(isValid, "pass one or more URLs such as http://127.0.0.1:8098, without a login or query");
    check((user === undefined) === (password === undefined), "pass both user and password");
    if (user !== undefined) {
      const isPrivate = (url) => url.startsWith("https:") || LOOPBACK.test(new URL(url).hostname);
      check(this.urls.every(isPrivate), "a login for another machine requires an https:// URL");
      this.#login.Authorization = `Basic ${toBase64(utf8(`${user}:${password}`))}`;
    }
    Object.assign(this, { url: this.urls[0], timeoutMs: timeoutS * 1000, retryWrites, maxStreams });
  }

  leave(url) {
    if (this.url === url) this.url = this.urls[(this.urls.indexOf(url) + 1) % this.urls.length];
  }

  /** One attempt. The response must begin within `patienceMs`, and end before `deadlineMs`. */
  async #send(url, path, { body, headers, signal, isStream }, patienceMs, deadlineMs) {
    const isWrite = body !== undefined;
    const limit = new AbortController();
    const abort = () => limit.abort();
    const timers = [patienceMs, deadlineMs - now()].map((ms) =>
      setTimeout(abort, Math.min(ms, 4e6)),
    );
    signal?.throwIfAborted();
    signal?.addEventListener("abort", abort);
    try {
      // Proxies do not resend a POST. Without credentials, a 401 opens no login dialog.
      const response = await fetch(url + path, {
        method: isWrite ? "POST" : "GET",
        body,
        headers: { ...this.#login, ...headers },
        credentials: "omit",
        cache: "no-store",
        redirect: "manual", // following one can turn a write into a read, which would succeed
        signal: limit.signal,
      });
      clearTimeout(timers[0]);
      if (response.type === "opaqueredirect" || (response.status >= 300 && response.status < 400)) {
        const message = `${url} responded with a redirect; use the URL of a node or of its proxy`;
        throw new DynamoError("unreachable", message, { definite: !isWrite });
      }
      const isMissing = response.headers.get("X-Dynamo-Error") === "not-found";
      if (!response.ok && !isMissing) throw await errorOf(response, isWrite);
      if (isStream) return { url, reader: response.body.getReader() };
      const text = await response.text();
      return isWrite ? undefined : { ...JSON.parse(text), url, etag: response.headers.get("ETag") };
    } catch (cause) {
      signal?.throwIfAborted();
      let error = cause;
      if (!(cause instanceof DynamoError)) {
        const definite = !isWrite || cause.cause?.code === "ECONNREFUSED"; // only Node.js tells
        const hint = globalThis.location ? "; is it up, and is this page in its http_origins?" : "";
        error = limit.signal.aborted
          ? new DynamoError("timeout", `${url} did not respond in time`, { definite })
          : new DynamoError("unreachable", `no response from ${url}${hint}`, { definite, cause });
      }
      if (isNodeFailure(error)) this.leave(url);
      throw error;
    } finally {
      timers.forEach(clearTimeout);
    }
  }

  /** Tries each URL, and the first one again. */
  async read(path, request = {}) {
    const deadlineMs = now() + this.timeoutMs;
    const first = this.urls.indexOf(request.url ?? this.url);
    for (let tries = 0; ; tries++) {
      const isLast = tries === this.urls.length;
      const patienceMs =
        isLast || this.urls.length === 1 ? Infinity : FIRST_ATTEMPT_MS * 2 ** tries;
      const url = this.urls[(first + tries) % this.urls.length];
      try {
        return await this.#send(url, path, request, patienceMs, deadlineMs);
      } catch (error) {
        if (isLast) this.url = url; // no node did better, so stay on this side of a partition
        if (!isNodeFailure(error) || isLast || now() >= deadlineMs - 5) throw error;
      }
    }
  }

  /**
   * Asks how a bucket treats writes. This precedes every write, because it also finds a live node.
   * A write cannot search for one, since `fetch` reports a refused connection like a lost response.
   */
  async prepareWrite(bucketPath) {
    const support = await this.read(`${bucketPath}/retries`);
    return { ...support, bucketPath, offsetMs: support.time_ms - now() };
  }

  /** Even a write that is not retried has an idempotency key, because browsers resend requests. */
  async write(path, { query, headers, body = "" }, support) {
    let { url, supported, consistent, offsetMs } = support;
    const deadlineMs = now() + this.timeoutMs;
    const digits = `${hex(Math.floor(now() + offsetMs), 12)}7${randomHex(3)}8${randomHex(15)}`;
    const id = digits.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-"); // a version 7 UUID
    const mayRepeat = supported && (consistent || this.retryWrites);
    const target = `${path}?${queryOf({ ...query, timeout: Math.ceil(this.timeoutMs * 0.9) })}`;
    headers = { ...headers, "X-Dynamo-Deadline": Math.floor(deadlineMs + offsetMs) };
    let unknown; // the error of the last attempt that may have taken effect
    for (let tries = 0, attempt = 1; ; tries++) {
      if (supported) Object.assign(headers, { "Idempotency-Key": id, "X-Dynamo-Attempt": attempt });
      const patienceMs = mayRepeat && this.urls.length > 1 ? FIRST_ATTEMPT_MS * attempt : Infinity;
      try {
        return await this.#send(url, target, { body, headers }, patienceMs, deadlineMs);
      } catch (error) {
        if (error.status === 412) throw error; // this is also the outcome of the earlier attempts
        if (!error.definite) {
          unknown = error;
          attempt++;
        }
        const mayContinue = unknown ? mayRepeat : tries + 1 < this.urls.length;
        const pauseMs = Math.min(50 * tries, 1000);
        const isLate = now() + pauseMs >= deadlineMs - 5;
        if (!isNodeFailure(error) || !mayContinue || isLate) throw unknown ?? error;
        await sleep(pauseMs);
        url = mayRepeat ? this.url : (await this.prepareWrite(support.bucketPath)).url;
      }
    }
  }
}

// -- The client -----------------------------------------------------------------------------------

export class Client {
  #transport;
  #updates = new Map(); // each key's queue of updates

  constructor(urls, options = {}) {
    const limits = { timeoutS: "number", retryWrites: "boolean", maxStreams: "number" };
    checkOptions(options, { user: "string", password: "string", ...limits });
    this.#transport = new Transport(urls, options);
  }

  bucket(name, options = {}) {
    const { type, merge } = checkOptions(options, { type: "string", merge: "function" });
    const path = `${type === undefined ? "" : `/types/${segment(type)}`}/buckets/${segment(name)}`;
    return new Bucket(this.#transport, this.#updates, path, merge);
  }
}

const WRITING = { ttlS: "number", indexes: "object" };

class Bucket {
  #transport;
  #updates;
  #path;
  #merge;

  constructor(transport, updates, path, merge) {
    this.#transport = transport;
    this.#updates = updates;
    this.#path = path;
    this.#merge = merge;
  }

  #keyPath(key) {
    return `${this.#path}/keys/${segment(key)}`;
  }

  #read(key, query = "") {
    return this.#transport.read(`${this.#keyPath(key)}/versions${query}`);
  }

  async get(key, options = {}) {
    const { merge = this.#merge } = checkOptions(options, { merge: "function" });
    let state = await this.#read(key);
    if (isUnknown(state)) state = await this.#read(key, "?pr=1"); // fails over, or fails
    return new Found(state, merge);
  }

  async put(key, value, options = {}) {
    const types = { context: "string", ifNoneMatch: "boolean", keep: "string|object", ...WRITING };
    const { context, ifNoneMatch, keep, ttlS, indexes } = checkOptions(options, types);
    const query = { keep: keep?.length === 0 ? undefined : keep?.toString() };
    const path = `${this.#keyPath(key)}/versions`;
    const body = stringify({ ...encode(value, indexes), context, ttl_s: ttlS });
    const headers = ifNoneMatch ? { "If-None-Match": "*" } : {};
    const support = await this.#transport.prepareWrite(this.#path);
    if (context && this.#merge && !ifNoneMatch) checkMerge(support);
    await this.#transport.write(path, { query, headers, body }, support);
  }

  async delete(key, options = {}) {
    const { context } = checkOptions(options, { context: "string" });
    const path = `${this.#keyPath(key)}/delete`;
    const headers = context ? { "X-Riak-Vclock": context } : {};
    await this.#transport.write(path, { headers }, await this.#transport.prepareWrite(this.#path));
  }

  async update(key, change, options = {}) {
    checkOptions(options, { merge: "function", conditional: "boolean", retryS: "number", ...WRITING });
    check(typeof change === "function", "update needs a function that returns the new value");
    const retryMs = (options.retryS ?? 30) * 1000;
    const path = this.#keyPath(key);
    const queue = this.#updates.get(path) ?? { progressMs: 0 };
    const result = waitForTurn(queue, retryMs).then(async () => {
      const deadlineMs = now() + retryMs;
      const { backoffs } = this.#transport;
      // Let others go first after a contested win, or the nearest clients would always win.
      let backoffMs = Math.max((backoffs.get(path) ?? 0) - now(), 0);
      backoffs.delete(path);
      if (backoffMs) await sleep(Math.random() * Math.min(backoffMs, retryMs / 8));
      const attempt = { support: await this.#transport.prepareWrite(this.#path) };
      for (let decay = 0.75; ; decay = 1) {
        const beganMs = now();
        const { value, lostRace, expiresMs } = await this.#tryUpdate(key, change, options, attempt);
        if (!lostRace) {
          queue.progressMs = now();
          if (backoffs.size >= BACKOFFS_MAX) backoffs.clear();
          if (decay * backoffMs >= 10) backoffs.set(path, now() + decay * backoffMs);
          return value;
        }
        attempt.expiresMs = expiresMs;
        const tookMs = now() - beganMs; // slow attempts overlap more
        backoffMs = Math.min(Math.max(2 * backoffMs, tookMs, 10), Math.max(32 * tookMs, 500));
        // Backoff alone favours newcomers. It shrinks again with age, so that no update starves.
        const untilUrgentMs = deadlineMs - retryMs / 2 - now();
        const pauseMs = Math.random() * Math.min(backoffMs, Math.max(untilUrgentMs / 8, 120));
        if (now() + pauseMs >= deadlineMs) throw lostRace;
        await sleep(pauseMs);
      }
    });
    const end = Promise.allSettled([queue.end, result]).then(() => {
      if (queue.end === end) this.#updates.delete(path);
    });
    queue.end = end;
    this.#updates.set(path, queue);
    return result;
  }

  /** `expiresMs` is the earliest time at which the value that the last attempt read expires. */
  async #tryUpdate(key, change, options, { support, expiresMs }) {
    const { merge = this.#merge, ttlS, indexes } = options;
    if (merge) checkMerge(support);
    const isMerged = Boolean(merge) && !options.conditional && keepsSiblings(support);
    const explain = (error) => {
      if (!merge && error.code === "quorum-not-met") error.message += ` (${NEEDS_MAJORITY})`;
      throw error;
    };
    const askedMs = now();
    // If `change` decides to write nothing, no condition would reveal a stale read.
    const state = await this.#read(key, isMerged ? "" : "?sloppy_quorum=false").catch(explain);
    const found = new Found(state, merge);
    if (!found.exists && expiresMs <= now()) return {};
    const value = await change(found.value);
    if (value === undefined && isUnknown(state)) throw new DynamoError("quorum-not-met", STAND_INS);
    if (value === undefined) return {};

    const entry = encode(value, indexes, found.entries.at(-1));
    const request = { body: stringify({ ...entry, context: found.context, ttl_s: ttlS }) };
    if (found.exists) request.query = { keep: keptBy(options) };
    if (!isMerged) {
      const etag = state.etag?.replace(/^W\//, ""); // a proxy that compresses weakens the ETag
      check(etag || !found.exists, "the read has no ETag; check that no proxy removes the header");
      request.headers = found.exists ? { "If-Match": etag } : { "If-None-Match": "*" };
      request.query = { ...request.query, sloppy_condition: false };
    }
    try {
      const path = `${this.#keyPath(key)}/versions`;
      await this.#transport.write(path, request, { ...support, url: state.url });
      return { value };
    } catch (error) {
      if (error.status !== 412 && error.code !== "too-many-siblings") explain(error);
      const leftS = ttlS === undefined ? found.ttlS : undefined;
      return { lostRace: error, expiresMs: askedMs + 1000 * (leftS ?? Infinity) };
    }
  }

  async *range(options = {}) {
    const bound = "string|number|bigint|object";
    const bounds = { prefix: "string|object", start: bound, end: bound, index: "string" };
    checkOptions(options, { ...bounds, reverse: "boolean", limit: "number", merge: "function" });
    let { merge = this.#merge, limit = Infinity, ...query } = options;
    check(limit >= 0 && Math.floor(limit) === limit, "limit must be a whole number");
    while (limit > 0) {
      query.max_results = Math.min(limit, 200);
      const page = await this.#transport.read(`${this.#path}/bulk/range?${queryOf(query)}`);
      for (const result of page.results) {
        if (result.error) throw new DynamoError(result.code, result.error, result);
        limit--;
        yield [keyOf(result), new Found(result, merge)];
      }
      if (!page.continuation) return;
      query.continuation = page.continuation;
    }
  }

  async *watch(options = {}) {
    const callbacks = { onStatus: "function", merge: "function" };
    checkOptions(options, {
      prefix: "string|object",
      keys: "object",
      signal: "object",
      ...callbacks,
    });
    const { prefix, keys, signal, onStatus, merge = this.#merge } = options;
    check(
      prefix === undefined ? keys?.[0] : !keys,
      "watch needs either a prefix or an array of keys",
    );
    const query = keys?.map((key) => `key=${segment(key)}`).join("&") ?? queryOf({ prefix });
    const read = (key, quorum) => this.#read(key, quorum);
    const watch = new Watch(this.#transport, `${this.#path}/watch?${query}`, read, !keys, onStatus);
    for await (const [key, state] of watch.states(signal)) yield [key, new Found(state, merge)];
  }
}

const keepsSiblings = (support) =>
  !support.consistent && ["causal", "siblings"].includes(support.conflict_policy);

function checkMerge(support) {
  const message = "merge would never be called, since the bucket keeps no siblings; remove it";
  check(keepsSiblings(support) || support.consistent || !support.conflict_policy, message);
}

/** Waits for the earlier updates of a key, unless none of them succeeds for `limitMs`. */
function waitForTurn(queue, limitMs) {
  return new Promise((resolve, reject) => {
    let timer = setTimeout(function expire() {
      const leftMs = queue.progressMs + limitMs - now();
      if (leftMs > 0) timer = setTimeout(expire, leftMs);
      else reject(new DynamoError("timeout", "an earlier update of the key has exceeded retryS"));
    }, limitMs);
    Promise.resolve(queue.end).then(() => resolve(clearTimeout(timer)));
  });
}

// -- Watches --------------------------------------------------------------------------------------

/**
 * Calls `giveWay` once `count` other connections to the host, in any tab, rank before this one.
 *
 * All tabs share six connections per host. So only the first few watches keep their stream, and the
 * others take turns: they connect, read the current states, and close. Visible tabs rank first,
 * and then older connections. Tabs exchange only their ranks, and never any data.
 */
function joinQueue(url, count, signal, giveWay) {
  const channel = new BroadcastChannel(`dynamo watches of ${new URL(url).host}`);
  const rank = `${globalThis.document?.hidden ? "hidden" : "active"} ${Date.now()} ${randomHex(8)}`;
  const ahead = new Set();
  channel.onmessage = ({ data }) => {
    if (data.rank < rank) ahead.add(data.rank);
    else if (data.isNew) channel.postMessage({ rank });
    if (ahead.size >= count) giveWay();
  };
  channel.postMessage({ rank, isNew: true });
  signal.addEventListener("abort", () => channel.close());
  for (const event of ["visibilitychange", "freeze"]) {
    globalThis.document?.addEventListener(event, giveWay, { signal });
  }
}

async function* linesOf(reader, onSilence) {
  const decoder = new TextDecoder();
  for (let rest = ""; ;) {
    const timer = setTimeout(onSilence, SILENCE_MS);
    const { value, done } = await reader.read().finally(() => clearTimeout(timer));
    if (done) return;
    const lines = (rest + decoder.decode(value, { stream: true })).split("\n");
    rest = lines.pop();
    yield* lines.filter(Boolean);
  }
}

/**
 * One task follows a connection after another, and collects each key's latest event in `#unread`.
 * The application's loop empties it, so a slow loop skips states and never blocks a connection.
 * The maps are indexed by the escaped key.
 */
class Watch {
  #unread = new Map(); // { key, state, chars }, or { key, isOmitted } if the key must be read
  #unreadChars = 0;
  #postponed = new Map(); // the reads to repeat
  #reported = new Map(); // { key, version }
  #keyErrors = new Map();
  #unreachableCounts = new Map(); // by URL
  #link = { isSynced: false, isReconnecting: false, unreachable: [] };
  #status = {};
  #betterUrl;
  #connection;
  #hasConnected = false;
  #hasEnded = false;
  #failure;
  #wake = () => {};

  constructor(transport, path, read, isPrefix, onStatus) {
    Object.assign(this, { transport, path, read, isPrefix, onStatus });
  }

  async *states(signal) {
    const end = () => {
      this.#hasEnded = true;
      this.#connection?.abort();
      this.#wake();
    };
    if (signal?.aborted) return;
    signal?.addEventListener("abort", end);
    this.#reconnectForever()
      .catch((error) => (this.#failure = error))
      .finally(end);
    const timer = setInterval(() => this.#postponed.forEach((item) => this.#enqueue(item)), 3000);
    try {
      while (!this.#hasEnded) {
        const woken = new Promise((resolve) => (this.#wake = resolve));
        this.#reportStatus();
        const [item] = this.#unread.values();
        if (!item) {
          await woken;
          continue;
        }
        this.#forget(item.key);
        const state = item.state ?? (await this.#readKey(item));
        if (state && !this.#hasEnded && this.#isNew(item.key, state)) yield [item.key, state];
      }
      if (this.#failure) throw this.#failure;
    } finally {
      clearInterval(timer);
      signal?.removeEventListener("abort", end);
      end();
    }
  }

  #reportStatus() {
    const status = { ...this.#link, keyErrors: Object.fromEntries(this.#keyErrors.values()) };
    if (!this.#status.isSynced && this.#unread.size) status.isSynced = false;
    if (JSON.stringify(status) === JSON.stringify(this.#status)) return;
    this.#status = status;
    this.onStatus?.(status);
  }

  /** Makes the next connection account for a key whose state has not been reported yet. */
  #remember(key) {
    if (!this.#reported.has(escape(key))) this.#reported.set(escape(key), { key });
  }

  #forget(key) {
    this.#unreadChars -= this.#unread.get(escape(key))?.chars ?? 0;
    this.#unread.delete(escape(key));
    this.#postponed.delete(escape(key));
  }

  #enqueue(item) {
    const id = escape(item.key);
    this.#unreadChars -= this.#unread.get(id)?.chars ?? 0;
    if (this.#unreadChars + item.chars > UNREAD_CHARS_MAX) item = { key: item.key };
    this.#unreadChars += item.chars ?? 0;
    this.#unread.set(id, item); // a key keeps its place, so that busy keys cannot starve it
    this.#postponed.delete(id);
    this.#wake();
  }

  #isNew(key, { values, context, primaries }) {
    const id = escape(key);
    const exists = values.some((entry) => !entry.deleted);
    const times = values.map((entry) => entry.modified_at_ms).sort();
    const version = exists ? `${context} ${times} ${primaries}` : "missing";
    const previous = this.#reported.get(id)?.version ?? (this.isPrefix ? "missing" : "none");
    if (exists || !this.isPrefix) this.#reported.set(id, { key, version });
    else this.#reported.delete(id);
    return version !== previous;
  }

  /**
   * A large value is announced only once, perhaps by a single replica, so only a read of all
   * primaries is sure to find it. A key that a connection has omitted is deleted only if a primary
   * confirms that. Any other result is provisional, and the key is read again later.
   */
  async #readKey(item) {
    const { key, isOmitted } = item;
    let state;
    let isSettled = false;
    this.#remember(key);
    try {
      if (isOmitted) state = await this.read(key, "?pr=1");
      else state = await this.read(key, "?r=all&pr=all").catch(() => undefined);
      isSettled = isOmitted ? !state.values.length : state !== undefined;
      state ??= await this.read(key, "?r=all").catch(() => this.read(key, ""));
      if (isUnknown(state)) throw new Error(STAND_INS);
      this.#keyErrors.delete(escape(key));
    } catch (error) {
      this.#keyErrors.set(escape(key), [key, error.message]);
      [state, isSettled] = [undefined, false];
    }
    if (this.#unread.get(escape(key))?.state) return undefined; // an event has arrived meanwhile
    if (!isSettled && !this.#unread.has(escape(key))) this.#postponed.set(escape(key), item);
    return state;
  }

  #updateLink(changes) {
    Object.assign(this.#link, changes);
    this.#wake();
  }

  async #reconnectForever() {
    for (let backoffMs = 250; !this.#hasEnded;) {
      let pauseMs;
      try {
        pauseMs = (await this.#follow()) * (1 + Math.random());
      } catch (error) {
        if (this.#hasEnded) return;
        const isRefusal = error.code !== "unavailable" || [401, 403].includes(error.status);
        const isFinal =
          isRefusal && error.status >= 400 && error.status < 500 && error.status !== 429;
        if (isFinal || !this.#hasConnected) throw error;
        backoffMs = this.#link.isSynced ? 250 : Math.min(2 * backoffMs, 4000);
        pauseMs = Math.random() * backoffMs;
        this.#updateLink({ isSynced: false, isReconnecting: true, error: error.message });
      }
      if (!this.#hasEnded) await sleep(pauseMs);
    }
  }

  /** Follows one connection. Throws if it fails, and otherwise returns how long to pause. */
  async #follow() {
    const connection = (this.#connection = new AbortController());
    const { signal } = connection;
    const request = { url: this.#betterUrl, signal, isStream: true };
    this.#betterUrl = undefined;
    const { url, reader } = await this.transport.read(this.path, request);
    const startMs = now();
    this.#hasConnected = true;
    const omitted = new Map([...this.#reported, ...this.#unread]);
    let unreachable = [];
    let pauseMs; // set once the current states have arrived
    let mustGiveWay = false;
    const giveWay = () => {
      mustGiveWay = true;
      if (pauseMs) connection.abort();
    };
    if (globalThis.location) joinQueue(url, this.transport.maxStreams, signal, giveWay);
    try {
      for await (const line of linesOf(reader, () => reader.cancel().catch(() => {}))) {
        const event = JSON.parse(line);
        const key = keyOf(event);
        if (key !== undefined) {
          omitted.delete(escape(key));
          this.#onKeyEvent(key, event, line.length);
        } else if (event.ended) {
          const status = event.code === "too-large" ? 413 : 503; // a reconnect would not help
          throw new DynamoError(event.code, event.error, { status });
        } else if (event.unreachable) {
          unreachable = event.unreachable;
          this.#updateLink({ unreachable });
          if (this.#findBetterNode(url, unreachable.length)) return 0;
        } else if (event.synced || event.error) {
          const error = event.partial ? "only stand-ins could list some keys" : event.error;
          if (!error) omitted.forEach(({ key }) => this.#enqueue({ key, isOmitted: true }));
          if (!error) omitted.clear();
          this.#updateLink({ isSynced: !error, isReconnecting: false, unreachable, error });
          pauseMs ??= 500 + 2 * (now() - startMs); // large prefixes take fewer turns
          if (mustGiveWay) return pauseMs;
        }
      }
      throw new Error("it was closed, or fell silent");
    } catch (error) {
      if (signal.aborted) return pauseMs;
      this.transport.leave(url);
      if (error instanceof DynamoError) throw error;
      throw new DynamoError("unreachable", `the connection to ${url} was lost: ${error.message}`);
    } finally {
      connection.abort();
    }
  }

  #onKeyEvent(key, event, chars) {
    const id = escape(key);
    if (event.error || isUnknown(event)) {
      this.#keyErrors.set(id, [key, event.error ?? STAND_INS]); // its state follows after recovery
      this.#remember(key);
      this.#wake();
      return;
    }
    this.#keyErrors.delete(id);
    if (!event.values) this.#enqueue({ key });
    else if (event.values.length || !this.isPrefix || this.#reported.has(id)) {
      this.#enqueue({ key, state: event, chars });
    } else this.#forget(key);
  }

  /** A node that reaches fewer nodes than another one does may be cut off, and miss writes. */
  #findBetterNode(url, unreachableCount) {
    const counts = this.#unreachableCounts;
    if (unreachableCount === 0) counts.clear();
    counts.set(url, unreachableCount);
    const better = this.transport.urls.find((other) => (counts.get(other) ?? 0) < unreachableCount);
    if (!better) return false;
    counts.set(better, Infinity); // until it responds
    this.#betterUrl = better;
    this.transport.url = better;
    return true;
  }
}
