// The list of a type's buckets, next to the keys of the selected bucket.

import { answer, askAgain } from "../lib/answers.js";
import { h, redraw } from "../lib/dom.js";
import { byName, many } from "../lib/format.js";
import { readNames, url } from "../lib/http.js";
import { bucketLabel, bucketsPath, keysPath } from "../lib/names.js";
import { card, heading, isolated, keyLink, without } from "../lib/widgets.js";
import { grantedBuckets } from "./grants.js";
import { isConflictSearch, keySearch, setPrefix } from "./search.js";
import { bucketTypes } from "./types.js";

const PAGE = 50;
const NAMES_MAX = 1000;

// Not stored in the URL: listing keys is expensive, so a link on another site must not trigger it.
const chosen = { bucket_type: "default", bucket: null, buckets: PAGE };

/** The address of the search that was shown last. */
let searchHash = "#keys";

function choose(changes) {
  Object.assign(chosen, changes);
  redraw();
}

/** Scrolls to the search form, which can be off screen on narrow displays or below a long list. */
function chooseBucket(bucket) {
  choose({ bucket });
  requestAnimationFrame(() =>
    document.querySelector(".search")?.scrollIntoView({ block: "nearest" }),
  );
}

/** Show the keys of a bucket that start with `prefix`. */
export function searchByPrefix({ bucket_type, bucket }, prefix) {
  chosen.bucket_type = bucket_type;
  if (!isConflictSearch()) location.hash = "keys";
  setPrefix({ bucket_type, bucket }, prefix);
  chooseBucket(bucket);
}

export const chosenBucket = ({ bucket_type, bucket } = chosen) =>
  bucket == null ? null : { bucket_type, bucket };

/** The links from a key's page to the last search, if there was one, and to the key's bucket. */
export const waysBack = (name) =>
  h(
    "p.ways-back",
    chosenBucket() && h("a", { href: searchHash }, "Back to the search"),
    h(
      "button.link",
      { onclick: () => searchByPrefix(name, "") },
      "All keys in ",
      h("bdi", bucketLabel(name)),
    ),
  );

export function bucketLists({ mayWrite, health }) {
  searchHash = isConflictSearch() ? location.hash : "#keys";
  const { bucket_type, bucket } = chosen;
  const bucketButton = (name) =>
    h(
      "button.link",
      {
        "aria-pressed": String(name === bucket),
        onclick: () => chooseBucket(name),
      },
      h("bdi", name),
    );
  const chooseType = (name) => choose({ bucket_type: name, bucket: null, buckets: PAGE });
  return h(
    "div.thirds.top",
    h(
      "div.column",
      grantList(chooseType),
      bucketTypes(bucket_type, mayWrite, chooseType),
      bucketList(bucketButton),
    ),
    bucket == null
      ? h("div.wide.column", conflictsCard(), !isConflictSearch() && hotKeys())
      : isolated("Keys", () => keySearch(chosenBucket(), health, firstKey())),
  );
}

function grantList(chooseType) {
  const item = ({ bucket_type, bucket }) => {
    const onclick = () => {
      chooseType(bucket_type);
      if (bucket) chooseBucket(bucket);
    };
    return h("li", h("button.link", { onclick }, h("bdi", `${bucket_type}/${bucket || "*"}`)));
  };
  const granted = grantedBuckets();
  return (
    granted.length > 0 && h("section", heading("Granted to you"), h("ul.picks", granted.map(item)))
  );
}

const conflictsCard = () =>
  h(
    "section",
    heading("Conflicts"),
    isConflictSearch()
      ? h(
          "p",
          "Select a bucket to find its keys with siblings. The search reads every value in it.",
        )
      : h("a", { href: "#keys/conflicts" }, "Find a bucket's keys with siblings"),
  );

function bucketList(show) {
  const { bucket_type, buckets: count } = chosen;
  const [path, where] = [bucketsPath(bucket_type), `of type ${bucket_type}`];
  const load = () => readNames(path, "buckets", count, "&allow_partial=true");
  const entry = answer(path, { stamp: count, load });
  const more = () => choose({ buckets: Math.min(4 * count, NAMES_MAX) });
  if (entry.error?.status === 403)
    return h(
      "section",
      heading(`Buckets ${where}`),
      h("p.note", "You may not list these buckets. To search one, enter bucket/* above."),
    );
  const counted = ({ names, hasMore, isPartial }) =>
    `${hasMore ? "First " : isPartial ? "At least " : ""}${many(names.length, "bucket")}`;
  return card(`Buckets ${where}`, entry, ({ names, hasMore, isPartial }) => [
    heading(`${counted(entry.data)} ${where}`),
    isPartial && h("p.note", "Buckets may be missing: nodes are unreachable or hints are pending."),
    names.length
      ? h(
          "ul.picks",
          names.toSorted(byName).map((name) => h("li", { key: name }, show(name))),
        )
      : firstKey(),
    names.length > 0 && chosen.bucket == null && h("p.note", "Select a bucket to search its keys."),
    h(
      "div.actions",
      hasMore && count < NAMES_MAX && h("button", { onclick: more }, "More buckets"),
      h("button", { onclick: () => askAgain(path) }, "Refresh buckets"),
    ),
  ]);
}

function firstKey() {
  const path = keysPath({ ...chosen, bucket: chosen.bucket ?? "b" }).replaceAll("'", "%27");
  return [
    h("p.note", "To store a value, look up any key above, or run:"),
    h("pre.command", `curl -X PUT -H 'Content-Type: text/plain' -d hello '${url(path)}/k'`),
  ];
}

function hotKeys() {
  const entry = answer("/admin/traffic");
  if (entry.error?.status === 403) return null;
  return card("Hot keys", entry, ({ hot, silent }) => [
    heading("Hot keys"),
    hot.length
      ? h(
          "ul.picks",
          hot.map((name) => h("li", keyLink(name))),
        )
      : h("p.note", "No hot keys were detected."),
    without(silent),
  ]);
}
