// Recognizes and converts bytes. `instanceof` is avoided, because it fails across realms.

const ARGUMENTS_MAX = 8192; // per call, which is far below the limit of any engine

/** The built-in class of a value, such as "Object", "Date" or "Map". */
export const tagOf = (value) => Object.prototype.toString.call(value).slice(8, -1);

/** @returns {value is Uint8Array} */
export const isBytes = (value) => ArrayBuffer.isView(value) && tagOf(value) === "Uint8Array";

export const utf8 = (text) => new TextEncoder().encode(text);
export const isWellFormed = (text) => !/\p{Surrogate}/u.test(text);
export const hex = (number, digits) => number.toString(16).padStart(digits, "0");

export function randomHex(digits) {
  let text = "";
  for (const word of crypto.getRandomValues(new Uint32Array(Math.ceil(digits / 8)))) {
    text += hex(word, 8);
  }
  return text.slice(0, digits);
}

export function toBase64(bytes) {
  let binary = "";
  for (let start = 0; start < bytes.length; start += ARGUMENTS_MAX) {
    binary += String.fromCharCode.apply(null, bytes.subarray(start, start + ARGUMENTS_MAX));
  }
  return btoa(binary);
}

export function fromBase64(text) {
  const binary = atob(text);
  return new Uint8Array(binary.length).map((_, index) => binary.charCodeAt(index));
}
