// The requests that store and delete a key. Each carries the context of the values on the page.

import { confirmChange } from "../lib/confirm.js";
import { h } from "../lib/dom.js";
import { duration, listed, many } from "../lib/format.js";
import { asHeader, encode, label, objectPath } from "../lib/names.js";
import { sign } from "../lib/widgets.js";
import { essence, linesOf, occurrences } from "./values.js";

const LOSSES_MAX = 8;

export const storeLabel = ({ length }) =>
  ["Create key", "Replace value"][length] ?? `Replace all ${length} values`;

/** A sibling's metadata as headers, one for each entry. */
export function metadataOf({ content_encoding, meta, indexes, links }) {
  return [
    ...(content_encoding ? [["Content-Encoding", content_encoding]] : []),
    ...meta.map(([name, text]) => [`X-Riak-Meta-${name}`, text]),
    ...indexes.map(([field, term]) => [`X-Riak-Index-${field}`, term]),
    ...links
      .map((link) => link.map(encode))
      .map(([bucket, key, tag]) => ["Link", `</buckets/${bucket}/keys/${key}>; riaktag="${tag}"`]),
  ];
}

/** The request headers that preserve a sibling's metadata. */
function headersOf(sibling) {
  const indexes = [...Map.groupBy(sibling.indexes, ([field]) => field)].map(([field, entries]) => [
    field,
    termLine(entries.map(([, term]) => term)),
  ]);
  return metadataOf({ ...sibling, indexes });
}

/**
 * Join the terms of one index into a header value. HTTP trims header values, so terms without outer
 * whitespace go first and last. This may repeat a term, which the node deduplicates.
 */
function termLine(terms) {
  if (terms.length === 1) return terms[0];
  const first = terms.find((term) => !/^[ \t]/.test(term)) ?? terms[0];
  const last = terms.findLast((term) => /[^ \t]$/.test(term)) ?? terms.at(-1);
  return [first, ...terms.filter((term) => term !== first && term !== last), last].join(", ");
}

/** Confirm, then store `body` (text, or the bytes of `base`) with the metadata of `base`. */
export function confirmStore(target, { body, type, base, isOutdated }) {
  const { key, values } = target;
  const metadata = base ? metadataOf(base) : [];
  const copied = base ? headersOf(base) : [];
  const trimmed = copied.filter(([, text]) => /^[ \t]|[ \t]$/.test(text)).map(([name]) => name);
  const headers = [["Content-Type", type], ...copied].map(([name, text]) => [name, asHeader(text)]);
  const isText = typeof body === "string";
  const comparable = (lines, pairs) =>
    occurrences([...lines.map(essence), ...pairs.map((pair) => pair.join(": "))]);
  const kept = new Map(comparable(isText ? linesOf(body, type) : [], metadata));
  const lostValues = values
    .filter((value) => value.text == null && value.bytes !== body)
    .map((value) => `an entire value (${many(value.size_bytes, "byte")}, ${value.content_type})`);
  const lostLines = values
    .filter((value) => value.text != null)
    .flatMap((value) => comparable(value.lines, metadataOf(value)))
    .filter(([id, line]) => line && !kept.has(id));
  const lost = [...lostValues, ...new Map(lostLines).values()];
  // The value keeps the latest expiry, including none. Only a new key gets the bucket's default.
  const endMs = Math.max(...values.map((value) => value.expiresAtMs || Infinity));
  const leftS = Number.isFinite(endMs) ? Math.max(Math.ceil((endMs - Date.now()) / 1000), 1) : 0;
  const expiry = values.length ? `&ttl_s=${leftS}&ttl_jitter=0` : "";
  confirmChange({
    title: `${storeLabel(values)}?`,
    explanation: [
      isOutdated &&
        h(
          "p",
          sign(
            "warn",
            "The key has changed since you started editing. Storing this value may undo that change.",
          ),
        ),
      trimmed.length > 0 &&
        h(
          "p",
          sign(
            "warn",
            `${listed(trimmed)} will change, because browsers trim leading and trailing whitespace from headers.`,
          ),
        ),
      leftS > 0 && h("p", `The value will still expire in ${duration(1000 * leftS)}.`),
      values.length > 0 && [losses(lost), unseenWrites(key)],
    ],
    action: "Store",
    ...write(target, { method: "PUT", headers, body }, "Stored", expiry),
  });
}

export function confirmDelete(target) {
  confirmChange({
    title: `Delete ${label(target.name)}?`,
    explanation: [
      h("p", `${many(target.values.length, "value")} will be deleted. This cannot be undone.`),
      unseenWrites(target.key),
    ],
    action: "Delete",
    isDangerous: true,
    ...write(target, { method: "DELETE", headers: [] }, "Deleted"),
  });
}

function write({ name, key, values, onChanged }, request, done, query = "") {
  const headers = [...request.headers];
  if (key.context) headers.push(["X-Riak-Vclock", key.context]);
  // In a bucket without siblings, the context of a tombstone does not protect a later write.
  if (!values.length) headers.push(["If-None-Match", "*"]);
  return {
    requests: [{ ...request, path: `${objectPath(name)}?trace=true${query}`, headers }],
    onDone(response) {
      onChanged();
      const replicas = JSON.parse(response.headers.get("X-Dynamo-Replicas"))?.write?.replicas ?? [];
      const nodes = replicas.filter((one) => one.answer === "stored").map((one) => one.node);
      return nodes.length ? `${done} on ${listed(nodes)}.` : `${done}.`;
    },
  };
}

function losses(lines) {
  if (!lines.length)
    return h("p", "The new value contains all existing lines, ignoring order and indentation.");
  return [
    h("p", "The following will be discarded:"),
    h(
      "ul",
      lines.slice(0, LOSSES_MAX).map((line) => h("li", h("code", `− ${line.slice(0, 120)}`))),
      lines.length > LOSSES_MAX && h("li", `and ${lines.length - LOSSES_MAX} more`),
    ),
  ];
}

const unseenWrites = ({ allow_mult }) =>
  h(
    "p.muted",
    allow_mult
      ? "Any write that is not shown on this page will be kept as a sibling."
      : "This bucket does not keep siblings, so any write made since you loaded the key will also be replaced.",
  );
