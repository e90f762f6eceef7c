// Counters, sets, maps and HyperLogLogs, whose concurrent updates the cluster merges by itself.
//
// A removal undoes only the additions that one read saw. Repeating it with the same context removes
// nothing more, so it is the only update that is retried after an unknown outcome.

import { datatypeEntry, decodeMap } from "./entries.js";
import { check, confirmMiss, unconfirmedMiss } from "./errors.js";
import { stringify } from "./json.js";
import { segment } from "./names.js";
import {
  checkAmount,
  FIELD_TYPES,
  hasMembers,
  hasRemovals,
  hasRemoved,
  mapOperation,
  setOperation,
  stringsOf,
} from "./operations.js";
import { CHANGE, changeQuery, checkOptions, FETCH, PAGE, readQuery, REMOVE } from "./options.js";

/** @import * as api from "../dynamo.js" */
/** @import { BucketScope } from "./client.js" */
/** @import { Reply } from "./transport.js" */

const PAGE_MEMBERS = 1000;
const EMPTY_VALUES = { counter: () => 0, hll: () => 0, set: () => [], map: () => ({}) };

/** The requests for one key that holds the data type `kind`. */
class DatatypeKey {
  /** @param {BucketScope} bucket */
  constructor(bucket, key, kind) {
    this.bucket = bucket;
    this.kind = kind;
    this.checkKind(bucket.isTyped || kind === "counter", "the bucket has no type");
    // Without a type, there are only the counters of Riak 1.4, which are sent as bare numbers.
    this.path = `${bucket.path}/${bucket.isTyped ? "datatypes" : "counters"}/${segment(key)}`;
  }

  checkKind(isRight, reason) {
    const { kind } = this;
    check(
      isRight,
      `${reason}; pass a type with the datatype ${kind} to client.bucket. To create one, run` +
        ` \`dynamo bucket-type create ${kind}s '{"datatype":"${kind}"}'\`, and activate it`,
    );
  }

  /** Converts the errors that mean that the bucket has another data type. */
  explain = (error) => {
    this.checkKind(error?.code !== "no-datatype", "the bucket's type has no datatype");
    this.checkKind(error?.code !== "siblings-required", "the bucket has no type or allow_mult");
    throw error;
  };

  /**
   * @param {Reply} reply
   * @returns {api.Fetched<any>}
   */
  fetchedOf({ status, headers, document }) {
    const exists = status !== 404;
    const { type, value, context, count, continuation } = this.bucket.isTyped
      ? document
      : /** @type {any} */ ({ type: "counter", value: document });
    const isRight = type === this.kind || (type === "gset" && this.kind === "set");
    this.checkKind(isRight, `the bucket's type has the datatype ${type}`);
    let decoded = exists ? value : EMPTY_VALUES[this.kind]();
    if (type === "map") decoded = decodeMap(decoded);
    return {
      exists,
      value: decoded,
      context: context || undefined,
      ttlS: Number(headers.get("X-Dynamo-TTL")) || undefined,
      reachedPrimary: headers.get("X-Dynamo-Primaries") !== "0",
      count,
      continuation,
    };
  }

  async readOnce(options, selection) {
    const request = { query: { ...readQuery(options), ...selection }, timeoutS: options.timeoutS };
    return this.fetchedOf(await this.bucket.transport.read(this.path, request).catch(this.explain));
  }

  /** Only a primary can confirm that the key, or whatever `isComplete` looks for, is missing. */
  async read(options, selection = {}, isComplete = (fetched) => fetched.exists) {
    const fetched = await this.readOnce(options, selection);
    if (fetched.reachedPrimary || options.allowPartial || isComplete(fetched)) return fetched;
    return confirmMiss(() => this.readOnce({ ...options, pr: 1 }, selection));
  }

  /**
   * The context for a removal, or undefined if the key does not exist. The context of stand-ins
   * would remove nothing that they lack, so their value must satisfy `hasItems`.
   */
  async contextForRemoval(options, hasItems) {
    const selection = { max_results: 1 };
    const fetched = await this.readOnce(options, selection);
    if (fetched.reachedPrimary) return fetched.context;
    const whole = fetched.continuation ? await this.readOnce(options, {}) : fetched;
    if (whole.reachedPrimary || hasItems(whole.value)) return whole.context;
    const confirmed = await this.readOnce({ ...options, pr: 1 }, selection).catch((error) => {
      throw error?.code === "quorum-not-met" ? unconfirmedMiss() : error;
    });
    return confirmed.context;
  }

  send(operation, options, { isIdempotent = false, query = {} } = {}) {
    const { bucket, path } = this;
    const written = bucket.writer.write(bucket, {
      kind: isIdempotent ? "idempotent" : "once",
      path,
      query: { ...changeQuery(options), ...query },
      headers: { "Content-Type": "application/json" },
      body: stringify(operation),
      timeoutS: options.timeoutS,
    });
    return written.catch(this.explain);
  }

  /**
   * A removal within a field is not idempotent, because it also creates that field.
   * @param {string} [context]
   */
  async apply(operation, options, context) {
    if (!operation) return;
    const isIdempotent = Boolean(context) && !operation.add_all && !operation.update;
    const query = this.kind === "map" ? { plain_names: true } : {};
    await this.send({ ...operation, context }, options, { isIdempotent, query });
  }
}

