// `client.update`: changes several keys of consistent buckets atomically.
//
// The keys are read independently, so the application's function may see a mixture of two states.
// The transaction's conditions then fail, and it starts over. An exception of the function is
// therefore held back until a transaction of checks has shown that its arguments were one state.

import { getMany } from "./bulk.js";
import { movableNumbers } from "./digits.js";
import { encodeEntry } from "./entries.js";
import { BulkError, check, isNodeFailure } from "./errors.js";
import { foundOf } from "./found.js";
import { getKey } from "./keys.js";
import { keyField, keyId } from "./names.js";
import { checkOptions, WRITE_ATTRIBUTES } from "./options.js";
import { now, sleep } from "./transport.js";
import { keptBy, RETRY_S, updateId } from "./updates.js";

/** @import * as api from "../dynamo.js" */
/** @import { BucketScope, ClientScope } from "./client.js" */
/** @typedef {{ bucket: BucketScope, key: api.Key }} Target */

const TRANSACTION_KEYS_MAX = 100;
const SINGLE_GETS_MAX = 4; // per bucket; more keys are read in bulk
const RESEND_PAUSE_MS = 250;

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

  return client.updates.run(ids, retryS, async () => {
    const reads = await readAll(targets, timeoutS);
    /** @type {{ entries: object[], values?: unknown[], held?: { error: unknown } }} */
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
  const results = await change(...drafts.map(({ value }) => value));
  check(
    results === undefined || (Array.isArray(results) && results.length === drafts.length),
    `the function must return an array of ${drafts.length} results, or undefined to write nothing`,
  );
  const entries = drafts.map((draft, index) => draft.entryFor(results?.[index]));
  return { entries, values: results && drafts.map(({ value }) => value) };
}

/** One key's value during an attempt. */
class Draft {
  numbers = [];
  foreignNumbers = []; // those of all keys, since the function may move a value to another key

  constructor({ exists, entries }) {
    this.exists = exists;
    this.replaced = entries.at(-1);
    this.value = foundOf({ values: entries }, undefined, this.numbers).value;
    this.stored = exists ? this.encode(this.value) : undefined;
  }

  encode(value, indexes) {
    const numbers = [...this.numbers, ...this.foreignNumbers];
    return encodeEntry(value, { indexes, numbers, replaced: this.replaced });
  }

  isStored(entry) {
    return JSON.stringify(entry) === JSON.stringify(this.stored);
  }

  entryFor(result) {
    if (result === undefined) {
      check(
        !this.exists || this.isStored(this.encode(this.value)),
        "the function modified a value but did not return it; return it, or modify a copy",
      );
      return { action: "check" };
    }
    if (result === DELETE) {
      this.value = undefined;
      return { action: this.exists ? "delete" : "check" };
    }
    const { value, attributes } = result instanceof Write ? result : new Write(result);
    this.value = value;
    const entry = this.encode(value, attributes.indexes);
    if (attributes.ttlS === undefined && this.isStored(entry)) return { action: "check" };
    const keep = this.exists ? keptBy(attributes) : undefined;
    return { action: "put", ...entry, ttl_s: attributes.ttlS, keep };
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
