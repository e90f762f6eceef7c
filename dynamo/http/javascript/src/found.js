// The result of a read. It is plain data, so that it can be cloned, serialized or made reactive.

import { decodeEntry } from "./entries.js";
import { check, DynamoError } from "./errors.js";
import { rememberOrigin } from "./origins.js";

/** @import { Occurrence } from "./digits.js" */

/** Whether only stand-ins responded, and they have no value. */
export function isUnconfirmedMiss({ primaries, values = [] }) {
  return primaries === 0 && values.every(({ deleted }) => deleted);
}

/** Whether only stand-ins responded, and they hold neither a value nor a tombstone. */
export function isUnknown({ primaries, values, clock = {} }) {
  return primaries === 0 && values?.length === 0 && !Object.keys(clock).length;
}

/** The result of a read by the application, which may write its value back. */
export function foundAt(bucket, key, state, merge) {
  return foundOf(state, merge, [], (value, origin) =>
    rememberOrigin(bucket, key, state.context, value, origin),
  );
}

/**
 * Decodes and merges a key's state, once.
 * @param {any} state A document with the key's `values` and `context`.
 * @param {Function | undefined} merge
 * @param {Occurrence[]} numbers Receives the numbers that `value` is derived from.
 * @param {Function} [onDecoded] Gets each value with its origin.
 * @returns {import("../dynamo.js").Found<any>}
 */
export function foundOf({ values: siblings = [], context, primaries }, merge, numbers, onDecoded) {
  const entries = siblings.filter((entry) => !entry.deleted);
  entries.sort((a, b) => a.modified_at_ms - b.modified_at_ms);
  const exists = entries.length > 0;
  const ttls = entries.map((entry) => entry.ttl_s);
  /** @type {any} */
  const found = {
    exists,
    entries,
    context,
    hasConcurrentDelete: exists && entries.length < siblings.length,
    reachedPrimary: primaries !== 0,
    ttlS: exists && ttls.every(Boolean) ? Math.max(...ttls) : undefined,
  };
  const unmerged = entries.length === 1 ? numbers : []; // the application may merge them itself
  defineOrDefer(found, "values", () =>
    entries.map((entry) => {
      const value = decodeEntry(entry, unmerged);
      onDecoded?.(value, { replaced: entry, numbers: unmerged });
      return value;
    }),
  );
  defineOrDefer(found, "value", () => {
    if (exists && siblings.length > 1 && !merge) {
      const message = `the key has ${siblings.length} siblings; pass merge, or use found.values`;
      throw new DynamoError("conflict", message);
    }
    if (!merge || entries.length < 2) return found.values[0];
    const merged = merge(entries.map((entry) => decodeEntry(entry, numbers))); // it may modify them
    check(merged !== undefined && typeof merged?.then !== "function", "merge must return a value");
    onDecoded?.(merged, { replaced: entries.at(-1), numbers });
    return merged;
  });
  return found;
}

/** A property that cannot be computed throws when it is read, so that the others remain usable. */
function defineOrDefer(found, name, compute) {
  try {
    found[name] = compute();
  } catch (error) {
    Object.defineProperty(found, name, {
      configurable: true,
      get() {
        throw error;
      },
    });
  }
}
