// The requests for one key: get, put, delete and touch.

import { readCollection } from "./datatypes.js";
import { datatypeOf, encodeEntry } from "./entries.js";
import { confirmMiss, unconfirmedMiss } from "./errors.js";
import { foundAt, isUnconfirmedMiss } from "./found.js";
import { segment } from "./names.js";
import { changeQuery, readQuery } from "./options.js";
import { originOf } from "./origins.js";

/** @import { BucketScope } from "./client.js" */

const BARE_CHARS_MAX = 2 ** 20; // so that the value is within the 4 MiB that a read can return

export const keyPath = (bucket, key) => `${bucket.path}/keys/${segment(key)}`;

/**
 * Reads a key's `values` and `context`, with its `etag` and the `url` that responded.
 * @param {BucketScope} bucket
 */
export async function readState(bucket, key, options) {
  const request = { query: readQuery(options), timeoutS: options.timeoutS };
  try {
    const reply = await bucket.transport.read(`${keyPath(bucket, key)}/versions`, request);
    return { ...reply.document, url: reply.url, etag: reply.headers.get("ETag") };
  } catch (error) {
    const state = error?.code === "too-large" && (await readCollection(bucket, key, options));
    if (!state) throw error;
    return state;
  }
}

/** Adds the members of a large set or map, which bulk reads and ranges only summarize. */
export async function withMembers(bucket, key, state, options) {
  if (options.keepsSummaries) return state;
  const isSummary = state.values?.some((entry) => datatypeOf(entry) === "summary");
  return (isSummary && (await readCollection(bucket, key, options))) || state;
}

export async function getKey(bucket, key, options) {
  let state = await readState(bucket, key, options);
  if (isUnconfirmedMiss(state) && !options.allowPartial) {
    state = await confirmMiss(() => readState(bucket, key, { ...options, pr: 1 }));
  }
  return foundAt(bucket, key, state, options.merge ?? bucket.merge);
}

/** @param {BucketScope} bucket */
export async function putKey(bucket, key, value, options) {
  const { context, ifNoneMatch, indexes, timeoutS } = options;
  const entry = encodeEntry(value, { indexes, ...originOf(bucket, key, context, value) });
  const request = putRequest(keyPath(bucket, key), entry, options);
  const query = changeQuery(options);
  if (context && bucket.merge && !ifNoneMatch) await bucket.writer.checkMerge(bucket, timeoutS);
  const isConditional = Boolean(ifNoneMatch || query.keep);
  await bucket.writer.write(bucket, { kind: "keyed", ...request, query, isConditional, timeoutS });
}

/**
 * `/versions` accepts any entry, but sends the key's values back. The usual put avoids that cost.
 * @returns {{ path: string, headers: Record<string, string>, body: string }}
 */
function putRequest(path, entry, options) {
  const { context, ifNoneMatch } = options;
  const isJson = entry.content_type === "application/json"; // a header could alter other types
  if (isJson && entry.value?.length <= BARE_CHARS_MAX && !entry.indexes && !ifNoneMatch) {
    const headers = { "Content-Type": entry.content_type, ...contextHeader(context) };
    return { path, headers, body: entry.value };
  }
  return {
    path: `${path}/versions`,
    headers: ifNoneMatch ? { "If-None-Match": "*" } : {},
    body: JSON.stringify({ ...entry, context }),
  };
}

/** @returns {Record<string, string>} */
const contextHeader = (context) => (context ? { "X-Riak-Vclock": context } : {});

/** @param {BucketScope} bucket */
export async function deleteKey(bucket, key, options) {
  const reply = await bucket.writer.write(bucket, {
    kind: "keyed",
    path: `${keyPath(bucket, key)}/delete`,
    query: changeQuery(options),
    headers: contextHeader(options.context),
    timeoutS: options.timeoutS,
  });
  return hadValue(resultOfReply(reply));
}

/** @param {BucketScope} bucket */
export async function touchKey(bucket, key, options) {
  const path = `${keyPath(bucket, key)}/touch`;
  const { timeoutS } = options;
  const isConsistent =
    bucket.isTyped && (await bucket.writer.policyOf(bucket, timeoutS)).consistent;
  const kind = isConsistent ? "keyed" : "idempotent";
  const write = { path, query: changeQuery(options), timeoutS };
  return hadValue(resultOfReply(await bucket.writer.write(bucket, { ...write, kind })));
}

function resultOfReply({ status, headers, wasRepeated }) {
  const primaries = headers.get("X-Dynamo-Primaries") === "0" ? 0 : undefined;
  return { status, primaries, wasRepeated, warning: headers.get("X-Dynamo-Warning") };
}

/** Whether a delete or a touch found a value. Throws if it did nothing, but the key may exist. */
export function hadValue({ status, primaries, warning, wasRepeated }) {
  if (warning?.includes("no-value-found")) return false; // a tombstone was stored anyway
  if (status === 404 && primaries === 0) throw unconfirmedMiss(!wasRepeated);
  return status !== 404;
}
