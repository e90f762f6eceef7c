// Reads, writes and deletes of many keys, in requests of up to 1,000 keys.
//
// Each key has its own result. Once a whole request has failed, no further one is sent, since each
// would wait for its timeout.

import { isBytes, utf8 } from "./bytes.js";
import { encodeEntry } from "./entries.js";
import { BulkError, check, DynamoError, errorOfResult, unconfirmedMiss } from "./errors.js";
import { foundAt, isUnconfirmedMiss } from "./found.js";
import { isPlainObject } from "./json.js";
import { getKey, hadValue, withMembers } from "./keys.js";
import { keyField, keyId } from "./names.js";
import { changeQuery, checkOptions, PUT_ITEM, readQuery, writeQuery } from "./options.js";
import { originOf } from "./origins.js";
import { now } from "./transport.js";

/** @import { BucketScope } from "./client.js" */

const PAGE_KEYS_MAX = 1000;
const PAGE_BYTES_MAX = 4 * 2 ** 20 - '{"keys":[]}'.length;
const SINGLE_READS_MAX = 6; // a browser's connections per host

/** @param {BucketScope} bucket */
export function getMany(bucket, keys, options) {
  const { merge = bucket.merge, timeoutS } = options;
  const encode = (key) => ({ key, fields: {} });

  return runBulk(listOf(keys), encode, true, async (items) => {
    const request = { query: readQuery(options), body: bodyOf(items), timeoutS };
    const { document } = await bucket.transport.read(`${bucket.path}/bulk/get`, request);
    const deadlineMs = now() + 1000 * (timeoutS ?? bucket.transport.timeoutS);
    return mapConcurrently(items, async ({ key }, index) => {
      const result = document.results[index];
      if (result.status === 413) return getKey(bucket, key, options); // it did not fit
      const isUnconfirmed = !result.error && isUnconfirmedMiss(result) && !options.allowPartial;
      // A single read can move to a node that reaches the key's replicas.
      if (isUnconfirmed || result.status === 503) {
        const leftS = (deadlineMs - now()) / 1000;
        if (leftS > 0) return getKey(bucket, key, { ...options, timeoutS: leftS });
        if (isUnconfirmed) throw unconfirmedMiss();
      }
      if (result.error) throw errorOfResult(result);
      return foundAt(bucket, key, await withMembers(bucket, key, result, options), merge);
    });
  });
}

/** @param {BucketScope} bucket */
export async function putMany(bucket, writes, options) {
  const given = isPlainObject(writes) ? Object.entries(writes) : listOf(writes);
  let hasContext = false;

  function encode(write) {
    const isValid = Array.isArray(write) && [2, 3].includes(write.length);
    check(isValid, "each write must be [key, value] or [key, value, options]");
    const [key, value, own = {}] = write;
    const { context, ttlS, indexes = options.indexes } = checkOptions(own, PUT_ITEM);
    hasContext ||= Boolean(context);
    const entry = encodeEntry(value, { indexes, ...originOf(bucket, key, context, value) });
    return { key, fields: { ...entry, context, ttl_s: ttlS } };
  }

  await runBulk(given, encode, false, async (items) => {
    if (hasContext && bucket.merge) await bucket.writer.checkMerge(bucket, options.timeoutS);
    return writePage(bucket, "put", items, writeQuery(options), options.timeoutS, () => undefined);
  });
}

/** @param {BucketScope} bucket */
export function deleteMany(bucket, keys, options) {
  function encode(given) {
    const [key, own = {}] = Array.isArray(given) ? given : [given];
    return { key, fields: checkOptions(own, { context: "string" }) };
  }

  return runBulk(listOf(keys), encode, false, (items) =>
    writePage(bucket, "delete", items, changeQuery(options), options.timeoutS, hadValue),
  );
}

function listOf(given) {
  const isCollection = typeof given === "object" && given?.[Symbol.iterator] && !isBytes(given);
  check(isCollection, "a bulk call needs an array, or another iterable that is not a single key");
  return [...given];
}

