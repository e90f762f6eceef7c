// `range`: iterates over keys in order with their values, one page after the other.

import { termText } from "./entries.js";
import { check } from "./errors.js";
import { foundAt } from "./found.js";
import { getKey, withMembers } from "./keys.js";
import { keyOf } from "./names.js";
import { readQuery } from "./options.js";

const PAGE_RESULTS_MAX = 200;

/**
 * @param {import("./client.js").BucketScope} bucket
 * @returns {AsyncGenerator<any, void>}
 */
export async function* rangeOf(bucket, options) {
  const { merge = bucket.merge, index, allowPartial, timeoutS } = options;
  // Within a group, a page can be partial although the caller has not asked for that.
  let { limit = Infinity, onPartial = allowPartial ? undefined : warnOfStandIns } = options;
  check(limit >= 0 && Math.floor(limit) === limit, "limit must be a whole number");
  const query = {
    ...readQuery(options),
    index,
    group: options.group,
    prefix: options.prefix,
    start: boundOf(options.start, index),
    end: boundOf(options.end, index),
    reverse: options.reverse,
    allow_partial: allowPartial,
  };

  function reportPartial() {
    onPartial?.();
    onPartial = undefined;
  }

  /** A single read can move to a node that reaches the key's replicas. */
  async function readAgain(key) {
    try {
      return await getKey(bucket, key, { ...options, allowPartial: false });
    } catch (error) {
      if (!allowPartial || error?.status !== 503) throw error;
      reportPartial();
      return undefined;
    }
  }

  let continuation;
  while (limit > 0) {
    const paging = { max_results: Math.min(limit, PAGE_RESULTS_MAX), continuation };
    const request = { query: { ...query, ...paging }, timeoutS };
    const { document: page } = await bucket.transport.read(`${bucket.path}/bulk/range`, request);
    if (page.partial) reportPartial();
    for (const result of page.results) {
      const key = keyOf(result);
      const found = result.error
        ? await readAgain(key)
        : foundAt(bucket, key, await withMembers(bucket, key, result, options), merge);
      if (!found?.exists) continue;
      limit--;
      yield [key, found];
    }
    continuation = page.continuation;
    if (!continuation) return;
  }
}

function warnOfStandIns() {
  console.warn("dynamo: only stand-ins responded, so a range may lack keys; pass onPartial");
}

function boundOf(bound, index) {
  if (typeof bound !== "number" && typeof bound !== "bigint") return bound;
  check(
    /_int$/i.test(index),
    "keys and _bin terms are compared as text, so a bound must be a string; to compare numbers," +
      " pass an index whose name ends in _int",
  );
  return termText(bound, index);
}