/** @returns {api.CounterKey} */
export function counterKey(bucket, key) {
  const counter = new DatatypeKey(bucket, key, "counter");
  return {
    get: async (options = {}) => counter.read(checkOptions(options, FETCH)),
    async increment(by = 1, options = {}) {
      const query = bucket.isTyped ? { returnbody: true } : { returnvalue: true };
      const amount = BigInt(checkAmount(by));
      const reply = await counter.send(amount, checkOptions(options, CHANGE), { query });
      return counter.fetchedOf(reply).value;
    },
  };
}

/** @returns {api.HllKey} */
export function hllKey(bucket, key) {
  const hll = new DatatypeKey(bucket, key, "hll");
  return { get: async (options = {}) => hll.read(checkOptions(options, FETCH)), add: adderOf(hll) };
}

/** @returns {api.SetKey} */
export function setKey(bucket, key) {
  const set = new DatatypeKey(bucket, key, "set");
  return {
    ...collectionReads(set),
    add: adderOf(set),
    async contains(member, options = {}) {
      check(typeof member === "string", "contains needs one member, as a string");
      const hasMember = ({ value }) => value.includes(member);
      return hasMember(await set.read(checkOptions(options, FETCH), { member }, hasMember));
    },
    async remove(members, options = {}) {
      const checked = checkOptions(options, REMOVE);
      const removed = stringsOf(members);
      const operation = setOperation([], removed);
      if (!operation) return;
      const hasItems = (value) => hasMembers(value, removed);
      const context = checked.context ?? (await set.contextForRemoval(checked, hasItems));
      if (context) await set.apply(operation, checked, context);
    },
  };
}

/** @returns {api.MapKey} */
export function mapKey(bucket, key) {
  const map = new DatatypeKey(bucket, key, "map");
  return {
    ...collectionReads(map),
    async fields(names, options = {}) {
      const wanted = stringsOf(names);
      check(wanted.length, "fields needs at least one name");
      const withSuffixes = (name) => FIELD_TYPES.map((type) => `${name}_${type}`);
      const hasField = (value, name) =>
        [name, ...withSuffixes(name)].some((field) => Object.hasOwn(value, field));
      const hasAll = ({ value }) => wanted.every((name) => hasField(value, name));
      const selection = { member: wanted.flatMap(withSuffixes) };
      return map.read(checkOptions(options, FETCH), selection, hasAll);
    },
    async update(changes, options = {}) {
      const checked = checkOptions(options, REMOVE);
      const operation = mapOperation(changes, true);
      if (checked.context || !hasRemovals(changes)) {
        return map.apply(operation, checked, checked.context);
      }
      const withoutRemovals = mapOperation(changes, false);
      const context = await map.contextForRemoval(checked, (value) => hasRemoved(value, changes));
      return map.apply(context ? operation : withoutRemovals, checked, context);
    },
  };
}

/** @param {DatatypeKey} target */
function adderOf(target) {
  return async (members, options = {}) =>
    target.apply(setOperation(stringsOf(members), []), checkOptions(options, CHANGE));
}

/** @param {DatatypeKey} target */
function collectionReads(target) {
  return {
    get: async (options = {}) => target.read(checkOptions(options, FETCH)),
    async page(options = {}) {
      const checked = checkOptions(options, PAGE);
      const { maxResults = PAGE_MEMBERS, continuation } = checked;
      return target.read(checked, { max_results: maxResults, continuation });
    },
    async count(options = {}) {
      const page = await target.read(checkOptions(options, FETCH), { max_results: 1 });
      return page.count ?? Object.keys(page.value).length;
    },
  };
}

/**
 * Reads all pages of a large set or map, as a key's state. Returns undefined for any other bucket.
 * The context is that of the first page, so that it covers nothing that the pages lack.
 * @param {BucketScope} bucket
 */
export async function readCollection(bucket, key, options) {
  if (!bucket.isTyped) return undefined;
  const path = `${bucket.path}/datatypes/${segment(key)}`;
  const pages = [];
  const state = {};
  let continuation;
  do {
    const query = { ...readQuery(options), max_results: PAGE_MEMBERS, continuation };
    let reply;
    try {
      reply = await bucket.transport.read(path, { query, timeoutS: options.timeoutS });
    } catch (error) {
      if (error?.code === "no-datatype") return undefined;
      throw error;
    }
    if (reply.headers.get("X-Dynamo-Primaries") === "0") state.primaries = 0;
    if (reply.status === 404) return { ...state, values: [] };
    pages.push({ ...reply.document, ttl_s: Number(reply.headers.get("X-Dynamo-TTL")) });
    continuation = reply.document.continuation;
  } while (continuation);
  const [first] = pages;
  const value = Array.isArray(first.value)
    ? [...new Set(pages.flatMap((page) => page.value))].sort()
    : Object.assign({}, ...pages.map((page) => page.value));
  return { ...state, context: first.context, values: [datatypeEntry({ ...first, value })] };
}
