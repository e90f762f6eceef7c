// `client.update`: changes several keys of consistent buckets atomically.
//
// The keys are read independently, so the application's function may see a mixture of two states.
// The transaction's conditions then fail, and it starts over. An exception of the function is
// therefore held back until a transaction of checks has shown that its arguments were one state.
//
// A result that is another key's value keeps its bytes and content type. If the other key no longer
// holds it, the value has moved, and keeps its expiry and other attributes too. A string or number can
// be another key's value by coincidence, as in a transfer between two balances, so it counts only if
// that key is deleted, or if strings trade places.

import { getMany } from "./bulk.js";
import { movableNumbers } from "./digits.js";
import { encodeEntry, withTerms } from "./entries.js";
import { BulkError, check, isNodeFailure } from "./errors.js";
import { foundOf } from "./found.js";
import { getKey } from "./keys.js";
import { keyField, keyId } from "./names.js";
import { now, sleep } from "./transport.js";
import { asWrite, DELETE, keptBy, RETRY_S, updateId, Write } from "./updates.js";

/** @import * as api from "../dynamo.js" */
/** @import { BucketScope, ClientScope } from "./client.js" */
/** @typedef {{ bucket: BucketScope, key: api.Key }} Target */

const TRANSACTION_KEYS_MAX = 100;
const SINGLE_GETS_MAX = 4; // per bucket; more keys are read in bulk
const RESEND_PAUSE_MS = 250;
const TTL_S_MIN = 0.001;

/**
 * @param {ClientScope} client
 * @param {Target[]} targets
 */
export function updateKeys(client, targets, change, options) {
  const { retryS = RETRY_S, timeoutS } = options;
  check(typeof change === "function", "update needs a function that returns the new values");
  const count = targets.length;
  check(count >= 1 && count <= TRANSACTION_KEYS_MAX, `update needs 1 to 100 keys, got ${count}`);
  targets.forEach(({ key }) => keyField(key));
  const ids = targets.map(({ bucket, key }) => updateId(bucket, key));
  const repeated = targets.find((_, index) => ids.indexOf(ids[index]) !== index);
  check(!repeated, `update got the key ${repeated && keyId(repeated.key)} twice; name it once`);
  const deadlineMs = now() + 1000 * retryS;
  let expiriesMs = []; // those that the previous attempt would have kept

  return client.updates.run(ids, retryS, async () => {
    const askedMs = now();
    const reads = await readAll(targets, timeoutS);
    // Starting over could make an expired key permanent.
    if (reads.some(({ exists }, index) => !exists && expiriesMs[index] <= now())) return {};
    /** @type {{ entries: any[], values?: unknown[], held?: { error: unknown } }} */
    let plan;
    try {
      plan = await planChanges(reads, change);
    } catch (error) {
      plan = { entries: reads.map(() => ({ action: "check" })), held: { error } };
    }
    const entries = plan.entries.map((entry, index) => {
      const { bucket, key } = targets[index];
      const context = reads[index].exists ? reads[index].context : undefined;
      return { type: bucket.type, bucket: bucket.name, ...keyField(key), ...entry, context };
    });
    try {
      await commit(client, targets, entries, timeoutS, deadlineMs);
    } catch (error) {
      if (error?.status !== 412) throw error;
      expiriesMs = entries.map(({ action, ttl_s }, index) => {
        const keptS = action === "put" && ttl_s === undefined && reads[index].ttlS;
        return keptS ? askedMs + 1000 * keptS : Infinity;
      });
      return { lostRace: error };
    }
    if (plan.held) throw plan.held.error;
    return { value: plan.values };
  });
}

/** @param {Target[]} targets */
async function readAll(targets, timeoutS) {
  const groups = new Map();
  for (const target of targets) {
    groups.set(target.bucket.path, [...(groups.get(target.bucket.path) ?? []), target]);
  }
  const reads = new Map();
  async function readGroup(group) {
    const { bucket } = group[0];
    const keys = group.map(({ key }) => key);
    const results = await (keys.length > SINGLE_GETS_MAX
      ? getMany(bucket, keys, { timeoutS })
      : Promise.all(keys.map((key) => getKey(bucket, key, { timeoutS }))));
    group.forEach((target, index) => reads.set(target, results[index]));
  }
  try {
    await Promise.all([...groups.values()].map(readGroup));
  } catch (error) {
    throw error instanceof BulkError ? [...error.errors.values()][0] : error;
  }
  return targets.map((target) => reads.get(target));
}

/** Calls `change`. Returns an entry for each key, and the keys' values afterwards. */
async function planChanges(reads, change) {
  const drafts = reads.map((read) => new Draft(read));
  const foreign = drafts.flatMap(({ numbers }) => movableNumbers(numbers));
  for (const draft of drafts) draft.foreignNumbers = foreign;
  const values = drafts.map(({ value }) => value);
  const results = await change(...values);
  check(
    results === undefined || (Array.isArray(results) && results.length === drafts.length),
    `the function must return an array of ${drafts.length} results, or undefined to write nothing`,
  );
  check(
    !results || !mayBeValue(results, values),
    "the function seems to return a key's array instead of an array of results; return [array]," +
      " or [new Write(value)] to replace an array by another kind of value",
  );
  drafts.forEach((draft, index) => draft.setResult(results?.[index]));
  const entries = drafts.map((draft) => draft.entryAmong(drafts));
  const after = drafts.map(({ outcome }) => (outcome === DELETE ? undefined : outcome));
  return { entries, values: results && after };
}

