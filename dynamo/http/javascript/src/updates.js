// `update`: reads a key, calls the application's function, and starts over after a lost race.

import { datatypeOf, encodeEntry, termsByIndex } from "./entries.js";
import { check, DynamoError, unconfirmedMiss } from "./errors.js";
import { foundOf, isUnknown } from "./found.js";
import { keyPath, readState } from "./keys.js";
import { keyId } from "./names.js";
import { checkOptions, WRITE_ATTRIBUTES, writeQuery } from "./options.js";
import { now, sleep } from "./transport.js";

/** @import * as api from "../dynamo.js" */
/** @import { BucketScope } from "./client.js" */

export const RETRY_S = 30;

const BACKOFFS_MAX = 1000;
const WITHOUT_VALUE = { ttlS: undefined, ttlJitter: undefined, asObject: undefined };
const NEEDS_MAJORITY =
  "without merge, update needs a majority of the key's primaries; to stay writable in a network" +
  " partition, pass merge";

/** @type {typeof api.DELETE} */
export const DELETE = /** @type {any} */ (Symbol("DELETE"));

/** @template T */
export class Write {
  /**
   * @param {T} value
   * @param {api.WriteAttributes} attributes
   */
  constructor(value, attributes = {}) {
    this.value = value;
    this.attributes = /** @type {api.WriteAttributes} */ (
      checkOptions(attributes, WRITE_ATTRIBUTES)
    );
  }

  /** Makes any other call refuse it, instead of storing it as an object. */
  get [Symbol.toStringTag]() {
    return "Write";
  }
}

export const asWrite = (result) => (result instanceof Write ? result : new Write(result));

export const updateId = (bucket, key) => `${bucket.path}/${keyId(key)}`;

/** Runs one client's updates of a key in order, and paces those that compete with other clients. */
export class UpdateQueues {
  #queues = new Map();
  #backoffs = new Map(); // the time until which the updates of a contested key back off

