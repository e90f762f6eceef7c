// The table of keys that a search has found, with the type, size and expiry of each.

import { h } from "../lib/dom.js";
import { duration, many, size, sum } from "../lib/format.js";
import { send, withoutParameterAdvice } from "../lib/http.js";
import { asHeader, bucketPath } from "../lib/names.js";
import { columns, keyLink, prose, sign } from "../lib/widgets.js";
import { KIND_NAMES } from "./datatype.js";
import { readReport, unexpired } from "./values.js";

const utf8 = new TextEncoder();

/** Read keys to get their facts. A key that could not be read has the reason in `failure`. */
export async function readFacts(bucket, names, query = "") {
  if (!names.length) return [];
  const keys = names.map((key) => ({ key_base64: btoa(asHeader(key)) }));
  const request = { method: "POST", body: JSON.stringify({ keys }) };
  const failed = (error) => ({ failure: error.message });
  // A bulk response has a size limit, but the report of a key has only the beginning of its values.
  const one = (result, at) =>
    result.status === 413
      ? readReport({ ...bucket, key: names[at] }).then(factsOfReport, failed)
      : factsOf(result);
  try {
    const response = await send({ path: `${bucketPath(bucket)}/bulk/get${query}`, ...request });
    return await Promise.all((await response.json()).results.map(one));
  } catch (error) {
    return names.map(() => failed(error));
  }
}

/** The facts in one result of a bulk read. */
export function factsOf({ error, explanation, primaries, values = [] }) {
  if (error) return { failure: withoutParameterAdvice(explanation ?? error) };
  if (primaries === 0) return { failure: "None of the key's primaries responded." };
  const summary = ({ deleted, content_type, ttl_s, value, value_base64 }) => ({
    deleted,
    content_type,
    expiresAtMs: ttl_s && Date.now() + 1000 * ttl_s,
    size_bytes: value_base64 ? atob(value_base64).length : utf8.encode(value).length,
    text: content_type === "application/riak_summary" && value,
  });
  return factsOfValues(values.map(summary));
}

function factsOfReport(report) {
  if (!report.clock.length) return { failure: "No node that responded has the key." };
  const siblings = unexpired(report);
  return factsOfValues(
    report.allow_mult && !siblings[0]?.datatype ? siblings : siblings.slice(0, 1),
  );
}

function factsOfValues(values) {
  const live = values.filter((value) => !value.deleted);
  if (!live.length) return { kind: "not found" };
  const endsMs = Math.max(...live.map((value) => value.expiresAtMs || Infinity));
  const [{ content_type: type, text }] = live;
  if (type === "application/riak_summary") {
    const [, name, count] = /^\{"type":"(\w+)","count":(\d+)\}$/.exec(text) ?? [];
    if (name) return { kind: `${KIND_NAMES[name] ?? name} of ${many(+count, "member")}`, endsMs };
  }
  const deleted = live.length < values.length ? `, ${values.length - live.length} deleted` : "";
  const conflict = values.length > 1 && `${values.length} siblings${deleted}`;
  return { type, conflict, endsMs, sizeBytes: sum(live, (value) => value.size_bytes) };
}

function kindOf(contentType, { bucket_type }) {
  const [, datatype] = /^application\/riak_(\w+)$/.exec(contentType) ?? [];
  if (datatype) return KIND_NAMES[datatype] ?? datatype;
  const isString = bucket_type === "redis" && contentType === "application/octet-stream";
  return isString ? "string" : contentType.split(";")[0];
}

export function keyTable(bucket, rows) {
  if (!rows.length) return null;
  const hasTerms = rows[0].term != null;
  const left = (ms) => (ms === Infinity ? "" : ms > 0 ? duration(ms) : "expired");
  const row = ({ term, key, kind, type, conflict, failure, sizeBytes, endsMs }) =>
    h(
      "tr",
      { key: JSON.stringify([term, key]) },
      h("th", { scope: "row" }, keyLink({ ...bucket, key }, key)),
      hasTerms && h("td", { "data-name": "term" }, h("bdi", term)),
      h(
        "td.muted",
        { title: failure },
        conflict ? sign("warn", conflict) : failure ? "not read" : (kind ?? kindOf(type, bucket)),
      ),
      h("td.num", sizeBytes != null && size(sizeBytes)),
      h("td.num", { "data-name": "expires in" }, endsMs != null && left(endsMs - Date.now())),
    );
  const unread = rows.filter(({ failure }) => failure);
  return [
    h(
      "table.stacking.found",
      columns(["Key", ...(hasTerms ? ["Term"] : []), "Type"], ["Size", "Expires in"]),
      h("tbody", rows.map(row)),
    ),
    unread.length > 0 &&
      h(
        "p.note",
        sign("warn", `${unread.length} of these keys could not be read.`),
        " ",
        prose(unread[0].failure),
      ),
  ];
}
