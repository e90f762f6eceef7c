// The buckets of a type, and a page of the keys of one.

import { answer, askAgain } from "../lib/answers.js";
import { h, redraw } from "../lib/dom.js";
import { byName, many } from "../lib/format.js";
import { readNames, url } from "../lib/http.js";
import { bucketsPath, keysPath } from "../lib/names.js";
import { card, heading, keyLink, without } from "../lib/widgets.js";
import { bucketTypes } from "./types.js";

const PAGE = 50;
const NAMES_MAX = 1000;

// Not in the address: a list of keys is much work, which a link on another site must not cause.
const chosen = { bucket_type: "default", bucket: null, keys: PAGE, buckets: PAGE };

function choose(changes) {
  Object.assign(chosen, changes);
  redraw();
}

export function bucketLists({ mayWrite }) {
  const { bucket_type, bucket } = chosen;
  const bucketButton = (name) =>
    h(
      "button.link",
      {
        "aria-pressed": String(name === bucket),
        onclick: () => choose({ bucket: name, keys: PAGE }),
      },
      h("bdi", name),
    );
  return h(
    "div.thirds.top",
    bucketTypes(bucket_type, mayWrite, (name) =>
      choose({ bucket_type: name, bucket: null, buckets: PAGE }),
    ),
    nameList("bucket", `of type ${bucket_type}`, bucketsPath(bucket_type), bucketButton),
    bucket == null
      ? hotKeys()
      : nameList("key", `in ${bucket}`, keysPath(chosen), (key) =>
          keyLink({ bucket_type, bucket, key }, key),
        ),
  );
}

function nameList(noun, where, path, show) {
  const field = `${noun}s`;
  const count = chosen[field];
  const entry = answer(path, { stamp: count, load: () => readNames(path, field, count) });
  const more = () => choose({ [field]: Math.min(4 * count, NAMES_MAX) });
  return card(`The ${field} ${where}`, entry, ({ names, hasMore }) => [
    heading(`${hasMore ? `${names.length} of the ${field}` : many(names.length, noun)} ${where}`),
    names.length
      ? h(
          "ul.picks",
          names.toSorted(byName).map((name) => h("li", { key: name }, show(name))),
        )
      : firstKey(),
    noun === "bucket" &&
      names.length > 0 &&
      h("p.note", "Choose a bucket to list its keys. Listing puts load on all nodes."),
    h(
      "div.actions",
      hasMore && count < NAMES_MAX && h("button", { onclick: more }, `More ${field}`),
      h("button", { onclick: () => askAgain(path) }, `List ${field} again`),
    ),
  ]);
}

function firstKey() {
  const path = keysPath({ ...chosen, bucket: chosen.bucket ?? "b" }).replaceAll("'", "%27");
  return [
    h("p.note", "Look up any key above to store a value there, or:"),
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
      : h("p.note", "No key stands out."),
    without(silent),
  ]);
}
