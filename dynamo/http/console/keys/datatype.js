// The view of a data type, which has a single value that is changed by operations.

import { answer } from "../lib/answers.js";
import { h } from "../lib/dom.js";
import { many } from "../lib/format.js";
import { send } from "../lib/http.js";
import { objectPath } from "../lib/names.js";
import { caveat, heading } from "../lib/widgets.js";
import { confirmDelete } from "./changes.js";
import { operationForm } from "./operations.js";
import { isAlive, opened, shownLines, timeLeft } from "./values.js";

export const KIND_NAMES = { gset: "grow-only set", hll: "HyperLogLog", zset: "sorted set" };

/** The key's data type, such as "set". Falsy if the key is missing or is a plain object. */
export function datatypeOf({ siblings }) {
  const values = siblings.filter(isAlive);
  const kind = values.every((value) => value.datatype) && values[0]?.datatype;
  return KIND_NAMES[kind] ?? kind;
}

/** Whether a key is changed by operations. For a key without a value, its bucket decides. */
export const takesOperations = (name, key) =>
  key.siblings.some(isAlive) ? datatypeOf(key) : key.datatype || name.bucket_type === "redis";

export function datatypeView({ name, mayWrite }, key, reload) {
  if (!key.siblings.some(isAlive)) return creation({ name, key, onChanged: reload }, mayWrite);
  const isMerged = key.siblings.length > 1;
  // Only the server can merge concurrent versions.
  const entry = isMerged && answer(objectPath(name), { stamp: key.context, load: readValue });
  const value = isMerged ? entry.data : opened(key.siblings[0]);
  const target = { name, key, values: [value], onChanged: reload };
  return h(
    "section",
    { key: objectPath(name) },
    heading("Value", isMerged && `merged from ${many(key.siblings.length, "version")}`),
    value &&
      h(
        "div.values",
        h(
          "article.value",
          h("pre", { tabindex: 0 }, shownLines(value.lines)),
          timeLeft(value),
          !value.is_whole && h("p.note", partNote(value)),
        ),
      ),
    isMerged && caveat(entry),
    value && operationForm(target, key.siblings.find(isAlive).datatype, value, mayWrite),
    h(
      "div.actions",
      h(
        "button.danger",
        { disabled: !mayWrite, onclick: () => confirmDelete(target) },
        "Delete key…",
      ),
    ),
  );
}

function creation(target, mayWrite) {
  const kind = target.key.datatype;
  return h(
    "section",
    { key: objectPath(target.name) },
    heading(`Create a ${KIND_NAMES[kind] ?? (kind || "Redis key")}`),
    kind
      ? operationForm(target, kind, null, mayWrite)
      : h("p.note", "The console cannot create Redis keys. Use a Redis client."),
  );
}

function partNote({ members }) {
  if (!members) return "Only the beginning of the value is shown.";
  return `The key has ${many(members, "member")}, of which only the first are shown.`;
}

async function readValue(path) {
  try {
    const response = await send({ path });
    const bytes = new Uint8Array(await response.arrayBuffer());
    const content_type = response.headers.get("Content-Type");
    const expires_in_ms = 1000 * response.headers.get("X-Dynamo-TTL") || null;
    return opened({ content_type, expires_in_ms, is_whole: true }, bytes);
  } catch (error) {
    if (error.status !== 404) throw error;
    return { lines: ["The key was deleted or has expired."], is_whole: true };
  }
}
