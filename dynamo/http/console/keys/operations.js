// The form that updates a data type or a Redis key. It sends a single operation, so concurrent
// changes by other clients are preserved.

import { confirmChange } from "../lib/confirm.js";
import { h, redraw } from "../lib/dom.js";
import { draftOf, editField, markUnconfirmed } from "../lib/drafts.js";
import { duration } from "../lib/format.js";
import { bucketPath, encode, label } from "../lib/names.js";
import { CHANGED, currentState, secondsLeft, ttlQuery } from "./changes.js";
import { isAlive, opened, withLineEnds } from "./values.js";

const text = JSON.stringify;
const named = (name, json) => `{${text(name)}:${json}}`;
// The page shows a map's fields with their type suffixes, so a name may already have one.
const suffixed = (name, suffix) => (name.endsWith(suffix) ? name : name + suffix);
const inMap = (kind, json) => (name, value) =>
  named("update", named(suffixed(name, `_${kind}`), json(value)));
const integer = (digits) => String(BigInt(digits)); // a number would be rounded

const ADD = { "Add a member": [["Member"], (member) => text({ add: member })] };
const REMOVE = { "Remove a member": [["Member"], (member) => text({ remove: member })] };

/**
 * The operations of each data type: their input labels, a request body builder and, if they
 * overwrite an entry, the suffix that turns the first input into that entry's name.
 */
const OPERATIONS = {
  counter: { Increment: [["Number"], (n) => named("increment", integer(n))] },
  set: { ...ADD, ...REMOVE },
  gset: ADD,
  hll: ADD,
  map: {
    "Set a register": [["Name", "Text"], inMap("register", text), "_register"],
    "Add to a counter": [["Name", "Number"], inMap("counter", integer)],
    "Add to a set": [["Name", "Member"], inMap("set", (add) => text({ add }))],
    "Remove from a set": [["Name", "Member"], inMap("set", (remove) => text({ remove }))],
    "Enable a flag": [["Name"], inMap("flag", () => text("enable"))],
    "Disable a flag": [["Name"], inMap("flag", () => text("disable"))],
    "Remove a field": [["Field (with type suffix)"], (field) => text({ remove: field })],
  },
  string: { "Replace the text": [["New value"], (set, if_equal) => text({ set, if_equal })] },
  zset: {
    "Set a score": [["Member", "Score"], (member, score) => text({ member, score: +score }), ""],
    "Remove a member": [["Member"], (member) => text({ member }), ""],
  },
  list: {
    "Append an element": [["Text"], (append) => text({ append })],
    "Remove an element": [["Text"], (element) => text({ element })],
  },
  hash: {
    "Set a field": [["Field", "Text"], (field, set) => text({ field, set }), ""],
    "Remove a field": [["Field"], (field) => text({ field }), ""],
  },
};

const FORMATS = {
  Number: ["-?[0-9]+", "An integer"],
  Score: ["-?[0-9]{1,30}([.][0-9]+)?", "A number"],
};

let chosen = null;

/** A report's entry `name` as JSON, null if it has none, or undefined if the report cannot tell. */
function entryOf({ siblings }, name) {
  const values = siblings.filter(isAlive);
  if (!values.every((value) => value.is_whole)) return undefined;
  const found = values
    .map((value) => JSON.parse(opened(value).text))
    .filter((entries) => Object.hasOwn(entries, name))
    .map((entries) => text(entries[name]));
  return [...new Set(found)].sort().join(" or ") || null;
}