/** Whether the function may have returned one key's new value in place of the results. */
function mayBeValue(results, values) {
  if (values.includes(results)) return true;
  const [[result], [value]] = [results, values];
  if (values.length > 1 || !Array.isArray(value)) return false;
  if (result === undefined || result === DELETE || result instanceof Write) return false;
  return !Array.isArray(result) || value.includes(result);
}

/** One key's value during an attempt. */
class Draft {
  numbers = [];
  foreignNumbers = []; // those of all keys, since the function may move a value to another key
  readMs = now();
  /** @type {Draft | undefined} */
  source;

  constructor({ exists, entries }) {
    this.exists = exists;
    this.replaced = entries.at(-1);
    this.value = foundOf({ values: entries }, undefined, this.numbers).value;
    this.outcome = this.value; // the value after the commit, or DELETE
    this.stored = exists ? this.encode(this.value) : undefined;
  }

  encode(value) {
    const numbers = [...this.numbers, ...this.foreignNumbers];
    return encodeEntry(value, { numbers, replaced: this.replaced });
  }

  isStored(entry) {
    return JSON.stringify(entry) === JSON.stringify(this.stored);
  }

  setResult(result) {
    if (result === DELETE) this.outcome = DELETE;
    else if (result !== undefined) {
      this.write = asWrite(result);
      this.outcome = this.write.value;
    } else {
      check(
        !this.exists || this.isStored(this.encode(this.value)),
        "the function modified a value but did not return it; return it, or modify a copy",
      );
    }
  }

  /**
   * Finds the other key whose value is this key's result. Returns whether the value has moved.
   * @param {Draft[]} drafts
   */
  findSource(drafts) {
    const value = this.outcome;
    if (value === this.value) return false;
    const isText = typeof value === "string";
    const hasLeft = this.exists && drafts.some(({ outcome }) => outcome === this.value);
    const isDistinct = Object(value) === value || (isText && hasLeft);
    const equal = drafts.filter((other) => other.exists && Object.is(other.value, value));
    const moving = equal.filter(
      ({ outcome }) => outcome === DELETE || (isDistinct && outcome !== value),
    );
    const copied = isDistinct || (isText && !this.exists) ? equal : [];
    const sources = moving.length ? moving : copied;
    const isUnused = (other) => !drafts.some(({ source }) => source === other);
    this.source = sources.find(isUnused) ?? sources[0]; // equal values pair up in order
    return moving.length > 0;
  }

  /** The body and format of this key's value, which are the stored ones unless it was modified. */
  get content() {
    const entry = this.encode(this.value);
    if (!this.isStored(entry)) return entry;
    const { value, value_base64, content_type, content_encoding } = this.replaced;
    return { value, value_base64, content_type, content_encoding };
  }

  /** @param {Draft[]} drafts */
  entryAmong(drafts) {
    if (this.outcome === DELETE) return { action: this.exists ? "delete" : "check" };
    if (!this.write) return { action: "check" };
    const { value, attributes } = this.write;
    const { ttlS, indexes } = attributes;
    const hasMoved = this.findSource(drafts);
    const entry = this.source?.content ?? this.encode(value);
    if (this.source && hasMoved) {
      const { meta, links, indexes: terms = [], ttl_s, modified_at_ms } = this.source.replaced;
      const leftS = ttl_s && Math.max(ttl_s - (now() - this.readMs) / 1000, TTL_S_MIN);
      // With `modified_at_ms`, the bucket's jitter does not apply.
      const expiry = ttlS === undefined ? { ttl_s: leftS, modified_at_ms } : { ttl_s: ttlS };
      const moved = { meta, links, indexes: withTerms(terms, indexes ?? {}), ...expiry };
      return { action: "put", ...entry, ...moved };
    }
    if (ttlS === undefined && !indexes && this.isStored(entry)) return { action: "check" };
    const keep = this.exists ? keptBy(attributes) : undefined;
    return { action: "put", ...entry, indexes: withTerms([], indexes ?? {}), ttl_s: ttlS, keep };
  }
}

/**
 * @param {ClientScope} client
 * @param {Target[]} targets
 */
async function commit({ transport, writer }, targets, entries, timeoutS, deadlineMs) {
  const path = "/transactions";
  const headers = { "Content-Type": "application/json" };
  const body = JSON.stringify({ keys: entries });
  const written = targets.find((_, index) => entries[index].action !== "check");
  if (!written) return transport.read(path, { headers, body, timeoutS });

  const send = () =>
    writer.write(written.bucket, {
      kind: "keyed",
      path,
      headers,
      body,
      timeoutS,
      isConditional: true,
    });
  try {
    return await send();
  } catch (unknown) {
    // Only one copy can replace a version. A key that was created could be deleted and created again.
    const replaces = entries.some(({ action, context }) => action !== "check" && context);
    while (unknown?.definite === false && replaces && now() + RESEND_PAUSE_MS < deadlineMs) {
      await sleep(RESEND_PAUSE_MS);
      try {
        return await send();
      } catch (error) {
        if (!isNodeFailure(error)) break; // a failed condition may be due to the first copy
      }
    }
    throw unknown;
  }
}
