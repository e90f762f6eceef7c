// The form that updates a data type or a Redis key. It sends a single operation, so concurrent
// changes by other clients are preserved.

import { confirmChange } from "../lib/confirm.js";
import { h, redraw } from "../lib/dom.js";
import { bucketPath, encode, label } from "../lib/names.js";

const text = JSON.stringify;
const named = (name, json) => `{${text(name)}:${json}}`;
const inMap = (kind, json) => (name, value) =>
  named("update", named(`${name}_${kind}`, json(value)));
const integer = (digits) => String(BigInt(digits)); // a number would be rounded

const ADD = { "Add a member": [["Member"], (member) => text({ add: member })] };
const REMOVE = { "Remove a member": [["Member"], (member) => text({ remove: member })] };

/** The operations of each data type, with their input labels and a request body builder. */
const OPERATIONS = {
  counter: { Increment: [["Number"], (n) => named("increment", integer(n))] },
  set: { ...ADD, ...REMOVE },
  gset: ADD,
  hll: ADD,
  map: {
    "Set a register": [["Name", "Text"], inMap("register", text)],
    "Add to a counter": [["Name", "Number"], inMap("counter", integer)],
    "Add to a set": [["Name", "Member"], inMap("set", (add) => text({ add }))],
    "Remove from a set": [["Name", "Member"], inMap("set", (remove) => text({ remove }))],
    "Enable a flag": [["Name"], inMap("flag", () => text("enable"))],
    "Disable a flag": [["Name"], inMap("flag", () => text("disable"))],
    "Remove a field": [["Field (with type suffix)"], (field) => text({ remove: field })],
  },
  string: { "Replace the text": [["New value"], (set) => text({ set })] },
  zset: {
    "Set a score": [["Member", "Score"], (member, score) => text({ member, score: +score })],
    "Remove a member": [["Member"], (member) => text({ member })],
  },
  list: {
    "Append an element": [["Text"], (append) => text({ append })],
    "Remove an element": [["Text"], (element) => text({ element })],
  },
  hash: {
    "Set a field": [["Field", "Text"], (field, set) => text({ field, set })],
    "Remove a field": [["Field"], (field) => text({ field })],
  },
};

const FORMATS = {
  Number: ["-?[0-9]+", "An integer"],
  Score: ["-?[0-9]{1,30}([.][0-9]+)?", "A number"],
};

let chosen = null;

/** `value` is a result of `opened`. */
export function operationForm({ name, onChanged }, kind, value, mayWrite) {
  const operations = OPERATIONS[kind];
  if (!operations) return null;
  const action = Object.hasOwn(operations, chosen) ? chosen : Object.keys(operations)[0];
  const [labels, bodyOf] = operations[action];
  const isRedis = name.bucket_type === "redis";
  const resource = isRedis ? "redis" : name.bucket_type === "default" ? "counters" : "datatypes";
  const onsubmit = (event) => {
    event.preventDefault();
    const form = event.target;
    const given = new FormData(form).getAll("given");
    const body = resource === "counters" ? integer(given[0]) : bodyOf(...given);
    const path = `${bucketPath(name)}/${resource}/${encode(name.key)}`;
    confirmChange({
      title: `Update ${label(name)}?`,
      explanation: h(
        "p",
        kind === "string"
          ? "Any write made since you loaded the key will also be replaced. "
          : "The rest of the value will not change. ",
        isRedis
          ? "The key keeps its expiry."
          : "If the bucket has a TTL, the key's expiry will be reset.",
      ),
      requests: [{ method: "POST", path, headers: [["Content-Type", "application/json"]], body }],
      action: "Update",
      onDone() {
        if (kind === "string") form.reset(); // the field follows the stored text again
        onChanged();
        return "Updated.";
      },
    });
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
      labels.map((one) => input(one, kind === "string" && (value.text ?? ""))),
      h("button.primary", `${action}…`),
    ),
    !mayWrite && h("p.note", "You have read-only access."),
  );
}

function input(title, stored) {
  const common = { name: "given", spellcheck: "false", autocomplete: "off" };
  // The stored text is only the field's default value, so it never replaces what the user has typed.
  if (stored !== false)
    return h("label.whole", title, h("textarea", { ...common, rows: 4 }, stored));
  const [pattern, hint] = FORMATS[title] ?? [];
  return h(
    "label",
    { key: title },
    title,
    h("input", { ...common, required: title !== "Text", pattern, title: hint }),
  );
}
