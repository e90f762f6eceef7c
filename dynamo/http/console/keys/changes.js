// The requests that store and delete a key. Each replaces only the values on the page, and its
// confirmation describes the key's current state.

import { confirmChange } from "../lib/confirm.js";
import { h } from "../lib/dom.js";
import { draftOf, markUnconfirmed } from "../lib/drafts.js";
import { duration, listed, many } from "../lib/format.js";
import { readJson, withoutParameterAdvice } from "../lib/http.js";
import { bucketPath, bytesOf, encode, label, objectPath } from "../lib/names.js";
import { sign } from "../lib/widgets.js";
import { dotOf, essence, isAlive, linesOf, occurrences, readReport, unexpired } from "./values.js";

const LOSSES_MAX = 8;
const utf8 = new TextEncoder();

export const CHANGED =
  "The key has changed in the meantime, and that write would be lost. Close this dialog, click Refresh, and review the new value.";
const EXPIRED =
  "The value has expired. To store it again, close this dialog and enter a TTL, or 0 for no expiry.";

const warning = (text) => h("p", sign("warn", text));
const draftWarning = ({ name }) => draftOf(name) && warning("Your draft will be discarded.");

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

/** The headers of `values`, by the name that their attribute has in the `keep` parameter. */
function attributesOf(values) {
  const headers = values.flatMap((value) => metadataOf({ ...value, content_encoding: "" }));
  const nameOf = ([header]) =>
    header
      .replace(/^X-Riak-Meta-/, "metadata.")
      .replace(/^X-Riak-Index-/, "indexes.")
      .replace(/^Link$/, "links");
  return Map.groupBy(new Map(headers.map((pair) => [pair.join(": "), pair])).values(), nameOf);
}

const isAlteredByHeaders = ([name, text]) =>
  /^[ \t]|[ \t]$/.test(text) || (name.startsWith("X-Riak-Index-") && /,[ \t]/.test(text));

const lacksMetadata = (value) => !value.is_whole && !value.has_metadata;

/**
 * The node keeps the attributes of the `replaced` values. This returns the headers and the items of
 * `keep` for what the user has `chosen` differently, for example by picking one sibling.
 */
function overrides(replaced, chosen, sources) {
  const [before, after] = [attributesOf(replaced), attributesOf([chosen])];
  const textsOf = (headers = []) => JSON.stringify(headers.map(([, text]) => text).sort());
  const mayDiffer = (name) =>
    replaced.some(lacksMetadata) || textsOf(before.get(name)) !== textsOf(after.get(name));
  // An override would discard the entries of a source that could not be loaded.
  const names = sources.some(lacksMetadata) ? [] : [...before.keys(), ...after.keys()];
  const changed = [...new Set(names)].filter(mayDiffer);
  // A header would alter such an entry, so the node keeps the entries of all siblings instead.
  const unsendable = changed.filter((name) => after.get(name)?.some(isAlteredByHeaders));
  const headers = changed
    .filter((name) => !unsendable.includes(name))
    .flatMap((name) => after.get(name) ?? [])
    .sort(([, a], [, b]) => Boolean(a) - Boolean(b)); // HTTP would trim an empty term at the end
  const removed = changed.filter((name) => !after.has(name) && name !== "links");
  const kept = ["indexes", "metadata", ...(changed.includes("links") ? [] : ["links"])];
  return { headers, unsendable, keep: [...kept, ...removed.map((name) => `-${name}`)] };
}

/** The metadata of all `sources`. If they disagree about a name in `meta`, the first one wins. */
function mergedMetadata(sources) {
  const distinct = (field, idOf) => {
    const entries = sources.flatMap((source) => source[field]);
    return [...Map.groupBy(entries, idOf).values()].map(([first]) => first);
  };
  return {
    meta: distinct("meta", ([name]) => name),
    indexes: distinct("indexes", (entry) => JSON.stringify(entry)),
    links: distinct("links", (entry) => JSON.stringify(entry)),
  };
}

