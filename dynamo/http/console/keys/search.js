// Paginated search for a bucket's keys, by prefix or by index.

import { answer } from "../lib/answers.js";
import { h, redraw } from "../lib/dom.js";
import { duration, many, size } from "../lib/format.js";
import { readJson, readNames, send } from "../lib/http.js";
import { asHeader, bucketLabel, bucketPath, encode, keysPath } from "../lib/names.js";
import { caveat, columns, heading, keyLink } from "../lib/widgets.js";
import { KIND_NAMES } from "./datatype.js";

const PAGE = 50;
const PAGES_MAX = 20;
const TYPING_MS = 200;

/** Sorts after all text, so the range from `prefix` to `prefix + END` is a prefix search. */
const END = "%FF";

const NOTHING = { by: "key", prefix: "", field: "", first: "", last: "" };

let search = null;

function searchIn(bucket) {
  const id = bucketPath(bucket);
  // `asked` is the debounced copy of `typed`. `rows` is kept until the next results arrive.
  if (search?.id !== id) search = { id, typed: NOTHING, asked: NOTHING, pages: 1, look: 0 };
  return search;
}

export function setPrefix(bucket, prefix) {
  const typed = { ...NOTHING, prefix };
  const mine = searchIn(bucket);
  Object.assign(mine, { typed, asked: typed, pages: 1, look: mine.look + 1, rows: [] });
}

/** A trailing `*` is redundant, because the field is already a prefix. */
const withoutStar = (asked) => ({ ...asked, prefix: asked.prefix.replace(/\*$/, "") });

function type(changes, afterMs = TYPING_MS) {
  const mine = search;
  mine.typed = { ...mine.typed, ...changes };
  clearTimeout(mine.timer);
  mine.timer = setTimeout(
    () => change({ asked: withoutStar(mine.typed), pages: 1 }, mine),
    afterMs,
  );
  redraw();
}

function change(changes, of = search) {
  Object.assign(of, changes);
  redraw();
}

export function keySearch(bucket, whenEmpty) {
  const { typed, asked, pages, look } = searchIn(bucket);
  const where = `in ${bucketLabel(bucket)}`;
  const lack = asked.by === "index" && lacking(asked);
  const entries = lack ? [] : pagesOf(bucket, asked);
  const { data, error } = entries.at(-1) ?? {};
  if (lack || entries[0].data || error)
    search.rows = entries.flatMap((entry) => entry.data?.rows ?? []);
  const rows = search.rows ?? [];
  const isAll = asked.by === "key" && !asked.prefix;
  const hasMore = !data || data.continuation || data.hasMore;
  const counted = many(rows.length, isAll ? "key" : "match", isAll ? "keys" : "matches");
  const title = !rows.length && !data ? "Keys" : hasMore ? `First ${counted}` : counted;
  return h(
    "section.wide",
    { key: search.id },
    heading(h("span", { "aria-live": "polite" }, `${title} ${where}`)),
    form(typed),
    rows.length > 0 && table(bucket, rows),
    lack ? h("p.note", lack) : (error || !rows.length) && caveat(entries.at(-1)),
    data &&
      !rows.length &&
      (isAll
        ? whenEmpty
        : h(
            "p.note",
            "No matching keys.",
            /[*?]/.test(asked.prefix) && " The only supported wildcard is a trailing *.",
          )),
    (data?.hasMore || (data?.continuation && pages === PAGES_MAX)) &&
      h("p.note", "There are more results. Narrow the search to see them."),
    !lack &&
      h(
        "div.actions",
        (data ? data.continuation && pages < PAGES_MAX : pages > 1 && !error) &&
          h("button", { onclick: () => data && change({ pages: pages + 1 }) }, "More keys"),
        h("button", { onclick: () => change({ look: look + 1, pages: 1 }) }, "Refresh keys"),
      ),
  );
}

function form({ by, prefix, field, first, last }) {
  const input = (label, name, value, placeholder) =>
    h(
      "label",
      { key: name },
      label,
      h("input", {
        type: "search",
        value,
        placeholder,
        autocomplete: "off",
        autocapitalize: "off",
        spellcheck: "false",
        oninput: (event) => type({ [name]: event.target.value }),
      }),
    );
  const isNumber = /_int$/i.test(field);
  return h(
    "form.fields.search",
    { role: "search", onsubmit: (event) => event.preventDefault() },
    h(
      "label",
      "Search by",
      h(
        "select",
        { onchange: (event) => type({ by: event.target.value }, 0) },
        ["key", "index"].map((one) => h("option", { selected: one === by }, one)),
      ),
    ),
    by === "key"
      ? input("Key prefix", "prefix", prefix)
      : [
          input("Field", "field", field, "user_bin"),
          input(isNumber || last ? "Term" : "Term prefix", "first", first),
          input("Up to", "last", last, "optional"),
        ],
  );
}

