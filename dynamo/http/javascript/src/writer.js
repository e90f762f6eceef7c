// Sends writes, and repeats one only where that is safe (docs/http/retries.md).
//
// A write is normally one request. Its deadline and idempotency key need the cluster time, which
// each response to a write reports. A bucket's `/retries` is requested beforehand only:
//
// * to learn how the bucket treats writes, if the write depends on that. The result is cached.
// * to find a live node, if the current one has been silent for a while and there are others. A
//   write that cannot be repeated cannot search for one, since a frozen node, and in browsers even
//   a refused connection, leaves its outcome unknown.

import { hex, randomHex } from "./bytes.js";
import { check, isNodeFailure } from "./errors.js";
import { withQuery } from "./names.js";
import { FIRST_ATTEMPT_MS, nodeTimeoutMs, now, sleep } from "./transport.js";

const POLICY_AGE_MS_MAX = 60_000;
const POLICIES_MAX = 1000;
const RESTARTS_MAX = 2;
// How long a response shows that its node is alive. Outside browsers, a write notices a dead node.
const ALIVE_MS = { browser: 250, server: 5000 };
const UNTYPED_POLICY = { supported: true, consistent: false };

/**
 * How a bucket treats writes.
 * @typedef {object} Policy
 * @property {boolean} supported Whether it honours idempotency keys.
 * @property {boolean} consistent
 * @property {string} [conflict_policy]
 * @property {number} [window_ms] How far an idempotency key may be from the cluster time.
 */

/**
 * @typedef {object} Write
 * @property {"keyed" | "idempotent" | "once"} kind What makes a retry harmless, if anything.
 *   A write that is not retried still sends an idempotency key, because browsers resend requests.
 * @property {string} path
 * @property {Record<string, any>} [query]
 * @property {Record<string, string>} [headers]
 * @property {string} [body]
 * @property {number} [timeoutS]
 * @property {boolean} [isConditional] Whether its outcome depends on the stored value.
 * @property {string} [url] The node that has just responded to its read.
 */

export class Writer {
  #transport;
  #retryWrites;
  /** @type {Map<string, { policy: Policy, expiresMs: number }>} */
  #policies = new Map();
  #lookups = new Map();

  /** @param {import("./transport.js").Transport} transport */
  constructor(transport, retryWrites) {
    this.#transport = transport;
    this.#retryWrites = retryWrites;
  }

  /** @returns {Promise<Policy>} */
  async policyOf(bucket, timeoutS) {
    const cached = this.#policies.get(bucket.path);
    return cached && now() < cached.expiresMs ? cached.policy : this.#lookUp(bucket, timeoutS);
  }

  async keepsSiblings(bucket, timeoutS) {
    const { consistent, conflict_policy: policy } = await this.policyOf(bucket, timeoutS);
    return !consistent && (policy === "causal" || policy === "siblings");
  }

  /** Refuses a write that relies on `merge`, if it would silently replace a concurrent one. */
  async checkMerge(bucket, timeoutS) {
    const { consistent } = await this.policyOf(bucket, timeoutS);
    check(
      consistent || (await this.keepsSiblings(bucket, timeoutS)),
      "merge would never be called, since the bucket keeps no siblings; use update, or remove merge",
    );
  }