/**
 * Read a key again, and compare it with the report on the page. A write with that report's context
 * replaces the values in `replaced`. `unseen` has the values and tombstones written since.
 * `absence` is the sentence to show if the key has no value.
 */
export async function currentState({ name, key: shown }) {
  const key = await readReport(name);
  const isSeen = ({ named_dot: dot }) =>
    shown.clock.some(({ actor, counter }) => actor === dot.actor && counter >= dot.counter);
  const siblings = unexpired(key);
  const silent = key.copies.filter((copy) => copy.standing === "unknown").map(({ node }) => node);
  return {
    key,
    siblings,
    absence: silent.length
      ? `No value was found, but ${listed(silent)} did not respond.`
      : "The key no longer has a value.",
    replaced: siblings.filter(isAlive).filter(isSeen),
    unseen: siblings.filter((sibling) => !isSeen(sibling)),
    // A Redis key has no siblings that a client could see, whatever its bucket's policy is.
    keepsUnseen:
      ["causal", "siblings"].includes(key.conflict_policy) && name.bucket_type !== "redis",
  };
}

/** The seconds until the last of `values` expires: Infinity if one never does. */
export const secondsLeft = (values) =>
  Math.ceil((Math.max(...values.map((one) => one.expiresAtMs || Infinity)) - Date.now()) / 1000);

export const ttlQuery = (ttlS) => `ttl_s=${ttlS === Infinity ? 0 : ttlS}&ttl_jitter=0`;

const keepQuery = (items) => `keep=${items.map(encodeURIComponent).join(",")}`;

/** The entire body of a sibling, of which a report may have only the beginning. */
async function wholeBody(name, sibling) {
  if (sibling.is_whole) return sibling.bytes;
  const { values = [] } = await readJson(`${objectPath(name)}/versions`).catch(async (error) => {
    if (error.status !== 413) throw error;
    // Only a range returns its first key as JSON regardless of its size.
    const key = encode(name.key);
    const { results } = await readJson(`${bucketPath(name)}/bulk/range?start=${key}&end=${key}`);
    if (results[0]?.error)
      throw new Error(withoutParameterAdvice(results[0].explanation ?? results[0].error));
    return results[0] ?? {};
  });
  const startsAlike = (body) => sibling.bytes.every((byte, at) => byte === body[at]);
  const [body, ...others] = values
    .filter((one) => !one.deleted && one.modified_at_ms === sibling.modified_at_ms)
    .map((one) => (one.value == null ? bytesOf(one.value_base64) : utf8.encode(one.value)))
    .filter((one) => one.length === sibling.size_bytes && startsAlike(one));
  if (!body) throw new Error("A read no longer returns this value. Click Refresh.");
  if (others.some((other) => other.some((byte, at) => byte !== body[at])))
    throw new Error("Two siblings have the same time, size and beginning. Use `dynamo get`.");
  return body;
}

/**
 * Confirm, then store `text`, or without it the body of the first of `sources`. The new value has
 * the metadata of all `sources`, and their latest expiry unless `ttlS` is given.
 */
