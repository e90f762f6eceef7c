// Relates a value to the entry that it was read from, so that a put changes only what was edited.
//
// An object is recognized by its identity. A copy or a string is recognized by the context of its
// read, which is a string too, so only a bounded table can hold those origins.

import { datatypeOf } from "./entries.js";
import { keyId } from "./names.js";

/** @typedef {{ replaced: any, numbers: import("./digits.js").Occurrence[] }} Origin */

const READS_MAX = 1000;
const READ_CHARS_MAX = 2 ** 23;
const USUAL_TYPES = ["application/json", "application/octet-stream"];

/** @type {WeakMap<object, Origin>} */
const originsByValue = new WeakMap();
/** @type {Map<string, Origin>} */
const originsByRead = new Map();
let readChars = 0;

const readId = (bucket, key, context) => `${bucket.path}/${keyId(key)} ${context}`;
const charsOf = ({ replaced }) => (replaced.value ?? replaced.value_base64).length;

/**
 * Records the origin of a decoded value, unless encoding the value would restore its entry.
 * @param {Origin} origin
 */
export function rememberOrigin(bucket, key, context, value, origin) {
  const { replaced, numbers } = origin;
  const isUsual = USUAL_TYPES.includes(replaced.content_type) && !replaced.content_encoding;
  if ((isUsual && !numbers.length) || datatypeOf(replaced)) return;
  if (value && typeof value === "object") originsByValue.set(value, origin);
  if (replaced.content_encoding) return; // other bytes may not be encoded
  const id = readId(bucket, key, context);
  forget(id);
  for (const oldest of originsByRead.keys()) {
    if (originsByRead.size < READS_MAX && readChars < READ_CHARS_MAX) break;
    forget(oldest);
  }
  originsByRead.set(id, origin);
  readChars += charsOf(origin);
}

function forget(id) {
  const origin = originsByRead.get(id);
  if (origin) readChars -= charsOf(origin);
  originsByRead.delete(id);
}

/** @returns {Origin | undefined} */
export function originOf(bucket, key, context, value) {
  return originsByValue.get(value) ?? (context && originsByRead.get(readId(bucket, key, context)));
}
