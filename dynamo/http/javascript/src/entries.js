// Converts between values and entries, which are the HTTP API's JSON form of a sibling.

import { fromBase64, isBytes, isWellFormed, tagOf, toBase64, utf8 } from "./bytes.js";
import { check, DynamoError } from "./errors.js";
import { isPlainObject, parse, stringify } from "./json.js";

/** @import { Occurrence } from "./digits.js" */

const JSON_TYPE = /^application\/([^;]*\+)?json\s*(;|$)/i;
const OTHER_CHARSET = /(;\s*charset\s*=)(?!\s*"?utf-?8)[^;]*/i;
const DATATYPE_PREFIX = "application/riak_";

/** The data type of an entry, if it has one. A large collection is a "summary" without members. */
export function datatypeOf({ content_type = "" }) {
  return content_type.startsWith(DATATYPE_PREFIX) ? content_type.slice(DATATYPE_PREFIX.length) : "";
}

/** Converts a data type, as a watch or `/datatypes` reports it, to an entry. */
export function datatypeEntry({ type, value, ttl_s = 0, modified_at_ms = 0 }) {
  return { value: stringify(value), content_type: DATATYPE_PREFIX + type, ttl_s, modified_at_ms };
}

/** Removes the type suffixes from the names of a map's fields, unless two names would clash. */
export function decodeMap(fields) {
  const nameOf = (field) => field.slice(0, field.lastIndexOf("_"));
  const uses = new Map();
  for (const name of Object.keys(fields).map(nameOf)) uses.set(name, (uses.get(name) ?? 0) + 1);
  const keepsSuffix = (field) =>
    Object.hasOwn(fields, field) && (uses.get(nameOf(field)) > 1 || keepsSuffix(nameOf(field)));
  const decoded = Object.entries(fields).map(([field, value]) => [
    keepsSuffix(field) ? field : nameOf(field),
    field.endsWith("_map") ? decodeMap(value) : value,
  ]);
  return Object.fromEntries(decoded);
}

function formatOf(entry) {
  if (entry.value === undefined || entry.content_encoding) return "bytes";
  if (JSON_TYPE.test(entry.content_type) || datatypeOf(entry)) return "json";
  return /^text\//i.test(entry.content_type) ? "text" : "bytes";
}

/** @param {Occurrence[]} [numbers] Receives the numbers of a JSON value. */
export function decodeEntry(entry, numbers) {
  if (entry.value === undefined) return fromBase64(entry.value_base64);
  const format = formatOf(entry);
  if (format !== "json") return format === "text" ? entry.value : utf8(entry.value);
  if (datatypeOf(entry) === "summary") {
    throw new DynamoError("too-large", "the key holds a large collection; read it over Redis");
  }
  try {
    const value = parse(entry.value, numbers);
    return datatypeOf(entry) === "map" ? decodeMap(value) : value;
  } catch (cause) {
    throw new DynamoError("undecodable", `the value is not valid JSON: ${cause.message}`, {
      cause,
    });
  }
}

/**
 * The entry that stores `value`.
 * @param {unknown} value
 * @param {object} details
 * @param {any} [details.indexes]
 * @param {any} [details.replaced] The entry whose content type it keeps, if that fits the value.
 * @param {Occurrence[]} [details.numbers] The numbers that were read, which keep their digits.
 */
export function encodeEntry(value, { indexes, replaced, numbers }) {
  check(
    typeof value !== "symbol" && tagOf(value) !== "Write",
    "a symbol or a Write is not a value; only the function of an update can return DELETE or Write",
  );
  const replacedFormat = replaced && formatOf(replaced);
  const entry = {};
  let format = "json";
  if (isBytes(value)) {
    format = "bytes";
    entry.value_base64 = toBase64(value);
  } else if (typeof value === "string" && replacedFormat === "text") {
    check(isWellFormed(value), "text must not contain an unpaired surrogate");
    format = "text";
    entry.value = value;
  } else {
    entry.value = stringify(value, numbers);
    entry.content_type = "application/json";
  }
  if (format === replacedFormat) {
    const type = replaced.content_type;
    entry.content_type = format === "bytes" ? type : type.replace(OTHER_CHARSET, "$1utf-8");
    entry.content_encoding = replaced.content_encoding;
  }
  if (indexes) entry.indexes = withTerms([], indexes);
  return entry;
}

/** The index entries in which `indexes` has replaced the terms of the fields that it names. */
export function withTerms(entries, indexes) {
  const given = termsByIndex(indexes);
  const kept = entries.filter(([field]) => !given.some(([name]) => name.toLowerCase() === field));
  return [...kept, ...given.flatMap(([name, terms]) => terms.map((term) => [name, term]))];
}

/** @returns {[name: string, terms: string[]][]} */
export function termsByIndex(indexes) {
  const isMap = tagOf(indexes) === "Map";
  check(isMap || isPlainObject(indexes), "indexes must be a plain object or a Map");
  return (isMap ? [...indexes] : Object.entries(indexes)).map(([name, terms]) => [
    name,
    Array.from(Array.isArray(terms) ? terms : [terms], (term) => termText(term, name)),
  ]);
}

export function termText(term, name) {
  const isExact = typeof term === "number" && Math.abs(term) <= Number.MAX_SAFE_INTEGER;
  check(
    isExact || typeof term === "bigint" || (typeof term === "string" && isWellFormed(term)),
    `a term of ${name} must be well-formed text or an integer; beyond 2^53, use a BigInt`,
  );
  return String(term);
}
