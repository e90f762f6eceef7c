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

export function datatypeView(given) {
  const { name, key, isEarlier, mayDelete } = given;
  if (!key.siblings.some(isAlive)) return creation(given);
  const isMerged = key.siblings.length > 1;
  // Only the server can merge concurrent versions.
  const entry = isMerged && answer(objectPath(name), { stamp: key.context, load: readValue });
  const value = isMerged ? entry.data : opened(key.siblings[0]);
  const target = { ...given, values: [value] };
  return h(
    "section",
    { key: objectPath(name) },
    heading(
      isEarlier && !isMerged ? "Earlier value" : "Value",
      isMerged && `merged from ${many(key.siblings.length, "version")}`,
    ),
    value &&
      h(
        "div.values",
        h(
          "article.value",
          h("pre", { tabindex: 0 }, shownLines(value.lines)),
          !isEarlier && timeLeft(value),
          !value.is_whole && h("p.note", partNote(value)),
        ),
      ),
    isMerged && caveat(entry),
    value && operationForm(target, key.siblings.find(isAlive).datatype, value),
    h(
      "div.actions",
      h(
        "button.danger",
        { disabled: !mayDelete, onclick: () => confirmDelete(target) },
        "Delete key…",
      ),
    ),
  );
}

function creation(target) {
  const kind = target.key.datatype;
  return h(
    "section",
    { key: objectPath(target.name) },
    heading(`Create a ${KIND_NAMES[kind] ?? (kind || "Redis key")}`),
    kind
      ? operationForm(target, kind, null)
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
    const ttlS = Number(response.headers.get("X-Dynamo-TTL"));
    const expiresAtMs = ttlS ? Date.now() + 1000 * ttlS : null;
    return opened({ content_type, expiresAtMs, is_whole: true }, bytes);
  } catch (error) {
    if (error.status !== 404 || error.isFromStandIns) throw error;
    return { lines: ["The key was deleted or has expired."], is_whole: true };
  }
}
