// The list of a type's buckets, next to the keys of the selected bucket.

import { answer, askAgain } from "../lib/answers.js";
import { h, redraw } from "../lib/dom.js";
import { byName, many } from "../lib/format.js";
import { readNames, url } from "../lib/http.js";
import { bucketsPath, keysPath } from "../lib/names.js";
import { card, heading, isolated, keyLink, without } from "../lib/widgets.js";
import { keySearch, setPrefix } from "./search.js";
import { bucketTypes } from "./types.js";

const PAGE = 50;
const NAMES_MAX = 1000;

// Not stored in the URL: listing keys is expensive, so a link on another site must not trigger it.
const chosen = { bucket_type: "default", bucket: null, buckets: PAGE };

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
  location.hash = "keys";
  setPrefix({ bucket_type, bucket }, prefix);
  chooseBucket(bucket);
}

export const chosenBucket = ({ bucket_type, bucket } = chosen) =>
  bucket == null ? null : { bucket_type, bucket };

export function bucketLists({ mayWrite }) {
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
  return h(
    "div.thirds.top",
    h(
      "div.column",
      bucketTypes(bucket_type, mayWrite, (name) =>
        choose({ bucket_type: name, bucket: null, buckets: PAGE }),
      ),
      bucketList(bucketButton),
    ),
    bucket == null
      ? h("div.wide", hotKeys())
      : isolated("Keys", () => keySearch(chosenBucket(), firstKey())),
  );
}

function bucketList(show) {
  const { bucket_type, buckets: count } = chosen;
  const [path, where] = [bucketsPath(bucket_type), `of type ${bucket_type}`];
  const load = () => readNames(path, "buckets", count, "&allow_partial=true");
  const entry = answer(path, { stamp: count, load });
  const more = () => choose({ buckets: Math.min(4 * count, NAMES_MAX) });
  return card(`Buckets ${where}`, entry, ({ names, hasMore, isPartial }) => [
    heading(`${hasMore ? `First ${names.length} buckets` : many(names.length, "bucket")} ${where}`),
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
  return card("Hot keys", answer("/admin/traffic"), ({ hot, silent }) => [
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