/** Describe an operation on the key's current state. It must overwrite only what the page shows. */
async function planOperation(target, kind, [, bodyOf, suffix], given) {
  const { name, key: shown } = target;
  const now = await currentState(target);
  const values = now.siblings.filter(isAlive);
  if (!values.length && shown.siblings.some(isAlive))
    return { refusal: `${now.absence} Close this dialog, and click Refresh.` };
  const entry = suffix == null ? null : entryOf(now.key, suffixed(given[0], suffix));
  const isOverwrite = kind === "string" || suffix != null;
  const isKnown =
    entry !== undefined && suffix != null && entry === entryOf(shown, suffixed(given[0], suffix));
  if (isOverwrite && now.unseen.length > 0 && !isKnown) return { refusal: CHANGED };

  const isRedis = name.bucket_type === "redis";
  const resource = isRedis ? "redis" : name.bucket_type === "default" ? "counters" : "datatypes";
  // Only an ordered database can compare and set.
  const isCompared = kind === "string" && now.key.is_ordered && values[0].is_whole;
  let body = isCompared ? bodyOf(...given, values[0].body_base64) : bodyOf(...given);
  if (resource === "counters") body = integer(given[0]);
  // With a context, a removal leaves what other clients have added since.
  if (!isRedis && ["set", "map"].includes(kind) && shown.siblings.some(isAlive))
    body = `${body.slice(0, -1)},"context":${text(shown.context)}}`;
  // An update without a TTL would get the bucket's default.
  const ttlS = isRedis ? 0 : now.key.default_ttl_s;
  const query = ttlS && values.length ? `?${ttlQuery(Math.max(secondsLeft(values), 1))}` : "";
  const path = `${bucketPath(name)}/${resource}/${encode(name.key)}${query}`;
  return {
    basis: [values.length > 0, entry],
    explanation: h(
      "p",
      entry && ["This replaces ", h("code", entry.slice(0, 120)), ". "],
      values.length
        ? [
            kind === "string" ? "The text will be replaced. " : "The rest will not change. ",
            "The key keeps its expiry.",
          ]
        : ["This creates the key", ttlS > 0 && ` with a TTL of ${duration(1000 * ttlS)}`, "."],
    ),
    requests: [{ method: "POST", path, headers: [["Content-Type", "application/json"]], body }],
    action: "Update",
  };
}

/** `value` is a result of `opened`, or null if the key has no value. */
export function operationForm(target, kind, value) {
  const { name, mayWrite } = target;
  const operations = OPERATIONS[kind];
  if (!operations) return null;
  const action = Object.hasOwn(operations, chosen) ? chosen : Object.keys(operations)[0];
  const [labels] = operations[action];
  const onsubmit = (event) => {
    event.preventDefault();
    const given = new FormData(event.target).getAll("given");
    if (kind === "string") given[0] = withLineEnds(given[0], value.text);
    const onDone = () => {
      target.onChanged();
      return "Updated.";
    };
    confirmChange(`Update ${label(name)}?`, async () => ({
      ...(await planOperation(target, kind, operations[action], given)),
      onDone,
      onUnconfirmed: () => markUnconfirmed(name),
    }));
  };
  const onchange = (event) => {
    chosen = event.target.value;
    redraw();
  };
  const option = (one) => h("option", { selected: one === action }, one);
  return h(
    "form.editor",
    { onsubmit },
    kind === "string" &&
      value.text == null &&
      h("p.note", "The stored value cannot be edited here, but you can replace it."),
    h(
      "fieldset.fields",
      { disabled: !mayWrite },
      Object.keys(operations).length > 1 &&
        h("label", "Operation", h("select", { onchange }, Object.keys(operations).map(option))),
      labels.map((one) => input(target, one, kind === "string" && (value.text ?? ""))),
      h("button.primary", `${action}…`),
    ),
    !mayWrite && h("p.note", "You may not write to this bucket."),
  );
}

/** `stored` is the text of a Redis string, which the field shows until the user types. */
function input(target, title, stored) {
  const common = {
    name: "given",
    spellcheck: "false",
    autocomplete: "off",
    value: draftOf(target.name)?.edits[title] ?? (stored || ""),
    oninput: (event) => editField(target, title, event.target.value, stored || ""),
  };
  if (stored !== false) return h("label.whole", title, h("textarea", { ...common, rows: 4 }));
  const [pattern, hint] = FORMATS[title] ?? [];
  return h(
    "label",
    { key: title },
    title,
    h("input", { ...common, required: title !== "Text", pattern, title: hint }),
  );
}