export function confirmStore(target, { text, type, sources, ttlS, isOutdated, ignoresDraft }) {
  let body = text;
  confirmChange(`${storeLabel(target.values)}?`, async () => {
    const now = await currentState(target);
    const isCreation = !target.values.length;
    if (isCreation ? now.unseen.some(isAlive) : now.unseen.length > 0 && !now.keepsUnseen)
      return { refusal: CHANGED };
    // A touch changes a value's expiry, but not its dot.
    const current = sources.map((source) => {
      const stored = now.key.siblings.find((sibling) => dotOf(sibling) === dotOf(source));
      return stored ? { ...source, expiresAtMs: stored.expiresAtMs } : source;
    });
    const leftS = ttlS ?? (current.length ? secondsLeft(current) : null);
    if (leftS !== null && leftS <= 0) return { refusal: EXPIRED };

    body ??= await wholeBody(target.name, sources[0]);
    const isText = text != null;
    const content_encoding = isText ? "" : sources[0].content_encoding;
    const inherited = current.some(lacksMetadata) ? [...current, ...now.replaced] : current;
    const metadata = { ...mergedMetadata(inherited), content_encoding };
    const { headers: given, unsendable, keep } = overrides(now.replaced, metadata, current);
    const format = metadataOf({ content_encoding, meta: [], indexes: [], links: [] });
    const headers = [["Content-Type", type], ...format, ...given];
    // An expiry is sent only if the user has entered one, or has picked one sibling's.
    const isSource = (value) => sources.some((source) => dotOf(source) === dotOf(value));
    const keepsTtl = ttlS == null && now.replaced.length > 0 && now.replaced.every(isSource);
    const lines = isText ? linesOf(body, type) : [];
    const others = now.replaced.filter((value) => isText || dotOf(value) !== dotOf(sources[0]));
    const query = [
      ...(leftS === null || keepsTtl ? [] : [ttlQuery(leftS)]),
      ...(now.replaced.length ? [keepQuery(keepsTtl ? ["ttl", ...keep] : keep)] : []),
      ...(target.name.bucket_type === "redis" ? ["as_object=true"] : []),
    ];
    const isGone = !isCreation && !now.replaced.length && !now.unseen.length;
    return {
      explanation: [
        isOutdated &&
          warning(
            "The key has changed since you started editing. Storing this value may undo that change.",
          ),
        isGone && warning(`${now.absence} This creates the key again.`),
        ignoresDraft && draftWarning(target),
        unsendable.length > 0 &&
          warning(
            `${listed(unsendable)} cannot be sent in a header, and will have the entries of the replaced values instead.`,
          ),
        now.replaced.length > 1 &&
          now.replaced.some(lacksMetadata) &&
          warning(
            "Some indexes, metadata and links are too large to load, so the new value may also get those of the other siblings.",
          ),
        expiryNote(leftS, ttlS == null, now),
        now.replaced.length > 0 && losses(discarded(others, lines, metadata, type)),
        !isCreation && unseenWrites(target, now),
      ],
      action: "Store",
      ...write(target, now, { method: "PUT", headers, body }, "Stored", query),
    };
  });
}

function expiryNote(leftS, isInherited, { key, replaced }) {
  if (leftS === null) {
    const ttl = duration(1000 * key.default_ttl_s);
    return key.default_ttl_s > 0 && h("p", `The value gets the bucket's default TTL of ${ttl}.`);
  }
  if (leftS === Infinity)
    return replaced.some((one) => one.expiresAtMs) && h("p", "The new value will never expire.");
  return h(
    "p",
    `The value will ${isInherited ? "still " : ""}expire in ${duration(1000 * leftS)}.`,
  );
}

/** What `values` contain that a new value with these lines, metadata and content type does not. */
function discarded(values, lines, metadata, type) {
  const headerLines = (value, contentType) =>
    [["Content-Type", contentType], ...metadataOf(value)].map((pair) => pair.join(": "));
  const keptLines = new Map(occurrences(lines.map(essence)));
  const keptHeaders = new Set(headerLines(metadata, type));
  const bodies = values
    .filter((value) => value.text == null)
    .map((value) => `an entire value (${many(value.size_bytes, "byte")}, ${value.content_type})`);
  const headers = values
    .flatMap((value) => headerLines(value, value.content_type))
    .filter((line) => !keptHeaders.has(line));
  const lostLines = values
    .filter((value) => value.text != null)
    .flatMap((value) => occurrences(value.lines.map(essence)))
    .filter(([id, line]) => line && !keptLines.has(id));
  return [...bodies, ...new Set(headers), ...new Map(lostLines).values()];
}