  /** Concurrent writes share a lookup, unless they have their own time limit. */
  #lookUp(bucket, timeoutS) {
    const id = `${bucket.path} ${timeoutS}`;
    if (!this.#lookups.has(id)) {
      const lookup = this.#fetchPolicy(bucket, timeoutS).finally(() => this.#lookups.delete(id));
      this.#lookups.set(id, lookup);
    }
    return this.#lookups.get(id);
  }

  async #fetchPolicy({ path }, timeoutS) {
    const request = { timeoutS, hasNodeTimeout: false };
    const { document: policy } = await this.#transport.read(`${path}/retries`, request);
    this.#transport.clockOffsetMs = policy.time_ms - now();
    if (this.#policies.size >= POLICIES_MAX) this.#policies.clear();
    this.#policies.set(path, { policy, expiresMs: now() + POLICY_AGE_MS_MAX });
    return policy;
  }

  #isNodeInDoubt() {
    const { url, urls, respondedAtMs } = this.#transport;
    if (urls.length === 1) return respondedAtMs.get(url) === -Infinity;
    const aliveMs = globalThis.location ? ALIVE_MS.browser : ALIVE_MS.server;
    return !(now() - respondedAtMs.get(url) < aliveMs);
  }

  /**
   * A write may start with the local clock only if it can safely start over once that proves wrong.
   * @param {Write} write
   * @returns {Promise<Policy>}
   */
  async #policyFor(bucket, write) {
    const { kind, isConditional, timeoutS } = write;
    if (kind !== "keyed") return UNTYPED_POLICY;
    const known = this.#policies.get(bucket.path)?.policy; // a type's consistency never changes
    const needsClock = isConditional && this.#transport.clockOffsetMs === undefined;
    if (known || !(bucket.isTyped || needsClock)) return known ?? UNTYPED_POLICY;
    return this.#lookUp(bucket, timeoutS);
  }

  #clusterMs() {
    const { clockOffsetMs } = this.#transport;
    return Math.floor(clockOffsetMs === undefined ? Date.now() : now() + clockOffsetMs);
  }

  /**
   * Returns the response that settles the write, and `wasRepeated` if an earlier attempt had an
   * unknown outcome.
   * @param {Write} write
   */
  async write(bucket, write) {
    const transport = this.#transport;
    const policy = await this.#policyFor(bucket, write);
    const hasKey = write.kind === "keyed" && policy.supported;
    const mayRepeat = hasKey ? policy.consistent || this.#retryWrites : write.kind === "idempotent";
    if (!mayRepeat && !write.url && this.#isNodeInDoubt())
      await this.#lookUp(bucket, write.timeoutS);

    const timeoutMs = 1000 * (write.timeoutS ?? transport.timeoutS);
    const deadlineMs = now() + timeoutMs;
    const target = withQuery(write.path, { ...write.query, timeout: nodeTimeoutMs(timeoutMs) });
    let url = write.url ?? transport.url;
    let stamp = this.#newStamp(deadlineMs);
    let unknown; // the error of the last attempt that may have taken effect
    for (let tries = 0, attempt = 1, restarts = 0; ;) {
      /** @type {Record<string, any>} */
      const headers = { ...write.headers, "X-Dynamo-Deadline": stamp.deadline };
      if (hasKey || write.kind === "once")
        Object.assign(headers, { "Idempotency-Key": stamp.key, "X-Dynamo-Attempt": attempt });
      const request = { body: write.body ?? "", headers, isWrite: true };
      const isImpatient = mayRepeat && transport.urls.length > 1;
      const patienceMs = isImpatient ? FIRST_ATTEMPT_MS * attempt : Infinity;
      try {
        const reply = await transport.send(url, target, request, patienceMs, deadlineMs);
        return { ...reply, wasRepeated: Boolean(unknown) };
      } catch (error) {
        if (error?.status === 412) throw error; // this is also the outcome of the earlier attempts
        if (!unknown && restarts < RESTARTS_MAX && this.#wasNeverValid(stamp, error, policy)) {
          restarts++;
          stamp = this.#newStamp(deadlineMs);
          continue;
        }
        if (error?.definite === false) {
          unknown = error;
          attempt++;
        }
        const mayContinue = unknown ? mayRepeat : tries + 1 < transport.urls.length;
        const pauseMs = Math.min(50 * tries++, 1000);
        const isLate = now() + pauseMs >= deadlineMs - 5;
        if (!isNodeFailure(error) || !mayContinue || isLate) throw unknown ?? error;
        await sleep(pauseMs);
        if (!mayRepeat && this.#isNodeInDoubt()) {
          await this.#lookUp(bucket, (deadlineMs - now()) / 1000);
        }
        url = transport.url;
      }
    }
  }

  /** The parts of a write that are in cluster time. The key is a version 7 UUID. */
  #newStamp(deadlineMs) {
    const timeMs = this.#clusterMs();
    const time = hex(timeMs, 12);
    // `randomUUID` is faster, but pages that are not a secure context lack it.
    const random =
      crypto.randomUUID?.().slice(15) ?? randomHex(18).replace(/(...)(...)/, "$1-8$2-");
    return {
      key: `${time.slice(0, 8)}-${time.slice(8)}-7${random}`,
      timeMs,
      deadline: Math.floor(timeMs + deadlineMs - now()),
      createdMs: now(),
      isGuess: this.#transport.clockOffsetMs === undefined,
    };
  }

  /**
   * Whether a write was rejected for a clock so wrong that no copy of it can have been accepted.
   * The rejection has corrected the clock.
   */
  #wasNeverValid(stamp, error, { window_ms: windowMs = Infinity }) {
    const latestMs = this.#clusterMs();
    const earliestMs = latestMs - (now() - stamp.createdMs); // bounds the cluster time at sending
    if (error?.code === "deadline-passed") return stamp.deadline < earliestMs;
    if (error?.code !== "attempt-rejected") return false;
    const isOutside = stamp.timeMs + windowMs < earliestMs || stamp.timeMs - windowMs > latestMs;
    return error.definite || isOutside || stamp.isGuess;
  }
}
