// Makes the calls that drivers.py sends, one per line, and reports their outcomes as it does.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import * as dynamo from "../../../dynamo/http/javascript/dynamo.js";

const { Client, DELETE, DynamoError, Increment, Members, Write } = dynamo;

class ApplicationError extends Error {}

const MERGES = { union: (lists) => [...new Set(lists.flat())].sort() };
const CHANGES = {
  increment: (old = 0) => old + 1,
  append: (old = [], item) => [...old, item],
  concatenate: (old, text) => old + text,
  assign: (old, fields) => ({ ...old, ...fields }),
  nothing: () => undefined,
  raise() {
    throw new ApplicationError();
  },
  delete: () => DELETE,
  write: (old, attributes) => new Write(old, optionsOf(attributes)),
  push(old, item) {
    old.push(item);
    return old;
  },
  same: (old) => old,
  edit: (old, fields) => Object.assign(old, fields),
  slow_increment: (old, pauseS) => sleep(1000 * pauseS, (old ?? 0) + 1),
};
const SPECIALS = {
  bytes: (items) => Uint8Array.from(items),
  set: (items) => new Set(items),
  nan: () => NaN,
  bigint: BigInt,
  context: String,
  increment: (by) => new Increment(by),
  add: (add) => new Members({ add }),
  change:
    ([name, argument]) =>
    (old) =>
      CHANGES[name](old, argument),
  results:
    (sources) =>
    (...values) =>
      Promise.all(sources.map(([index, change]) => change(values[index]))),
};

const clients = new Map();

const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
const mapEntries = (object, convert) => Object.fromEntries(Object.entries(object).map(convert));
const optionsOf = (object) => mapEntries(object, ([name, item]) => [camelCase(name), item]);

function attribute(result, name) {
  try {
    return described(result[name]);
  } catch (error) {
    return described(error);
  }
}

function described(result) {
  if (result instanceof ApplicationError) return { error: "application" };
  if (result instanceof DynamoError) {
    const { code, status, definite, message, results } = result;
    const error = { 400: "bad-request", 412: "condition-failed" }[status] ?? code;
    return { error, definite, message, results: described(results) };
  }
  if (result instanceof Error) return { error: "unexpected", message: result.stack };
  if (result instanceof Uint8Array) return { $: "bytes", content: [...result] };
  if (typeof result === "bigint") return { $: "bigint", content: String(result) };
  if (Array.isArray(result)) return result.map(described);
  if (typeof result !== "object" || result === null) return result ?? null;
  if (!("reachedPrimary" in result)) {
    return mapEntries(result, ([name, item]) => [name, described(item)]);
  }
  const values = attribute(result, "values");
  values?.sort?.((a, b) => (JSON.stringify(a) < JSON.stringify(b) ? -1 : 1));
  const { exists, context, reachedPrimary, ttlS = null } = result;
  const value = attribute(result, "value");
  return { exists, context, value, values, ttl_s: ttlS, reached_primary: reachedPrimary };
}

async function items(iterator, limit) {
  const collected = [];
  for await (const item of iterator) {
    if (collected.push(item) === limit) break;
  }
  return collected;
}

async function call(request) {
  if (request.method === "reset") return clients.clear();
  const urls = request.urls.join(",");
  if (!clients.has(urls)) clients.set(urls, new Client(urls, optionsOf(request.client)));
  const settings = { type: request.bucket_type, merge: MERGES[request.merge] };
  const bucket = clients.get(urls).bucket(request.bucket, settings);
  const [method, datatype] = camelCase(request.method).split(".").reverse();
  const [key, ...rest] = request.arguments;
  const options = optionsOf(request.options);
  if (datatype) return bucket[datatype](key)[method](...rest, options);
  if (method === "range") return items(bucket.range(options));
  const keys = key === undefined ? undefined : [key];
  if (method === "watch") return (await items(bucket.watch({ keys, ...options }), 1))[0];
  if (method === "measurePrefix") {
    const { sizeBytes, ...counts } = await bucket.measurePrefix(key, options);
    return { ...counts, size_bytes: sizeBytes };
  }
  if (method === "updateKeys") {
    const targets = key.map((name) => [bucket, name]);
    return clients.get(urls).update(targets, ...rest);
  }
  if (method !== "getAndPut") return bucket[method](key, ...rest, options);
  const { how = "context", ...others } = options;
  const [found] = how === "bulk" ? await bucket.getMany([key]) : [await bucket.get(key)];
  const value = rest[0](found.value);
  const { context } = found;
  if (how === "bulk") return bucket.putMany([[key, value, { context }]], others);
  return bucket.put(key, value, how === "context" ? { context, ...others } : others);
}

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line, (_, item) => (item?.$ ? SPECIALS[item.$](item.content) : item));
  console.log(JSON.stringify(described(await call(request).catch((error) => error))));
}
