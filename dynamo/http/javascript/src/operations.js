// Encodes the changes of data types as the HTTP API's operations.

import { isWellFormed, tagOf } from "./bytes.js";
import { check } from "./errors.js";
import { isPlainObject } from "./json.js";
import { checkOptions } from "./options.js";

export const FIELD_TYPES = ["counter", "flag", "map", "register", "set"];

const MAP_DEPTH_MAX = 100;

export class Increment {
  /** @param {number | bigint} by */
  constructor(by = 1) {
    this.by = checkAmount(by);
  }
}

export class Members {
  /** @param {{ add?: string | Iterable<string>, remove?: string | Iterable<string> }} changes */
  constructor(changes) {
    const { add = [], remove = [] } = changes ?? {};
    checkOptions({ ...changes, add: undefined, remove: undefined }, { add: "", remove: "" });
    this.add = stringsOf(add);
    this.remove = stringsOf(remove);
  }
}

export function checkAmount(by) {
  const isInteger = typeof by === "bigint" || Number.isSafeInteger(by);
  check(isInteger, `an increment must be an integer, or a BigInt beyond 2^53, got ${String(by)}`);
  return by;
}

/** @returns {string[]} */
export function stringsOf(given) {
  const strings = typeof given === "string" || !given?.[Symbol.iterator] ? [given] : [...given];
  for (const item of strings) {
    check(typeof item === "string", `a member or name must be a string, got ${tagOf(item)}`);
    check(isWellFormed(item), "a member or name must not contain an unpaired surrogate");
  }
  return strings;
}

/** The operation on a set, or undefined if it changes nothing. */
export function setOperation(add, remove) {
  return nonEmpty({ add_all: nonEmpty(add), remove_all: nonEmpty(remove) });
}

/** The operation on a map, or undefined. A key that does not exist has nothing to remove. */
export function mapOperation(changes, mayRemove, depth = 0) {
  check(isPlainObject(changes), `the changes of a map must be an object, got ${tagOf(changes)}`);
  check(depth < MAP_DEPTH_MAX, "the changes contain themselves, or are nested too deeply");
  const update = {};
  const remove = [];
  for (const [name, change] of Object.entries(changes)) {
    if (change === undefined) continue;
    if (change === null) {
      if (mayRemove) remove.push(...FIELD_TYPES.map((type) => `${name}_${type}`));
    } else if (typeof change === "boolean") {
      update[`${name}_flag`] = change ? "enable" : "disable";
    } else if (typeof change === "string") {
      update[`${name}_register`] = change;
    } else if (change instanceof Increment) {
      update[`${name}_counter`] = change.by;
    } else if (change instanceof Members) {
      const part = setOperation(change.add, mayRemove ? change.remove : []);
      update[`${name}_set`] = part ?? (change.remove.length ? undefined : {});
    } else {
      check(
        isPlainObject(change),
        `invalid change of the field ${name}: expected a string, a boolean, new Increment(1),` +
          ` new Members({ add }), an object of changes or null, got ${tagOf(change)}`,
      );
      const part = mapOperation(change, mayRemove, depth + 1);
      update[`${name}_map`] = part ?? (hasRemovals(change) ? undefined : {});
    }
  }
  return nonEmpty({ update: nonEmpty(update), remove: nonEmpty(remove) });
}

/** Whether the changes remove a field or a member, or disable a flag. */
export function hasRemovals(changes) {
  return Object.values(changes).some((change) => {
    if (change instanceof Members) return change.remove.length > 0;
    return isPlainObject(change) ? hasRemovals(change) : change === null || change === false;
  });
}

/** Whether a value is a set with all of these members. */
export function hasMembers(value, members) {
  const held = new Set(Array.isArray(value) ? value : []);
  return members.every((member) => held.has(member));
}

/** Whether a map's value has every field, member and flag that the changes remove or disable. */
export function hasRemoved(fields, changes) {
  return Object.entries(changes).every(([name, change]) => {
    const value = isPlainObject(fields) && Object.hasOwn(fields, name) ? fields[name] : undefined;
    if (change instanceof Members) return hasMembers(value, change.remove);
    if (isPlainObject(change)) return hasRemoved(value, change);
    if (change === false) return typeof value === "boolean";
    return change !== null || value !== undefined;
  });
}

function nonEmpty(container) {
  return Object.values(container).some((item) => item !== undefined) ? container : undefined;
}
