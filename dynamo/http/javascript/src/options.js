// The options of each call, and the query parameters that they become.
//
// Each table gives the types of its options, as in "string|number". Its annotation makes the type
// checker compare its names with those in `dynamo.d.ts`.

import { tagOf } from "./bytes.js";
import { check } from "./errors.js";

/** @import * as api from "../dynamo.js" */
/**
 * @template Options
 * @typedef {Record<keyof Options, string>} Table
 */

const QUORUM = "number|string";
const NAME = "string|Uint8Array";
const BOUND = `${NAME}|number|bigint`;
const INDEXES = "Object|Map";

const REQUEST = { sloppyQuorum: "boolean", nodeConfirms: QUORUM, timeoutS: "number" };
const READ = { ...REQUEST, r: QUORUM, pr: QUORUM, basicQuorum: "boolean", notfoundOk: "boolean" };
const WRITE_QUORUMS = { ...REQUEST, w: QUORUM, pw: QUORUM, dw: QUORUM };
const STORE = { ...WRITE_QUORUMS, ttlS: "number", ttlJitter: "number" };
const WRITE = { ...STORE, indexes: INDEXES, asObject: "boolean" };

/** @type {Table<api.ClientOptions>} */
export const CLIENT = {
  user: "string",
  password: "string",
  timeoutS: "number",
  retryWrites: "boolean",
  maxStreams: "number",
};
/** @type {Table<api.BucketOptions<any>>} */
export const BUCKET = { type: "string", merge: "function" };
/** @type {Table<api.FetchOptions>} */
export const FETCH = { ...READ, allowPartial: "boolean" };
/** @type {Table<api.GetOptions<any>>} */
export const GET = { ...FETCH, merge: "function" };
/** @type {Table<api.PageOptions>} */
export const PAGE = { ...FETCH, continuation: "string", maxResults: "number" };
/** @type {Table<api.PutManyOptions>} */
export const PUT_MANY = { ...WRITE, keep: "string|Array" };
/** @type {Table<NonNullable<api.Put<any>[2]>>} */
export const PUT_ITEM = { context: "string", ttlS: "number", indexes: INDEXES };
/** @type {Table<api.PutOptions>} */
export const PUT = {
  ...PUT_MANY,
  ...PUT_ITEM,
  r: QUORUM,
  pr: QUORUM,
  ifNoneMatch: "boolean",
  sloppyCondition: "boolean",
};
/** @type {Table<api.DeleteManyOptions>} */
export const DELETE_MANY = { ...WRITE_QUORUMS, r: QUORUM, pr: QUORUM };
/** @type {Table<api.DeleteOptions>} */
export const DELETE_ONE = { ...DELETE_MANY, context: "string" };
/** @type {Table<api.ChangeOptions>} */
export const CHANGE = { ...READ, ...STORE };
/** @type {Table<api.RemoveOptions>} */
export const REMOVE = { ...CHANGE, context: "string" };
/** @type {Table<api.UpdateOptions<any>>} */
export const UPDATE = {
  ...READ,
  ...WRITE,
  merge: "function",
  conditional: "boolean",
  retryS: "number",
};
/** @type {Table<api.TransactionOptions>} */
export const TRANSACTION = { timeoutS: "number", retryS: "number" };
/** @type {Table<api.WriteAttributes>} */
export const WRITE_ATTRIBUTES = { ttlS: "number", indexes: INDEXES };
/** @type {Table<api.RangeOptions<any>>} */
export const RANGE = {
  ...GET,
  group: NAME,
  prefix: NAME,
  start: BOUND,
  end: BOUND,
  index: "string",
  reverse: "boolean",
  limit: "number",
  onPartial: "function",
};
/** @type {Table<api.MeasurePrefixOptions>} */
export const MEASURE_PREFIX = {
  timeoutS: "number",
  onProgress: "function",
  allowPartial: "boolean",
  onPartial: "function",
};
/** @type {Table<api.DeletePrefixOptions>} */
export const DELETE_PREFIX = {
  timeoutS: "number",
  onProgress: "function",
  onRemaining: "function",
};
/** @type {Table<api.WatchOptions<any>>} */
export const WATCH = {
  group: NAME,
  prefix: NAME,
  start: NAME,
  end: NAME,
  keys: "Array",
  signal: "AbortSignal|Object",
  onStatus: "function",
  allowPartial: "boolean",
  merge: "function",
};

/** Checks options against their table. Returns a copy of those that are defined. */
export function checkOptions(options, table) {
  check(tagOf(options) === "Object", `options must be an object, got ${tagOf(options)}`);
  /** @type {Record<string, any>} */
  const given = {};
  for (const name in options) {
    if (!Object.hasOwn(table, name)) {
      check(false, `unknown option ${name}; use ${Object.keys(table).join(", ")}`);
    }
    const value = options[name];
    if (value === undefined) continue;
    const type = Number.isNaN(value)
      ? "NaN"
      : typeof value === "object"
        ? tagOf(value)
        : typeof value;
    check(table[name].split("|").includes(type), `${name} must be ${table[name]}, got ${type}`);
    given[name] = value;
  }
  check(/^[\w+/=-]+$/.test(given.context ?? "none"), "context must come from a read of the key");
  check(Number.isFinite(given.ttlS ?? 0), "ttlS must be finite; use 0 for no expiry");
  for (const name of ["timeoutS", "retryS"]) {
    check(!(given[name] <= 0 || given[name] > 3600), `${name} must be between 0 and 3600`);
  }
  return given;
}

export function readQuery(options) {
  return {
    r: options.r,
    pr: options.pr,
    node_confirms: options.nodeConfirms,
    sloppy_quorum: options.sloppyQuorum,
    basic_quorum: options.basicQuorum,
    notfound_ok: options.notfoundOk,
  };
}

export function writeQuery(options) {
  return {
    w: options.w,
    pw: options.pw,
    dw: options.dw,
    node_confirms: options.nodeConfirms,
    sloppy_quorum: options.sloppyQuorum,
    sloppy_condition: options.sloppyCondition,
    ttl_s: options.ttlS,
    ttl_jitter: options.ttlJitter,
    as_object: options.asObject,
    keep: options.keep?.length ? String(options.keep) : undefined,
  };
}

/** The query of a request that reads a key and writes it. */
export function changeQuery(options) {
  return { ...readQuery(options), ...writeQuery(options) };
}
