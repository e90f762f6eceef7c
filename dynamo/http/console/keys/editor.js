// The siblings of a key side by side, and the form that replaces them.

import { h, redraw } from "../lib/dom.js";
import { moment, size } from "../lib/format.js";
import { shortPath } from "../lib/names.js";
import { heading } from "../lib/widgets.js";
import { confirmDelete, confirmStore, metadataOf, storeLabel } from "./changes.js";
import {
  dotOf,
  essence,
  mismatch,
  shownLines,
  timeLeft,
  unexpired,
  union,
  withLineEnds,
} from "./values.js";

/**
 * The value being edited. `edits` has only what the user has entered or picked, and everything else
 * follows the values on the page. `context` is that of the values on which the edits began.
 */
let draft = null;

/** Whether the user has changed this key's value in the form, and has not stored it yet. */
export const hasDraft = (name) => Boolean(draft?.edits) && draft.id === shortPath(name);

function draftFor(name, key) {
  if (draft?.key === key) return draft;
  const siblings = unexpired(key);
  const values = siblings.filter((sibling) => !sibling.deleted);
  const sets = values.map((value) => new Set(value.lines.map(essence)));
  const isCommon = (line) => sets.every((set) => set.has(essence(line)));
  const merged = union(values);
  // Without siblings, the older values are hidden from readers, and so is their metadata.
  const visible = key.allow_mult || merged ? values : values.slice(0, 1);
  const sources = visible.toSorted((a, b) => (a.text == null) - (b.text == null));
  const fresh = { id: shortPath(name), key, siblings, values, isCommon, merged, sources };
  if (!hasDraft(name)) return { ...fresh, context: key.context };
  // The user's edits survive a refresh. If the key is gone, so does the value that they apply to.
  const { edits, context } = draft;
  return { ...fresh, edits, context, sources: values.length ? sources : draft.sources };
}

/** The form's contents, and the values from which the new one inherits everything else. */
function contents({ edits = {}, siblings, values, merged, sources: all }) {
  const picked = values.find((value) => dotOf(value) === edits.picked);
  const base = picked ?? all[0];
  const text = edits.text ?? merged ?? base?.text ?? "";
  // A picked value that is then edited may be a merge, so only an unchanged one stands alone.
  const isAlone = picked && text === picked.text;
  const sources = isAlone ? [picked] : [...new Set(base ? [base, ...all] : [])];
  const origin =
    merged && !picked ? "the union of the siblings" : `value ${siblings.indexOf(base) + 1}`;
  return {
    base,
    sources,
    text,
    type: edits.type ?? base?.content_type ?? "text/plain",
    ttl: edits.ttl ?? "",
    origin: (isAlone || edits.text == null) && origin,
  };
}

function edit(changes) {
  draft.edits = { ...draft.edits, ...changes };
  document.getElementById("value").setCustomValidity("");
  redraw();
}

export function editor({ name, mayWrite }, key, reload) {
  draft = draftFor(name, key);
  const { siblings, values } = draft;
  const onChanged = () => {
    Object.assign(draft, { edits: undefined, context: draft.key.context });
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
  const { deleted, lines, text, bytes, content_type: type, is_whole, has_metadata } = sibling;
  const title = deleted ? "Tombstone" : number ? `Value ${number}` : type;
  const take = () => {
    if (deleted) return confirmDelete(target);
    if (text == null) return confirmStore(target, { body: bytes, type, sources: [sibling] });
    draft.context = target.key.context;
    edit({ text, type: undefined, picked: dotOf(sibling) });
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
        has_metadata ? "Truncated. Use " : "Truncated and shown without metadata. Use ",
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
  const { key, values } = target;
  const { base, sources, text, type, ttl, origin } = contents(draft);
  const isOutdated = draft.context !== key.context && values.length > 0;
  // If a value cannot be edited and no text was entered, only the other fields change.
  const keepsBytes = base && base.text == null && !text;
  const onsubmit = (event) => {
    event.preventDefault();
    const area = event.target.elements.value;
    const body = keepsBytes ? base.bytes : withLineEnds(text, base?.text);
    const isAsStored = keepsBytes || (body === base?.text && type === base.content_type);
    area.setCustomValidity(isAsStored ? "" : mismatch(text, type));
    const ttlS = ttl === "" ? null : Number(ttl) || Infinity;
    if (area.reportValidity()) confirmStore(target, { body, type, sources, ttlS, isOutdated });
  };
  const title = isConflict ? "Resolve the conflict" : values.length ? "New value" : "Store a value";
  const rows = Math.max(4, Math.min(text.split("\n").length + 1, 20));
  const note =
    base && base.text == null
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
        required: keepsBytes && !base.is_whole,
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
        h(
          "label",
          "TTL (seconds)",
          h("input", {
            value: ttl,
            pattern: "[0-9]{1,9}([.][0-9]{1,3})?",
            title: "A number of seconds, or 0 for no expiry",
            placeholder: base ? "unchanged" : "bucket's default",
            autocomplete: "off",
            oninput: (event) => edit({ ttl: event.target.value }),
          }),
        ),
        h("button.primary", { disabled: Boolean(key.datatype) }, `${storeLabel(values)}…`),
        values.length > 0 &&
          h(
            "button.danger",
            { type: "button", onclick: () => confirmDelete(target) },
            "Delete key…",
          ),
      ),
    ),
    key.datatype && h("p.note", "A plain object in a bucket of data types can only be deleted."),
    !mayWrite && h("p.note", "You have read-only access."),
  );
}