export function confirmDelete(target) {
  confirmChange(`Delete ${label(target.name)}?`, async () => {
    const now = await currentState(target);
    // The versions of a data type make up one value, which includes the updates made since.
    const isDatatype = now.siblings.some((sibling) => sibling.datatype);
    if (now.unseen.some(isAlive) && !now.keepsUnseen) return { refusal: CHANGED };
    if (!now.siblings.some(isAlive)) return { refusal: now.absence };
    if (!isDatatype && !now.replaced.length) return { refusal: CHANGED };
    const deleted = isDatatype ? "The contents on this page" : many(now.replaced.length, "value");
    return {
      explanation: [
        h("p", `${deleted} will be deleted. This cannot be undone.`),
        draftWarning(target),
        isDatatype && now.keepsUnseen
          ? h("p.muted", "Any update that is not shown on this page will be kept.")
          : unseenWrites(target, now),
      ],
      action: "Delete",
      isDangerous: true,
      ...write(target, now, { method: "DELETE", headers: [] }, "Deleted"),
      ...(isDatatype && { basis: null }), // its explanation holds for a busy key too
    };
  });
}

function write({ name, key: shown, values, onChanged }, now, request, done, query = []) {
  const headers = [...request.headers];
  const context = now.keepsUnseen ? shown.context : now.key.context;
  if (context) headers.push(["X-Riak-Vclock", context]);
  // Without siblings, only a condition protects a write that arrives after the check.
  const exists = (now.key.allow_mult ? now.siblings : now.siblings.slice(0, 1)).some(isAlive);
  if (!now.keepsUnseen || !values.length)
    headers.push(exists ? ["X-Riak-If-Not-Modified", context] : ["If-None-Match", "*"]);
  const path = `${objectPath(name)}?${["trace=true", ...query].join("&")}`;
  return {
    // How many writes are unseen matters, but not which, so a busy key can still be changed.
    basis: [now.keepsUnseen, now.replaced.map(dotOf), now.unseen.map(isAlive), expiries(now)],
    requests: [{ ...request, path, headers }],
    onUnconfirmed: () => markUnconfirmed(name, (report) => hasWrite(report, request, now.key)),
    onDone(response) {
      onChanged();
      const replicas = JSON.parse(response.headers.get("X-Dynamo-Replicas"))?.write?.replicas ?? [];
      const nodes = replicas.filter((one) => one.answer === "stored").map((one) => one.node);
      return nodes.length ? `${done} on ${listed(nodes)}.` : `${done}.`;
    },
  };
}

/** Whether `report` has a value with the body of this request that the report `before` lacks. */
function hasWrite(report, { body }, before) {
  if (body == null) return false;
  const sent = typeof body === "string" ? utf8.encode(body) : body;
  const known = before.siblings.map(dotOf);
  return report.siblings
    .filter((one) => isAlive(one) && !known.includes(dotOf(one)))
    .filter((one) => one.is_whole && one.size_bytes === sent.length)
    .some((one) => bytesOf(one.body_base64).every((byte, at) => byte === sent[at]));
}

/** Which values expire. The times are left out, since a touch may extend them at any moment. */
const expiries = ({ replaced }) => replaced.map((value) => Boolean(value.expiresAtMs));

function losses(lines) {
  if (!lines.length)
    return h(
      "p",
      "The new value contains all lines that it replaces, in any order or indentation.",
    );
  return [
    h("p", "The following will be discarded:"),
    h(
      "ul",
      lines.slice(0, LOSSES_MAX).map((line) => h("li", h("code", `− ${line.slice(0, 120)}`))),
      lines.length > LOSSES_MAX && h("li", `and ${lines.length - LOSSES_MAX} more`),
    ),
  ];
}

function unseenWrites({ name }, { unseen, keepsUnseen }) {
  if (!keepsUnseen)
    return h("p.muted", "The request fails if another client changes the key first.");
  if (!unseen.length)
    return h("p.muted", "Any write that is not shown on this page will be kept as a sibling.");
  const values = unseen.filter(isAlive).length;
  const what = values ? `written ${many(values, "value")}` : "deleted the key";
  const who = draftOf(name)?.isUnconfirmed
    ? "Your earlier request or another client"
    : "Another client";
  return warning(`${who} has ${what} in the meantime. That change is kept as a sibling.`);
}
