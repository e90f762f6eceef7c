// `watch`: follows the states of keys across reconnects, in bounded memory.

import { datatypeEntry } from "./entries.js";
import { check, DynamoError, STAND_INS } from "./errors.js";
import { foundAt, isUnknown } from "./found.js";
import { parse } from "./json.js";
import { readState } from "./keys.js";
import { keyId, keyOf, segment, withQuery } from "./names.js";
import { joinQueue } from "./tabs.js";
import { now, sleep } from "./transport.js";

/** @import { BucketScope } from "./client.js" */

const SILENCE_MS = 20_000; // a watch gets a heartbeat every 15 s
const UNREAD_CHARS_MAX = 2 ** 24; // beyond this, a watch keeps only the names of changed keys

/**
 * @param {BucketScope} bucket
 * @returns {AsyncGenerator<any, void>}
 */
export async function* watchKeys(bucket, options) {
  const { group, prefix, start, end, keys, signal, merge = bucket.merge } = options;
  const isValid = (group ?? prefix ?? start ?? end) === undefined ? keys?.length : !keys;
  check(isValid, "watch needs either a prefix or an array of keys, or a range with start or end");
  keys?.forEach(segment);
  const watch = new Watch(
    bucket,
    withQuery(`${bucket.path}/watch`, { key: keys, group, prefix, start, end }),
    options,
  );
  for await (const [key, state] of watch.states(signal)) {
    yield [key, foundAt(bucket, key, state, merge)];
  }
}

/** Parses an event. A data type gets `values`, as any other state has. */
function eventOf(line) {
  const event = JSON.parse(line);
  return event.type ? { ...event, value: undefined, values: [datatypeEntry(parse(line))] } : event;
}

async function* linesOf(reader, onSilence) {
  const decoder = new TextDecoder();
  for (let rest = ""; ;) {
    const timer = setTimeout(onSilence, SILENCE_MS);
    const { value, done } = await reader.read().finally(() => clearTimeout(timer));
    if (done) return;
    const lines = (rest + decoder.decode(value, { stream: true })).split("\n");
    rest = lines.pop() ?? "";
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
  /** @type {{ isSynced?: boolean }} */
  #status = {};
  #betterUrl;
  #connection;
  #hasConnected = false;
  #hasEnded = false;
  #failure;
  /** @type {(value?: unknown) => void} */
  #wake = () => {};

  /** @param {BucketScope} bucket */
  constructor(bucket, path, { keys, allowPartial, onStatus }) {
    this.bucket = bucket;
    this.transport = bucket.transport;
    this.path = path;
    this.isRange = !keys;
    this.allowPartial = allowPartial;
    this.onStatus = onStatus;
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
    if (!this.#reported.has(keyId(key))) this.#reported.set(keyId(key), { key });
  }

  #forget(key) {
    this.#unreadChars -= this.#unread.get(keyId(key))?.chars ?? 0;
    this.#unread.delete(keyId(key));
    this.#postponed.delete(keyId(key));
  }

  #enqueue(item) {
    const id = keyId(item.key);
    this.#unreadChars -= this.#unread.get(id)?.chars ?? 0;
    if (this.#unreadChars + item.chars > UNREAD_CHARS_MAX) item = { key: item.key };
    this.#unreadChars += item.chars ?? 0;
    this.#unread.set(id, item); // a key keeps its place, so that busy keys cannot starve it
    this.#postponed.delete(id);
    this.#wake();
  }

  #isNew(key, { values, context, primaries }) {
    const id = keyId(key);
    const exists = values.some((entry) => !entry.deleted);
    const times = values.map((entry) => entry.modified_at_ms).sort();
    const version = exists ? `${context} ${times} ${primaries}` : "missing";
    const previous = this.#reported.get(id)?.version ?? (this.isRange ? "missing" : "none");
    if (exists || !this.isRange) this.#reported.set(id, { key, version });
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
    const read = (quorums) => readState(this.bucket, key, quorums);
    let state;
    let isSettled = false;
    this.#remember(key);
    try {
      if (isOmitted) state = await read({ pr: 1 });
      else state = await read({ r: "all", pr: "all" }).catch(() => undefined);
      isSettled = isOmitted ? !state.values.length : state !== undefined;
      state ??= await read({ r: "all" }).catch(() => read({}));
      if (isUnknown(state) && !this.allowPartial) throw new Error(STAND_INS);
      this.#keyErrors.delete(keyId(key));
    } catch (error) {
      this.#keyErrors.set(keyId(key), [key, error.message]);
      state = undefined;
      isSettled = false;
    }
    if (this.#unread.get(keyId(key))?.state) return undefined; // an event has arrived meanwhile
    if (!isSettled && !this.#unread.has(keyId(key))) this.#postponed.set(keyId(key), item);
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

  /**
   * Follows one connection. Throws if it fails, and otherwise returns how long to pause.
   * @returns {Promise<number>}
   */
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
    if (globalThis.location) joinQueue(url, this.bucket.maxStreams, signal, giveWay);
    try {
      for await (const line of linesOf(reader, () => reader.cancel().catch(() => {}))) {
        const event = eventOf(line);
        const key = keyOf(event);
        if (key !== undefined) {
          omitted.delete(keyId(key));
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
          pauseMs ??= 500 + 2 * (now() - startMs); // large ranges take fewer turns
          if (mustGiveWay) return pauseMs;
        }
      }
      throw new Error("it was closed, or fell silent");
    } catch (error) {
      if (signal.aborted) return pauseMs ?? 0;
      this.transport.leave(url);
      if (error instanceof DynamoError) throw error;
      throw new DynamoError("unreachable", `the connection to ${url} was lost: ${error.message}`);
    } finally {
      connection.abort();
    }
  }

  #onKeyEvent(key, event, chars) {
    const id = keyId(key);
    if (event.error || (isUnknown(event) && !this.allowPartial)) {
      this.#keyErrors.set(id, [key, event.error ?? STAND_INS]); // its state follows after recovery
      this.#remember(key);
      this.#wake();
      return;
    }
    this.#keyErrors.delete(id);
    if (!event.values) this.#enqueue({ key });
    else if (event.values.length || !this.isRange || this.#reported.has(id)) {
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
