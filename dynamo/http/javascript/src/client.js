// The client and its buckets.
//
// Frameworks such as Vue wrap objects in proxies, through which private fields cannot be read. So
// every object that the application gets keeps its state in closures.

import { deleteMany, getMany, putMany } from "./bulk.js";
import { counterKey, hllKey, mapKey, setKey } from "./datatypes.js";
import { check } from "./errors.js";
import { deleteKey, getKey, putKey, touchKey } from "./keys.js";
import { segment } from "./names.js";
import {
  BUCKET,
  CHANGE,
  checkOptions,
  CLIENT,
  DELETE_ONE,
  DELETE_MANY,
  DELETE_PREFIX,
  GET,
  MEASURE_PREFIX,
  PUT,
  PUT_MANY,
  RANGE,
  TRANSACTION,
  UPDATE,
  WATCH,
} from "./options.js";
import { deletePrefix, measurePrefix } from "./prefixes.js";
import { rangeOf } from "./ranges.js";
import { updateKeys } from "./transactions.js";
import { Transport } from "./transport.js";
import { updateKey, UpdateQueues } from "./updates.js";
import { watchKeys } from "./watches.js";
import { Writer } from "./writer.js";

/** @import * as api from "../dynamo.js" */

/**
 * What the buckets of a client share.
 * @typedef {object} ClientScope
 * @property {Transport} transport
 * @property {Writer} writer
 * @property {UpdateQueues} updates
 * @property {number} maxStreams
 */

/**
 * @typedef {object} BucketIdentity
 * @property {string} name
 * @property {string | undefined} type
 * @property {string} path
 * @property {boolean} isTyped
 * @property {Function | undefined} merge
 */

/** @typedef {ClientScope & BucketIdentity} BucketScope */

const SCOPE = Symbol("scope");

export class Client {
  /**
   * @param {string | readonly string[]} urls
   * @param {api.ClientOptions} options
   */
  constructor(urls, options = {}) {
    const { retryWrites = false, maxStreams = 3, ...connection } = checkOptions(options, CLIENT);
    const transport = new Transport(urls, connection);
    const writer = new Writer(transport, retryWrites);
    /** @type {ClientScope} */
    const scope = { transport, writer, updates: new UpdateQueues(), maxStreams };
    attachScope(this, scope);
  }

  /**
   * @param {string} name
   * @param {api.BucketOptions<any>} options
   */
  bucket(name, options = {}) {
    const { type, merge } = checkOptions(options, BUCKET);
    const isTyped = type !== undefined && type !== "default";
    const path = `${isTyped ? `/types/${segment(type)}` : ""}/buckets/${segment(name)}`;
    const scope = { ...this[SCOPE](), name, type, path, isTyped, merge };
    return attachScope(bucketOf(scope), scope);
  }

  /**
   * @param {readonly api.BucketKey<any>[]} keys
   * @param {Function} change
   * @param {api.TransactionOptions} options
   * @returns {Promise<any>}
   */
  async update(keys, change, options = {}) {
    const scope = this[SCOPE]();
    const usage = "update needs an array of [bucket, key] pairs, with buckets of this client";
    check(Array.isArray(keys), usage);
    const targets = Array.from(keys, (pair) => {
      const bucket = Array.isArray(pair) && pair.length === 2 && pair[0]?.[SCOPE]?.();
      check(bucket?.path && bucket.transport === scope.transport, usage);
      return { bucket, key: pair[1] };
    });
    return updateKeys(scope, targets, change, checkOptions(options, TRANSACTION));
  }
}

/**
 * @template T
 * @param {T} object
 */
function attachScope(object, scope) {
  return Object.defineProperty(object, SCOPE, { value: () => scope, configurable: true });
}

/**
 * @param {BucketScope} scope
 * @returns {api.Bucket<any>}
 */
function bucketOf(scope) {
  return {
    get: async (key, options = {}) => getKey(scope, key, checkOptions(options, GET)),
    put: async (key, value, options = {}) => putKey(scope, key, value, checkOptions(options, PUT)),
    update: async (key, change, options = {}) =>
      updateKey(scope, key, change, checkOptions(options, UPDATE)),
    delete: async (key, options = {}) => deleteKey(scope, key, checkOptions(options, DELETE_ONE)),
    touch: async (key, options = {}) => touchKey(scope, key, checkOptions(options, CHANGE)),
    getMany: async (keys, options = {}) => getMany(scope, keys, checkOptions(options, GET)),
    putMany: async (writes, options = {}) =>
      putMany(scope, writes, checkOptions(options, PUT_MANY)),
    deleteMany: async (keys, options = {}) =>
      deleteMany(scope, keys, checkOptions(options, DELETE_MANY)),
    measurePrefix: async (prefix, options = {}) =>
      measurePrefix(scope, prefix, checkOptions(options, MEASURE_PREFIX)),
    deletePrefix: async (prefix, options = {}) =>
      deletePrefix(scope, prefix, checkOptions(options, DELETE_PREFIX)),
    async *range(options = {}) {
      yield* rangeOf(scope, checkOptions(options, RANGE));
    },
    async *watch(options) {
      yield* watchKeys(scope, checkOptions(options ?? {}, WATCH));
    },
    counter: (key) => counterKey(scope, key),
    set: (key) => setKey(scope, key),
    map: (key) => mapKey(scope, key),
    hll: (key) => hllKey(scope, key),
  };
}
