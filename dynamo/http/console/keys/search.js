// Paginated search for a bucket's keys: by prefix, by index, or for conflicts.

import { answer } from "../lib/answers.js";
import { h, redraw } from "../lib/dom.js";
import { many } from "../lib/format.js";
import { readJson, readNames } from "../lib/http.js";
import { bucketLabel, bucketPath, encode, keysPath } from "../lib/names.js";
import { caveat, heading } from "../lib/widgets.js";
import { conflictSearch } from "./conflicts.js";
import { keyTable, readFacts } from "./rows.js";

const PAGE = 50;
const PAGES_MAX = 20;
const TYPING_MS = 200;

/** Sorts after all text, so the range from `prefix` to `prefix + END` is a prefix search. */
const END = "%FF";

const NOTHING = { by: "key", prefix: "", field: "", first: "", last: "" };

const CONFLICTS = "#keys/conflicts";

let search = null;

/** This choice is in the URL, so that other views can link to it, and it applies to any bucket. */
export const isConflictSearch = () => location.hash === CONFLICTS;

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

function searchBy(by) {
  location.hash = by === "conflicts" ? CONFLICTS : "keys";
  if (by !== "conflicts") type({ by }, 0);
}

export function keySearch(bucket, health, whenEmpty) {
  const { id, typed, asked, pages, look } = searchIn(bucket);
  if (isConflictSearch()) {
    const fields = form({ ...typed, by: "conflicts" });
    return h(
      "section.wide",
      { key: id },
      conflictSearch(bucket, asked.prefix, look, fields, health),
    );
  }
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
    { key: id },
    heading(h("span", { "aria-live": "polite" }, `${title} ${where}`)),
    form(typed),
    keyTable(bucket, rows),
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
        { onchange: (event) => searchBy(event.target.value) },
        ["key", "index", "conflicts"].map((one) => h("option", { selected: one === by }, one)),
      ),
    ),
    by !== "index"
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
  const facts = await readFacts(
    bucket,
    pairs.map(([, key]) => key),
  );
  return { ...found, rows: pairs.map(([term, key], at) => ({ term, key, ...facts[at] })) };
}
