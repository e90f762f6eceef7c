// Keeps the digits of the numbers that an application has not changed.
//
// Parsing turns 12345678901234567.89 into the nearest double, and 1.50 into 1.5. So a read records
// the text and the place of each such number, and a write looks for the same double again.

import { check } from "./errors.js";

/**
 * One number in a document.
 * @typedef {object} Occurrence
 * @property {string} text
 * @property {object} holder The object or array that contains it.
 * @property {number | undefined} length The length that its array had.
 * @property {string | undefined} neighbours The simple values of its object, to recognize a copy.
 * @property {string | number} key Its name or index in `holder`.
 * @property {string} path The names and indexes from the root.
 * @property {string} field The path without indexes, which stays the same if items move.
 */

const DISTINCTIVE_DIGITS = 15; // an application does not arrive at such a number by coincidence

/** The JSON of a double. Large ones have an exponent, or they would be read back as `BigInt`. */
export function numberText(number) {
  if (Object.is(number, -0)) return "-0";
  return Math.abs(number) > Number.MAX_SAFE_INTEGER ? number.toExponential() : String(number);
}

/** Returns a function that describes the numbers of one document. */
export function occurrenceFactory() {
  const neighboursByHolder = new Map();
  /** @returns {Occurrence} */
  return (path, holder, text) => {
    const isInArray = Array.isArray(holder);
    if (!isInArray && !neighboursByHolder.has(holder)) {
      const scalars = Object.values(holder).filter((item) => Object(item) !== item);
      const asParsed = (item) => String(typeof item === "bigint" ? Number(item) : item);
      neighboursByHolder.set(holder, scalars.map(asParsed).join());
    }
    return {
      text,
      holder,
      length: isInArray ? holder.length : undefined,
      neighbours: neighboursByHolder.get(holder),
      key: path.at(-1),
      path: JSON.stringify(path),
      field: JSON.stringify(path.map((step) => (typeof step === "number" ? 0 : step))),
    };
  };
}

/** The numbers that need protection, for a write to another key, where their paths mean nothing. */
export function movableNumbers(occurrences) {
  return [...byDouble(occurrences).values()].flat().map((one) => ({ ...one, path: "", field: "" }));
}

/**
 * Groups occurrences by their double, and omits the doubles whose text needs no protection.
 * @param {Occurrence[]} occurrences
 */
export function byDouble(occurrences) {
  const groups = groupBy(occurrences, ({ text }) => numberText(Number(text)));
  for (const [double, group] of groups) {
    if (group.every(({ text }) => text === double)) groups.delete(double);
  }
  return groups;
}

/**
 * Gives each written occurrence of one double the text of the stored occurrence that it came from.
 * @param {Occurrence[]} stored
 * @param {Occurrence[]} written
 */
export function restoreDigits(stored, written) {
  const double = written[0].text;
  const storedLeft = new Set(stored);
  const writtenLeft = new Set(written);
  const pair = (source, target) => {
    target.text = source.text;
    storedLeft.delete(source);
    writtenLeft.delete(target);
  };

  // An object that was read identifies its numbers, wherever it has moved.
  const byHolder = groupBy(stored, ({ holder }) => holder);
  for (const [holder, targets] of groupBy(written, ({ holder }) => holder)) {
    const sources = new Map(byHolder.get(holder)?.map((source) => [source.key, source]));
    for (const target of targets) {
      const source = sources.get(target.key);
      if (source && source.length === target.length) pair(source, target);
    }
  }

  const byField = groupBy(storedLeft, ({ field }) => field);
  for (const [field, targets] of groupBy(writtenLeft, ({ field }) => field)) {
    pairWithinField(byField.get(field) ?? [], targets, pair);
  }

  // What remains is new, or was copied to another field.
  if (writtenLeft.size && (isDistinctive(double) || !Number.isFinite(Number(double)))) {
    checkUnambiguous(stored);
    for (const target of writtenLeft) target.text = stored[0].text;
  }
}

/** Pairs the numbers in copied objects: by their position, and then in order. */
function pairWithinField(sources, targets, pair) {
  const byPath = new Map(sources.map((source) => [source.path, source]));
  const targetPaths = new Set(targets.map(({ path }) => path));
  const moved = [...byPath.values()].filter(({ path }) => !targetPaths.has(path));
  const known = new Set(sources.map(({ neighbours }) => neighbours));
  const isReordered = ({ path, neighbours }) =>
    known.has(neighbours) && byPath.get(path)?.neighbours !== neighbours;
  if (moved.length || targets.length > byPath.size || targets.some(isReordered)) {
    checkUnambiguous(sources);
  }
  let movedCount = 0;
  for (const target of targets) {
    const source = byPath.get(target.path) ?? moved[movedCount++];
    if (source) pair(source, target);
  }
}

function checkUnambiguous(sources) {
  const first = sources[0] && significantDigits(sources[0].text);
  const other = sources.find(({ text }) => significantDigits(text) !== first);
  check(
    !other,
    `the stored numbers ${sources[0]?.text} and ${other?.text} are equal in JavaScript, so one` +
      " could be replaced by the other; modify their objects instead of copying them, or store" +
      " such numbers as strings",
  );
}

const significantDigits = (text) => text.replace(/e.*|\D/gi, "").replace(/^0+|(?<!0)0+$/g, "");
const isDistinctive = (text) => significantDigits(text).length >= DISTINCTIVE_DIGITS;

function groupBy(items, nameOf) {
  const groups = new Map();
  for (const item of items) {
    const name = nameOf(item);
    if (!groups.has(name)) groups.set(name, []);
    groups.get(name).push(item);
  }
  return groups;
}
