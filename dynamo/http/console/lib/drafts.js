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
 */
const drafts = new Map();

export const draftOf = (name) => drafts.get(shortPath(name));
export const dropDraft = (name) => drafts.delete(shortPath(name));

export function edit({ name, key }, changes) {
  const draft = draftOf(name) ?? { name, key, context: key.context };
  drafts.set(shortPath(name), { ...draft, edits: { ...draft.edits, ...changes } });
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
