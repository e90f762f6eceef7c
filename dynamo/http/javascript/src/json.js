// JSON without silent losses: a value is read back as it was written, or it is refused.

import { tagOf } from "./bytes.js";
import { byDouble, numberText, occurrenceFactory, restoreDigits } from "./digits.js";
import { check } from "./errors.js";

/** @import { Occurrence } from "./digits.js" */

const DEPTH_MAX = 1000;
const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
// Any other text has only numbers that `numberText` would write in the same way.
const UNUSUAL_NUMBER = /[\d.]{16}|\d[eE][+-]?\d+\s*(?:[,\]}]|$)|\.\d*0(?!\d)|0\.0{6}/;
// A use of a private field, also as TypeScript, Babel and esbuild compile it for older engines.
const PRIVATE_FIELD =
  /\bthis\.#[\p{ID_Continue}$]+(?![\p{ID_Continue}$(])|_classPrivateField|__privateGet/u;
const COLLECTIONS = ["Array", "Map", "Set"]; // a `toJSON` that was added to them is ignored
const BOXED = ["String", "Number", "Boolean", "BigInt"];

const hasPrivateFieldsByClass = new WeakMap();

/**
 * Parses JSON. Integers beyond 2^53 become `BigInt`.
 * @param {string} text
 * @param {Occurrence[]} numbers Receives the document's doubles, for `stringify`.
 */
export function parse(text, numbers = []) {
  const value = JSON.parse(text);
  if (!UNUSUAL_NUMBER.test(text)) return value;
  // The same document, with each number as a string.
  const quoted = JSON.parse(
    text.replace(TOKENS, (token) => (token[0] === '"' ? token : `"${token}"`)),
  );
  const path = [];
  const occurrenceAt = occurrenceFactory();
  function visit(item, source, holder) {
    if (typeof item === "number") {
      if (!Number.isSafeInteger(item) && /^-?\d+$/.test(source)) return BigInt(source);
      numbers.push(occurrenceAt(path, holder, source));
    } else if (item && typeof item === "object") {
      for (const key of Array.isArray(item) ? item.keys() : Object.keys(item)) {
        path.push(key);
        item[key] = visit(item[key], source[key], item);
        path.pop();
      }
    }
    return item;
  }
  return visit(value, quoted, {});
}

/**
 * Like `JSON.stringify`, but it inspects each value before its `toJSON` does.
 * @param {unknown} value
 * @param {Occurrence[]} numbers The numbers of the documents that `value` was derived from.
 */
export function stringify(value, numbers = []) {
  check(value !== undefined, "undefined is not JSON; use null, or delete the key");
  const stored = byDouble(numbers);
  const written = new Map();
  const parts = [];
  const path = [];
  const occurrenceAt = occurrenceFactory();

  function refuse(problem) {
    const place = path.slice(0, 20).map((step) => `[${JSON.stringify(step)}]`);
    check(false, `cannot store value${place.join("")}: ${problem}`);
  }

  function writeNumber(number, holder) {
    const text = numberText(number);
    if (stored.has(text)) {
      const occurrence = occurrenceAt(path, holder, text);
      if (!written.has(text)) written.set(text, []);
      written.get(text).push(occurrence);
      parts.push(occurrence);
    } else if (Number.isFinite(number)) parts.push(text);
    else refuse(`${text} is not JSON; use null or a string`);
  }

  function writeContainer(container) {
    if (path.length >= DEPTH_MAX) refuse("it contains itself, or is nested too deeply");
    const isArray = Array.isArray(container);
    let separator = "";
    parts.push(isArray ? "[" : "{");
    for (const key of isArray ? container.keys() : Object.keys(container)) {
      const item = container[key];
      if (item === undefined && !isArray) continue; // reading the property gives undefined again
      parts.push(isArray ? separator : `${separator}${JSON.stringify(key)}:`);
      separator = ",";
      path.push(key);
      write(item, container);
      path.pop();
    }
    parts.push(isArray ? "]" : "}");
  }

  function write(original, holder) {
    const item = original && typeof original === "object" ? convert(original, refuse) : original;
    if (typeof item === "string") parts.push(JSON.stringify(item));
    else if (typeof item === "number") writeNumber(item, holder);
    else if (item === null || ["boolean", "bigint"].includes(typeof item)) parts.push(`${item}`);
    else if (typeof item === "object") writeContainer(item);
    else refuse(`${typeof item} is not JSON; use null, or leave it out`);
  }

  write(value, {});
  if (!written.size) return parts.join("");
  for (const [double, occurrences] of written) restoreDigits(stored.get(double), occurrences);
  return parts.map((part) => part.text ?? part).join("");
}

/** Whether an object is an object literal, from any realm. */
export function isPlainObject(value) {
  if (tagOf(value) !== "Object") return false;
  const prototype = Object.getPrototypeOf(value);
  return !prototype || (!Object.getPrototypeOf(prototype) && "isPrototypeOf" in prototype);
}

/** The JSON form of an object. A class chooses its own with `toJSON`, as `Date` and `URL` do. */
function convert(object, refuse) {
  const tag = tagOf(object);
  if (BOXED.includes(tag)) return object.valueOf();
  if (ArrayBuffer.isView(object) || tag.endsWith("ArrayBuffer")) {
    refuse(`${tag} is not JSON; store bytes as a Uint8Array under their own key, or as Base64`);
  }
  let converted = object;
  if (typeof object.toJSON === "function" && !COLLECTIONS.includes(tag)) {
    converted = object.toJSON("");
    if (converted === null || converted === undefined) refuse(`the ${classOf(object)} is invalid`);
    if (typeof converted !== "object") return converted;
  }
  const loss = lossIn(converted);
  if (loss) refuse(loss);
  return converted;
}

/** What JSON would lose of an object itself, regardless of its items. */
function lossIn(object) {
  const tag = tagOf(object);
  if (tag === "Promise") return "Promise is not JSON; await it";
  if (tag !== "Object" && tag !== "Array") return `${tag} is not JSON; use an object or an array`;
  const isEnumerable = (key) => Object.prototype.propertyIsEnumerable.call(object, key);
  if (Object.getOwnPropertySymbols(object).some(isEnumerable)) return "a symbol is not a JSON name";
  if (tag === "Array") {
    const hasNames = Object.keys(object).length > object.length;
    return hasNames ? "JSON arrays have no named properties; copy it with [...array]" : "";
  }
  if (isPlainObject(object) || !hasHiddenState(object)) return "";
  return `the private or inherited fields of the ${classOf(object)} would be lost; add a toJSON method`;
}

function hasHiddenState(instance) {
  for (const name in instance) {
    if (!Object.hasOwn(instance, name) && typeof instance[name] !== "function") return true;
  }
  const showsNothing = Object.keys(instance).length === 0;
  let prototype = Object.getPrototypeOf(instance);
  for (; Object.getPrototypeOf(prototype); prototype = Object.getPrototypeOf(prototype)) {
    if (hasPrivateFields(prototype.constructor)) return true;
    // Methods and getters without any visible field must keep their state elsewhere.
    if (showsNothing && Reflect.ownKeys(prototype).length > 1) return true;
  }
  return false;
}

/** Only the source of a class reveals its private fields. */
function hasPrivateFields(type) {
  if (typeof type !== "function") return false;
  if (!hasPrivateFieldsByClass.has(type)) {
    hasPrivateFieldsByClass.set(type, PRIVATE_FIELD.test(Function.prototype.toString.call(type)));
  }
  return hasPrivateFieldsByClass.get(type);
}

const classOf = (object) => object.constructor?.name || "object";