  /**
   * Repeats `attempt`, which returns `{ value }`, or `{ lostRace }` with the error. An update joins
   * the queues of all its keys at once, so two updates never wait for each other.
   * @param {string[]} ids
   */
  run(ids, retryS, attempt) {
    const retryMs = 1000 * retryS;
    const queues = ids.map((id) => this.#queues.get(id) ?? { id });
    const turns = queues.filter(({ end }) => end).map((queue) => waitForTurn(queue, retryMs));
    const result = Promise.all(turns).then(async () => {
      const value = await this.#repeat(ids, retryMs, attempt);
      for (const queue of queues) queue.progressMs = now();
      return value;
    });
    for (const queue of queues) {
      const end = Promise.allSettled([queue.end, result]).then(() => {
        if (queue.end === end) this.#queues.delete(queue.id);
      });
      queue.end = end;
      this.#queues.set(queue.id, queue);
    }
    return result;
  }

  async #repeat(ids, retryMs, attempt) {
    const id = ids.join(" ");
    const deadlineMs = now() + retryMs;
    // Let others go first after a contested win, or the nearest clients would always win.
    let backoffMs = Math.max((this.#backoffs.get(id) ?? 0) - now(), 0);
    this.#backoffs.delete(id);
    if (backoffMs) await sleep(Math.random() * Math.min(backoffMs, retryMs / 8));
    for (let decay = 0.75; ; decay = 1) {
      const beganMs = now();
      const { value, lostRace } = await attempt();
      if (!lostRace) {
        if (this.#backoffs.size >= BACKOFFS_MAX) this.#backoffs.clear();
        if (decay * backoffMs >= 10) this.#backoffs.set(id, now() + decay * backoffMs);
        return value;
      }
      const tookMs = now() - beganMs; // slow attempts overlap more
      backoffMs = Math.min(Math.max(2 * backoffMs, tookMs, 10), Math.max(32 * tookMs, 500));
      // Backoff alone favours newcomers. It shrinks again with age, so that no update starves.
      const untilUrgentMs = deadlineMs - retryMs / 2 - now();
      // A contested transaction takes longer than the shortest backoff of a single key.
      const transactionMs = ids.length > 1 ? Math.min(8 * tookMs, (deadlineMs - now()) / 3) : 0;
      const limitMs = Math.max(untilUrgentMs / 8, transactionMs, 120);
      const pauseMs = Math.random() * Math.min(backoffMs, limitMs);
      if (now() + pauseMs >= deadlineMs) throw lostRace;
      await sleep(pauseMs);
    }
  }
}

/** Waits for the earlier updates of a key, unless none of them succeeds for `limitMs`. */
function waitForTurn(queue, limitMs) {
  return new Promise((resolve, reject) => {
    let timer = setTimeout(function expire() {
      const leftMs = (queue.progressMs ?? -Infinity) + limitMs - now();
      if (leftMs > 0) timer = setTimeout(expire, leftMs);
      else reject(new DynamoError("timeout", "an earlier update of the key has exceeded retryS"));
    }, limitMs);
    queue.end.then(() => resolve(clearTimeout(timer)));
  });
}

/** @param {BucketScope} bucket */
export function updateKey(bucket, key, change, options) {
  check(typeof change === "function", "update needs a function that returns the new value");
  const { merge = bucket.merge, conditional, timeoutS } = options;
  let expiresMs = Infinity; // the expiry that the previous attempt would have kept

  return bucket.updates.run([updateId(bucket, key)], options.retryS ?? RETRY_S, async () => {
    const isMerged = merge && !conditional && (await bucket.writer.keepsSiblings(bucket, timeoutS));
    const explain = (error) => Promise.reject(isMerged ? error : withMajorityAdvice(error, merge));
    const askedMs = now();
    // If `change` decides to write nothing, no condition would reveal a stale read.
    const reading = isMerged ? options : { sloppyQuorum: false, ...options };
    const state = await readState(bucket, key, reading).catch(explain);
    const numbers = [];
    const found = foundOf(state, merge, numbers);
    const isDatatype = found.entries.some(datatypeOf);
    check(!isDatatype, "the key holds a data type; change it with counter, set, map or hll");
    if (!found.exists && expiresMs <= now()) return {};
    const result = await change(found.value);
    if (result === undefined || (result === DELETE && !found.exists)) {
      if (isUnknown(state)) throw unconfirmedMiss();
      return {};
    }

    const { value, ...request } = requestFor(result, found, numbers, options);
    if (!isMerged) request.query.sloppy_condition = false;
    try {
      await bucket.writer.write(bucket, {
        ...request,
        kind: "keyed",
        path: keyPath(bucket, key) + request.path,
        headers: { ...request.headers, ...(isMerged ? {} : unchangedSince(found, state.etag)) },
        isConditional: true,
        url: state.url,
        timeoutS,
      });
      return { value };
    } catch (error) {
      if (error?.status !== 412 && error?.code !== "too-many-siblings") return explain(error);
      const keepsExpiry = found.ttlS && result !== DELETE && request.query.ttl_s === undefined;
      expiresMs = keepsExpiry ? askedMs + 1000 * found.ttlS : Infinity;
      return { lostRace: error };
    }
  });
}

/** The request for a function's result, with its path below the key's, and the `value` it stores. */
function requestFor(result, { exists, entries, context }, numbers, options) {
  if (result === DELETE) {
    const query = writeQuery({ ...options, ...WITHOUT_VALUE });
    return { path: "/delete", query, headers: { "X-Riak-Vclock": context } };
  }
  const { value, attributes } = asWrite(result);
  const terms = [options.indexes, attributes.indexes].flatMap((given) => termsByIndex(given ?? {}));
  const indexes = new Map(terms.map(([name, listed]) => [name.toLowerCase(), listed]));
  const own = { ...options, ...attributes, indexes };
  const entry = encodeEntry(value, { indexes, numbers, replaced: entries.at(-1) });
  const query = writeQuery({ ...own, keep: exists ? keptBy(own) : undefined });
  return { value, path: "/versions", query, body: JSON.stringify({ ...entry, context }) };
}

/** What the node keeps of the replaced value: each attribute that the update does not mention. */
export function keptBy(options) {
  const { ttlS, indexes = {} } = options;
  const cleared = termsByIndex(indexes).filter(([, terms]) => !terms.length);
  const kept = ttlS === undefined ? ["all"] : ["indexes", "metadata", "links"];
  return [...kept, ...cleared.map(([name]) => `-indexes.${name.toLowerCase()}`)];
}

/** @returns {Record<string, string>} */
function unchangedSince(found, etag) {
  if (!found.exists) return { "If-None-Match": "*" };
  check(etag, "the read has no ETag; check that no proxy removes the header");
  return { "If-Match": etag.replace(/^W\//, "") }; // a proxy that compresses weakens the ETag
}

/** Replaces the node's advice on conditional writes with the remedy that `update` has. */
function withMajorityAdvice(error, merge) {
  if (error?.code !== "quorum-not-met") return error;
  error.message = error.message.replace(/, or set sloppyCondition=.*/, "");
  if (!merge) error.message += `\n${NEEDS_MAJORITY}`;
  return error;
}
