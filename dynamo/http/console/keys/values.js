// Stored values as text. JSON is handled as tokens and never converted, because JavaScript would
// round its large numbers and reorder object keys.

import { h } from "../lib/dom.js";
import { duration, many } from "../lib/format.js";
import { readJson } from "../lib/http.js";
import { bytesOf, copiesPath } from "../lib/names.js";

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},:]|[^\s"[\]{},:]+/g;
const LINE_END = /\r\n|\r|\n/g;
const HEX_BYTES_MAX = 256;
const INDENT_MAX = 20;
const LINES_MAX = 300;

const opens = (token) => token === "[" || token === "{";
const closes = (token) => token === "]" || token === "}";

const isJsonType = (type) => /^application\/([\w.-]+\+)?json\b/i.test(type);

function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** The reason why `text` cannot be stored with this content type, or "" if it can. */
export function mismatch(text, type) {
  if (isJsonType(type) && !isJson(text)) return "This is not valid JSON.";
  const charset = /;\s*charset\s*=\s*"?([^\s";]+)/i.exec(type)?.[1] ?? "utf-8";
  if (!/^utf-?8$/i.test(charset) && /\P{ASCII}/u.test(text))
    return `The text is sent as UTF-8, but the content type specifies ${charset}.`;
  return "";
}

export const hasExpired = (sibling) => sibling.expires_in_ms === 0;
export const isAlive = (sibling) => !sibling.deleted && !hasExpired(sibling);

/** Read all copies of a key. Each sibling gets `expiresAtMs`, a time on the browser's clock. */
export async function readReport(name) {
  const report = await readJson(copiesPath(name));
  for (const sibling of report.siblings ?? [])
    sibling.expiresAtMs = sibling.expires_in_ms == null ? null : Date.now() + sibling.expires_in_ms;
  return report;
}

export function timeLeft({ expiresAtMs }) {
  if (!expiresAtMs) return null;
  const leftMs = expiresAtMs - Date.now();
  return h("p.note", leftMs > 0 ? `Expires in ${duration(leftMs)}` : "This TTL has run out.");
}

/** A sibling with its `bytes`, its `lines` to show, and its `text` if that can be edited. */
export function opened(sibling, bytes = bytesOf(sibling.body_base64)) {
  const text = sibling.content_encoding ? null : textOf(bytes, sibling.is_whole);
  const lines = text == null ? hexLines(bytes) : linesOf(text, sibling.content_type);
  const isEditable = sibling.is_whole && isAlive(sibling);
  return { ...sibling, bytes, lines, text: isEditable ? text : null };
}

/** The siblings of a report that have not expired, as `opened` returns them. */
export function unexpired({ siblings, allow_mult }) {
  // Where a read returns only the newest value, an expired one still hides the older ones.
  const isGone = (one) => hasExpired(one) || (!allow_mult && hasExpired(siblings[0]));
  return siblings.filter((one) => !isGone(one)).map((one) => opened(one));
}

/** Identifies the write that created a sibling. */
export const dotOf = ({ named_dot: dot }) => `${dot?.actor}:${dot?.counter}`;

/** A text area turns every line end into LF. This gives each line the end it has in `original`. */
export function withLineEnds(text, original) {
  const ends = original?.match(LINE_END) ?? [];
  const before = occurrences(original?.split(LINE_END) ?? []);
  const endOf = new Map(before.map(([id], at) => [id, ends[at]]));
  const lines = occurrences(text.split(LINE_END));
  const end = (id, at) => endOf.get(id) ?? ends[at] ?? ends.at(-1) ?? "\n";
  return lines
    .map(([id, line], at) => (at < lines.length - 1 ? line + end(id, at) : line))
    .join("");
}

/** Render the first lines of a value, highlighting those that are not common to all siblings. */
export const shownLines = (lines, isCommon = () => true) => [
  lines.slice(0, LINES_MAX).map((line) => h(isCommon(line) ? "span" : "mark", line)),
  lines.length > LINES_MAX &&
    h("span.muted", `… and ${many(lines.length - LINES_MAX, "more line")}`),
];

function textOf(bytes, isWhole) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes, {
      stream: !isWhole,
    });
    return /[\0-\x08\x0e-\x1f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

function hexLines(bytes) {
  const hex = [...bytes.slice(0, HEX_BYTES_MAX)].map((byte) => byte.toString(16).padStart(2, "0"));
  return [
    ...(hex.join(" ").match(/.{1,24}/g) ?? []),
    ...(bytes.length > HEX_BYTES_MAX ? ["…"] : []),
  ];
}

export function linesOf(text, type) {
  const mayBeJson = isJsonType(type) || type.startsWith("application/riak_");
  return (mayBeJson && isJson(text) ? indented(text) : text).split(LINE_END);
}

/** Normalize a line for comparison with the lines of other values. */
export const essence = (line) => line.trim().replace(/,$/, "");

/** Map each text to `[id, text]`, where the id distinguishes repeated occurrences. */
export function occurrences(texts) {
  const times = new Map();
  return texts.map((text) => {
    times.set(text, (times.get(text) ?? 0) + 1);
    return [`${times.get(text)} ${text}`, text];
  });
}

function indented(json) {
  let depth = 0;
  const spaced = (token, at, tokens) => {
    const before = tokens[at - 1];
    depth += opens(before) - closes(token);
    if (before === "," || opens(before) !== closes(token))
      return `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}${token}`;
    return before === ":" ? ` ${token}` : token;
  };
  return json.match(TOKEN).map(spaced).join("");
}

/** The union of values that are all JSON arrays, as text; otherwise null. */
export function union(values) {
  const isArray = ({ text, content_type }) =>
    isJsonType(content_type) && text?.trimStart().startsWith("[") && isJson(text);
  if (values.length < 2 || !values.every(isArray)) return null;
  // Duplicate elements within one value are preserved.
  const merged = new Map(values.flatMap(({ text }) => occurrences(elements(text))));
  return indented(`[${[...merged.values()].join(",")}]`);
}

function elements(array) {
  const found = [""];
  let depth = 0;
  for (const token of array.match(TOKEN).slice(1, -1)) {
    depth += opens(token) - closes(token);
    found.push(token === "," && !depth ? "" : found.pop() + token);
  }
  return found.filter(Boolean);
}
