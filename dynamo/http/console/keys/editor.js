// The siblings of a key side by side, and the form that replaces them.

import { h, redraw } from "../lib/dom.js";
import { moment, size } from "../lib/format.js";
import { shortPath } from "../lib/names.js";
import { heading } from "../lib/widgets.js";
import { confirmDelete, confirmStore, metadataOf, storeLabel } from "./changes.js";
import { essence, hasExpired, mismatch, opened, shownLines, timeLeft, union } from "./values.js";

/**
 * The value being edited. `base` is the sibling whose metadata it inherits, and `context` is the
 * context of the values that it was prefilled from.
 */
let draft = null;

/** Whether the user has changed this key's value in the form, and has not stored it yet. */
export const hasDraft = (name) => Boolean(draft?.isEdited) && draft.id === shortPath(name);

function draftFor(name, key) {
  if (draft?.key === key) return draft;
  // Where a read returns only the newest value, an expired one still hides the older ones.
  const isGone = (one) => hasExpired(one) || (!key.allow_mult && hasExpired(key.siblings[0]));
  const siblings = key.siblings.filter((one) => !isGone(one)).map((one) => opened(one));
  const values = siblings.filter((sibling) => !sibling.deleted);
  const sets = values.map((value) => new Set(value.lines.map(essence)));
  const isCommon = (line) => sets.every((set) => set.has(essence(line)));
  const merged = union(values);
  const base = values.find((value) => value.text != null);
  const proposal = {
    base,
    context: key.context,
    text: merged ?? base?.text ?? "",
    type: base?.content_type ?? "text/plain",
    origin: merged ? "the union of the siblings" : base && `value ${siblings.indexOf(base) + 1}`,
  };
  // Refreshing the same key preserves the user's edits.
  const written = hasDraft(name) ? draft : proposal;
  return { ...written, id: shortPath(name), key, siblings, values, isCommon };
}

function edit(changes) {
  Object.assign(draft, { isEdited: true, origin: null }, changes);
  document.getElementById("value").setCustomValidity("");
  redraw();
}

export function editor({ name, mayWrite }, key, reload) {
  draft = draftFor(name, key);
  const { siblings, values } = draft;
  const onChanged = () => {
    draft.isEdited = false;
    reload();
  };
  const target = { name, key, values, onChanged };
  const isConflict = values.length > 0 && siblings.length > 1;
  const fields = form(target, isConflict, mayWrite);
  return h(
    "section",
    { key: draft.id },
    values.length > 0 && [
      isConflict
        ? heading("Siblings", "• marks lines that are not in every sibling")
        : heading("Value"),
      h(
        "div.values",
        siblings.map((sibling, at) => siblingCard(sibling, isConflict && at + 1, target, mayWrite)),
      ),
    ],
    values.length > 0 && !isConflict
      ? h("details.change", h("summary", "Edit or delete"), fields)
      : fields,
  );
}

function siblingCard(sibling, number, target, mayWrite) {
  const { deleted, lines, text, bytes, content_type: type, is_whole } = sibling;
  const title = deleted ? "Tombstone" : number ? `Value ${number}` : type;
  const take = () => {
    if (deleted) return confirmDelete(target);
    if (text == null) return confirmStore(target, { body: bytes, type, base: sibling });
    edit({ text, type, base: sibling, context: target.key.context, origin: `value ${number}` });
    document.getElementById("value").focus();
  };
  return h(
    "article.value",
    h("div", h("h3", title), h("span.muted", `${moment(sibling.modified_at_ms)} UTC`)),
    h(
      "pre",
      { tabindex: 0 },
      deleted ? h("span.muted", "A client deleted the key.") : shownLines(lines, draft.isCommon),
    ),
    timeLeft(sibling),
    metadataOf(sibling).map((pair) => h("p.note", pair.join(": "))),
    !is_whole &&
      h(
        "p.note",
        "Truncated and shown without metadata. Use ",
        h("code", "dynamo get"),
        " to read the entire value.",
      ),
    h(
      "div",
      h("span.muted", !deleted && [size(sibling.size_bytes), number && `, ${type}`]),
      number &&
        h(
          "button",
          { disabled: !mayWrite || !is_whole, onclick: take },
          text == null ? "Keep this version…" : "Use this value",
        ),
    ),
  );
}

function form(target, isConflict, mayWrite) {
  const { values, text, type, base, context, origin } = draft;
  const isOutdated = context !== target.key.context;
  const onsubmit = (event) => {
    event.preventDefault();
    const area = event.target.elements.value;
    const isAsStored = text === base?.text && type === base.content_type;
    area.setCustomValidity(isAsStored ? "" : mismatch(text, type));
    if (area.reportValidity()) confirmStore(target, { body: text, type, base, isOutdated });
  };
  const title = isConflict ? "Resolve the conflict" : values.length ? "New value" : "Store a value";
  const rows = Math.max(4, Math.min(text.split("\n").length + 1, 20));
  const note =
    values.length && !base
      ? "The stored value cannot be edited here, but you can replace it"
      : isConflict && !isOutdated && origin && `Prefilled with ${origin}`;
  return h(
    "form.editor",
    { onsubmit },
    heading(h("label", { for: "value" }, title), note),
    h(
      "fieldset",
      { disabled: !mayWrite },
      h("textarea", {
        id: "value",
        rows,
        spellcheck: "false",
        value: text,
        oninput: (event) => edit({ text: event.target.value }),
      }),
      h(
        "div.fields",
        h(
          "label",
          "Content type",
          h("input", {
            value: type,
            required: true,
            oninput: (event) => edit({ type: event.target.value }),
          }),
        ),
        h("button.primary", `${storeLabel(values)}…`),
        values.length > 0 &&
          h(
            "button.danger",
            { type: "button", onclick: () => confirmDelete(target) },
            "Delete key…",
          ),
      ),
    ),
    !mayWrite && h("p.note", "You have read-only access."),
  );
}
