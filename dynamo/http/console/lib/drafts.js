// What the user has entered for a key and has not stored yet. A draft survives navigation, and is
// discarded only after a question, or when the node stops accepting the login.

import { confirmChange } from "./confirm.js";
import { h, redraw } from "./dom.js";
import { many } from "./format.js";
import { label, shortPath } from "./names.js";
import { keyLink, sign } from "./widgets.js";

const EXCERPT_MAX = 400;

/**
 * Each draft is `{ name, edits, key, context }`. `edits` has the changed fields, `key` is the report
 * on which the form is based, and `context` is that of the values on which the edits began.
 * After a write that may have taken effect, it also has `isUnconfirmed`, and until the next edit
 * `isStoredIn`, which tells whether a report has that write.
 */
const drafts = new Map();

export const draftOf = (name) => drafts.get(shortPath(name));
export const dropDraft = (name) => drafts.delete(shortPath(name));

export function edit({ name, key }, changes) {
  const draft = draftOf(name) ?? { name, key, context: key.context };
  const edits = { ...draft.edits, ...changes };
  if (Object.values(edits).every((value) => value === undefined)) dropDraft(name);
  else drafts.set(shortPath(name), { ...draft, edits, isStoredIn: null });
  redraw();
}

/**
 * Record the text of a field, which is no longer an edit once it equals `unedited` again. On an
 * earlier version it remains one, because the field would otherwise jump to the newer value.
 */
export function editField(target, field, text, unedited) {
  const isUndone = !target.isEarlier && text === unedited?.replace(/\r\n?/g, "\n");
  edit(target, { [field]: isUndone ? undefined : text });
}

export function markUnconfirmed(name, isStoredIn) {
  const draft = draftOf(name);
  if (draft) Object.assign(draft, { isUnconfirmed: true, isStoredIn });
  redraw();
}

/** Call `action` once the user has agreed to discard the `lost` drafts, which default to all. */
export function afterDiscarding(action, lost = [...drafts.values()]) {
  if (!lost.length) return action();
  const show = ({ name, edits: { picked, ...fields } }) => [
    h("p", h("bdi", label(name))),
    h("pre", Object.values(fields).filter(Boolean).join("\n").slice(0, EXCERPT_MAX)),
  ];
  confirmChange(`Discard ${many(lost.length, "draft")}?`, () => ({
    explanation: lost.map(show),
    requests: [],
    action: "Discard",
    isDangerous: true,
    onDone() {
      lost.forEach(({ name }) => dropDraft(name));
      action();
      return "Discarded.";
    },
  }));
}

export function draftList() {
  const item = (draft) => [
    " ",
    keyLink(draft.name),
    " (",
    h("button.link", { onclick: () => afterDiscarding(redraw, [draft]) }, "Discard…"),
    ")",
  ];
  const title = sign("changing", "Not stored yet:");
  return drafts.size > 0 && h("p.note.drafts", title, [...drafts.values()].map(item));
}

addEventListener("beforeunload", (event) => {
  // Logging out empties the page first, and must not be cancelled.
  if (drafts.size > 0 && document.querySelector("main")) event.preventDefault();
});