const bodyOf = (items) => `{"keys":[${items.map(({ json }) => json).join(",")}]}`;

/** Returns an error of the client as the result of one key. */
function asResult(error) {
  if (error instanceof DynamoError) return error;
  throw error;
}

/** `sendPage` returns the result or the error of each of its items. */
async function runBulk(given, encode, isRead, sendPage) {
  const results = new Array(given.length).fill(undefined);
  const items = [];
  given.forEach((one, position) => {
    try {
      const { key, fields } = encode(one);
      const json = JSON.stringify({ ...keyField(key), ...fields });
      const bytes = utf8(json).length + 1;
      if (bytes > PAGE_BYTES_MAX) throw new DynamoError("too-large", "a write is limited to 4 MiB");
      items.push({ position, key, json, bytes });
    } catch (error) {
      results[position] = asResult(error);
    }
  });

  let hasFailed = false;
  for (const page of pagesOf(items, isRead)) {
    let outcomes;
    try {
      if (hasFailed)
        throw new DynamoError("unreachable", "not sent, since an earlier request failed");
      outcomes = await sendPage(page);
    } catch (error) {
      if (page[0] === items[0] && isRefusalOfCall(asResult(error))) throw error;
      hasFailed = true;
      outcomes = page.map(() => asResult(error));
    }
    page.forEach(({ position }, index) => (results[position] = outcomes[index]));
  }
  if (results.some((result) => result instanceof DynamoError)) throw new BulkError(results, isRead);
  return results;
}

function isRefusalOfCall({ code, status }) {
  return code === "bad-request" || (status >= 400 && status < 500 && status !== 429);
}

/** A page writes each key only once, so that resending some of its keys cannot reorder writes. */
function* pagesOf(items, isRead) {
  let page = [];
  let bytes = 0;
  const ids = new Set();
  for (const item of items) {
    const id = keyId(item.key);
    if (page.length === PAGE_KEYS_MAX || bytes + item.bytes > PAGE_BYTES_MAX || ids.has(id)) {
      yield page;
      page = [];
      bytes = 0;
      ids.clear();
    }
    page.push(item);
    bytes += item.bytes;
    if (!isRead) ids.add(id);
  }
  if (page.length) yield page;
}

/**
 * Sends writes. A key that has failed without any effect is tried at each other URL.
 * @param {BucketScope} bucket
 */
async function writePage(bucket, action, items, query, timeoutS, decode) {
  const { transport, writer } = bucket;
  const path = `${bucket.path}/bulk/${action}`;
  const deadlineMs = now() + 1000 * (timeoutS ?? transport.timeoutS);
  const results = new Map();
  let pending = items;
  for (let tries = 1; ; tries++) {
    let reply;
    try {
      const write = { path, query, body: bodyOf(pending), timeoutS };
      reply = await writer.write(bucket, { ...write, kind: "once" });
    } catch (error) {
      if (tries === 1) throw error;
      pending.forEach((item) => results.set(item, asResult(error)));
      break;
    }
    const failed = [];
    pending.forEach((item, index) => {
      const result = reply.document.results[index];
      if (result.status === 503 && result.definite) failed.push(item);
      try {
        results.set(item, result.error ? errorOfResult(result) : decode(result));
      } catch (error) {
        results.set(item, asResult(error));
      }
    });
    timeoutS = (deadlineMs - now()) / 1000;
    if (!failed.length || tries >= transport.urls.length || timeoutS <= 0) break;
    transport.leave(reply.url);
    pending = failed;
  }
  return items.map((item) => results.get(item));
}

async function mapConcurrently(items, convert) {
  const results = [];
  const remaining = items.entries();
  async function work() {
    for (const [index, item] of remaining)
      results[index] = await convert(item, index).catch(asResult);
  }
  await Promise.all(Array.from({ length: SINGLE_READS_MAX }, work));
  return results;
}
