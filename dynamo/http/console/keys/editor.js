// The siblings of a key side by side, and the form that replaces them.

import { h } from "../lib/dom.js";
import { afterDiscarding, draftOf, edit, editField } from "../lib/drafts.js";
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

/** The values of each report, because parsing them for every redraw would be slow. */
const parsed = new WeakMap();

function parse(key) {
  const siblings = unexpired(key);
  const values = siblings.filter((sibling) => !sibling.deleted);
  const sets = values.map((value) => new Set(value.lines.map(essence)));
  const isCommon = (line) => sets.every((set) => set.has(essence(line)));
  const merged = union(values);
  // Without siblings, the older values are hidden from readers, and so is their metadata.
  const visible = key.allow_mult || merged ? values : values.slice(0, 1);
  const sources = visible.toSorted((a, b) => (a.text == null) - (b.text == null));
  return { siblings, values, isCommon, merged, sources };
}

/** The values of a report with the user's `edits`. Whatever is not edited follows the values. */
function withDraft({ name, key }) {
  if (!parsed.has(key)) parsed.set(key, parse(key));
  const state = { ...parsed.get(key), edits: {}, context: key.context };
  const draft = draftOf(name);
  if (!draft) return state;
  // If a refresh finds that the key is gone, the draft keeps the values that it applies to.
  if (state.values.length || !draft.sources) draft.sources = state.sources;
  return { ...state, ...draft };
}

/** The form's contents, and the values from which the new one inherits everything else. */
function contents({ edits, siblings, values, merged, sources: all }) {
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

export function editor(given) {
  const target = { ...withDraft(given), ...given };
  const { name, siblings, values, isEarlier, hasEdited } = target;
  const isConflict = values.length > 0 && siblings.length > 1;
  const fields = form(target, isConflict);
  return h(
    "section",
    { key: shortPath(name) },
    values.length > 0 && [
      isConflict
        ? heading(
            isEarlier ? "Earlier siblings" : "Siblings",
            values.every((value) => value.is_whole)
              ? "• marks lines that are not in every sibling"
              : "• marks differences, but only in the parts shown",
          )
        : heading(isEarlier ? "Earlier value" : "Value"),
      h(
        "div.values",
        siblings.map((sibling, at) => siblingCard(sibling, isConflict && at + 1, target)),
      ),
    ],
    values.length > 0 && !isConflict
      ? h("details.change", { open: hasEdited }, h("summary", "Edit or delete"), fields)
      : fields,
  );
}

/** Resolve a conflict with one of its siblings. Text goes into the form first. */
function take(target, sibling) {
  const { name, key, values, edits } = target;
  const { deleted, text, content_type: type } = sibling;
  if (deleted) return confirmDelete(target);
  if (text == null) return confirmStore(target, { type, sources: [sibling], ignoresDraft: true });
  const pick = () => {
    edit(target, { text, type: undefined, picked: dotOf(sibling) });
    draftOf(name).context = key.context;
    document.getElementById("value").setCustomValidity("");
    document.getElementById("value").focus();
  };
  const isTyped = edits.type || (edits.text && !values.some((value) => value.text === edits.text));
  afterDiscarding(pick, isTyped ? [draftOf(name)] : []);
}

/** A value with its metadata. With a `number` and a `target`, it can be chosen in a conflict. */
export function siblingCard(sibling, number, target) {
  const { deleted, lines, text, content_type: type, is_whole, has_metadata } = sibling;
  const title = deleted ? "Tombstone" : number ? `Value ${number}` : type;
  return h(
    "article.value",
    h("div", h("h3", title), h("span.muted", `${moment(sibling.modified_at_ms)} UTC`)),
    h(
      "pre",
      { tabindex: 0 },
      deleted ? h("span.muted", "A client deleted the key.") : shownLines(lines, target?.isCommon),
    ),
    !target?.isEarlier && timeLeft(sibling),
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
        target &&
        h(
          "button",
          {
            disabled: !(deleted ? target.mayDelete : target.mayWrite),
            onclick: () => take(target, sibling),
          },
          text == null ? "Keep this version…" : "Use this value",
        ),
    ),
  );
}

function form(target, isConflict) {
  const { key, values, edits, context, mayWrite, mayDelete } = target;
  const { base, sources, text, type, ttl, origin } = contents(target);
  const isOutdated = context !== key.context && values.length > 0;
  // Only the draft remembers a picked sibling, or the value of a key that is gone.
  const needsDraft = edits.picked || (base && !values.length);
  const unedited = needsDraft ? {} : contents({ ...target, edits: {} });
  const field = (name, value) => ({
    value,
    disabled: !mayWrite,
    oninput({ target: input }) {
      input.form.elements.value.setCustomValidity("");
      editField(target, name, input.value, unedited[name]);
    },
  });
  // If a value cannot be edited and no text was entered, only the other fields change.
  const keepsBytes = base && base.text == null && !text;
  const onsubmit = (event) => {
    event.preventDefault();
    const area = event.target.elements.value;
    const body = keepsBytes ? null : withLineEnds(text, base?.text);
    const isAsStored = keepsBytes || (body === base?.text && type === base.content_type);
    area.setCustomValidity(isAsStored ? "" : mismatch(text, type));
    const ttlS = ttl === "" ? null : Number(ttl) || Infinity;
    if (area.reportValidity())
      confirmStore(target, { text: body, type, sources, ttlS, isOutdated });
  };
  const title = isConflict ? "Resolve the conflict" : values.length ? "New value" : "Store a value";
  const rows = Math.max(4, Math.min(text.split("\n").length + 1, 20));
  const note =
    base && base.text == null
      ? `${isConflict ? "Value " + (target.siblings.indexOf(base) + 1) : "The stored value"} cannot be edited here. It is kept unless you enter another`
      : isConflict && !isOutdated && origin && `Prefilled with ${origin}`;
  return h(
    "form.editor",
    { onsubmit },
    heading(h("label", { for: "value" }, title), note),
    h("textarea", { id: "value", rows, spellcheck: "false", ...field("text", text) }),
    h(
      "div.fields",
      h("label", "Content type", h("input", { required: true, ...field("type", type) })),
      h(
        "label",
        "TTL (seconds)",
        h("input", {
          pattern: "[0-9]{1,9}([.][0-9]{1,3})?",
          title: "A number of seconds, or 0 for no expiry",
          placeholder: base ? "unchanged" : "bucket's default",
          autocomplete: "off",
          ...field("ttl", ttl),
        }),
      ),
      h(
        "button.primary",
        { disabled: !mayWrite || Boolean(key.datatype) },
        `${storeLabel(values)}…`,
      ),
      values.length > 0 &&
        h(
          "button.danger",
          { type: "button", disabled: !mayDelete, onclick: () => confirmDelete(target) },
          "Delete key…",
        ),
    ),
    key.datatype && h("p.note", "A plain object in a bucket of data types can only be deleted."),
    !mayWrite && h("p.note", "You may not write to this bucket."),
    mayWrite && !mayDelete && values.length > 0 && h("p.note", "You may not delete this key."),
  );
}
