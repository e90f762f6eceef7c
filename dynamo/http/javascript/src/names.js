// Keys and other names, in URLs and in JSON.

import { fromBase64, hex, isBytes, isWellFormed, tagOf, toBase64 } from "./bytes.js";
import { check } from "./errors.js";

export function escapeName(name) {
  if (isBytes(name)) return Array.from(name, (byte) => `%${hex(byte, 2)}`).join("");
  check(typeof name === "string", `a name must be a string or a Uint8Array, got ${tagOf(name)}`);
  check(isWellFormed(name), "a name must not contain an unpaired surrogate");
  return encodeURIComponent(name);
}

export function segment(name) {
  const escaped = escapeName(name);
  check(!/^(\.|%2e){0,2}$/.test(escaped), 'a URL cannot contain the names "", "." and ".."');
  return escaped;
}

/** Adds the parameters that are defined. An array repeats its parameter. */
export function withQuery(path, parameters = {}) {
  const pairs = [];
  for (const [name, given] of Object.entries(parameters)) {
    for (const value of Array.isArray(given) ? given : [given]) {
      if (value === undefined) continue;
      pairs.push(`${name}=${escapeName(typeof value === "object" ? value : String(value))}`);
    }
  }
  return pairs.length ? `${path}?${pairs.join("&")}` : path;
}

/** The same string for a key, whether it is given as text or as bytes. */
export function keyId(key) {
  return escapeName(isBytes(key) ? textOrBytes(key) : key);
}

/** The field that names a key in a request body. */
export function keyField(key) {
  segment(key); // a key that `get` cannot read is refused everywhere
  return isBytes(key) ? { key_base64: toBase64(key) } : { key };
}

/** The key of a result or an event. */
export function keyOf(result) {
  return result.key_base64 === undefined ? result.key : textOrBytes(fromBase64(result.key_base64));
}

function textOrBytes(bytes) {
  try {
    return decodeURIComponent(escapeName(bytes));
  } catch {
    return bytes;
  }
}