/** A prompt for the input that an index search still needs, or "" if it is complete. */
function lacking({ field, first, last }) {
  if (!/_(bin|int)$/i.test(field))
    return "Enter an index field. Its name ends in _bin for text, or in _int for integers.";
  if (/_int$/i.test(field) && !(/^-?\d+$/.test(first) && /^(-?\d+)?$/.test(last)))
    return "Enter an integer term. To search a range, also enter an upper bound.";
  return "";
}

function queryPath({ by, prefix, field, first, last }) {
  // A path segment cannot be empty, "." or "..".
  const part = (text) => encode(text) + (/^\.{0,2}$/.test(text) ? "%00" : "");
  const range = (from, to) => `${part(from)}/${to ? part(to) : encode(from) + END}`;
  if (by === "key") return prefix ? `$key/${range(prefix)}` : "$bucket/_";
  return `${encode(field)}/${/_int$/i.test(field) ? `${first}/${last || first}` : range(first, last)}`;
}

/** The responses for the visible pages. Each page is requested once the previous one arrives. */
function pagesOf(bucket, asked) {
  const first = `${search.id}/index/${queryPath(asked)}?return_terms=true&max_results=${PAGE}`;
  const entries = [];
  for (let path = first; path && entries.length < search.pages;) {
    const entry = answer(path, {
      stamp: search.look,
      load: (at) => page(at, bucket, asked),
    });
    entries.push(entry);
    path = entry.data?.continuation && `${first}&continuation=${encode(entry.data.continuation)}`;
  }
  return entries;
}

async function page(path, bucket, { by, prefix }) {
  // Without the grant for index queries, fall back to an unordered key listing.
  async function listed() {
    const query = `&prefix=${encode(prefix)}`;
    const { names, hasMore } = await readNames(keysPath(bucket), "keys", 4 * PAGE, query);
    return { keys: names.sort(), hasMore };
  }
  const orListed = (error) =>
    by === "key" && error.status === 403 ? listed() : Promise.reject(error);
  const found = await readJson(path).catch(orListed);
  const pairs = found.results?.flatMap(Object.entries) ?? found.keys.map((key) => [null, key]);
  const facts = await factsOf(bucket, pairs).catch(() => []); // the user may list, but not read
  return { ...found, rows: pairs.map(([term, key], at) => ({ term, key, ...facts[at] })) };
}

/** Read each key to get its type, size and expiry. */
async function factsOf(bucket, pairs) {
  if (!pairs.length) return [];
  const keys = pairs.map(([, key]) => ({ key_base64: btoa(asHeader(key)) }));
  const path = `${bucketPath(bucket)}/bulk/get`;
  const response = await send({ path, method: "POST", body: JSON.stringify({ keys }) });
  return (await response.json()).results.map(({ status, values = [] }) => {
    const live = values.filter((value) => !value.deleted);
    if (!live.length) return { kind: { 404: "not found", 413: "too large to list" }[status] };
    const endsMs = Date.now() + 1000 * Math.max(...live.map((value) => value.ttl_s || Infinity));
    if (live[0].content_type === "application/riak_summary") {
      const [, type, count] = /^\{"type":"(\w+)","count":(\d+)\}$/.exec(live[0].value) ?? [];
      if (type) return { kind: `${KIND_NAMES[type] ?? type} of ${many(+count, "member")}`, endsMs };
    }
    const bytes = ({ value, value_base64 }) =>
      value_base64 ? atob(value_base64).length : new Blob([value ?? ""]).size;
    return {
      kind: values.length > 1 ? conflictOf(values, live) : kindOf(live[0].content_type, bucket),
      sizeBytes: live.reduce((total, value) => total + bytes(value), 0),
      endsMs,
    };
  });
}

const conflictOf = (values, live) =>
  `${values.length} siblings${live.length < values.length ? `, ${values.length - live.length} deleted` : ""}`;

function kindOf(contentType, { bucket_type }) {
  const [, datatype] = /^application\/riak_(\w+)$/.exec(contentType) ?? [];
  if (datatype) return KIND_NAMES[datatype] ?? datatype;
  const isString = bucket_type === "redis" && contentType === "application/octet-stream";
  return isString ? "string" : contentType.split(";")[0];
}

function table(bucket, rows) {
  const hasTerms = rows[0].term != null;
  const left = (ms) => (ms === Infinity ? "" : ms > 0 ? duration(ms) : "expired");
  const row = ({ term, key, kind, sizeBytes, endsMs }) =>
    h(
      "tr",
      { key: JSON.stringify([term, key]) },
      h("th", { scope: "row" }, keyLink({ ...bucket, key }, key)),
      hasTerms && h("td", { "data-name": "term" }, h("bdi", term)),
      h("td.muted", kind),
      h("td.num", sizeBytes != null && size(sizeBytes)),
      h("td.num", { "data-name": "expires in" }, endsMs != null && left(endsMs - Date.now())),
    );
  return h(
    "table.stacking.found",
    columns(["Key", ...(hasTerms ? ["Term"] : []), "Type"], ["Size", "Expires in"]),
    h("tbody", rows.map(row)),
  );
}
