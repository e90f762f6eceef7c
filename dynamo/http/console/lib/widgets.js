// Small components shared by several views.

import { h } from "./dom.js";
import { listed, percent } from "./format.js";
import { readJson } from "./http.js";
import {
  bucketLabel,
  bucketPath,
  copiesPath,
  encode,
  forField,
  fromField,
  keysPath,
  label,
  shortPath,
} from "./names.js";

/** Each tone has a shape as well as a colour. */
const SHAPES = { ok: "●", warn: "▲", bad: "■", changing: "◐" };

const FIRST_DATABASE = { bucket_type: "redis", bucket: "0" };

export const sign = (tone, ...text) =>
  h(`span.sign.${tone}`, h("span", { "aria-hidden": "true" }, `${SHAPES[tone]} `), text);

export const heading = (title, note) => h("div.heading", h("h2", title), note && h("p", note));

export const meter = (share) => h("span.meter", h("i", { style: `width: ${percent(share)}` }));

export const facts = (pairs, look) =>
  h(
    "dl.facts",
    { class: look },
    pairs.map(([name, value]) => [h("dt", name), h("dd", value)]),
  );

export const keyLink = (name, text = label(name)) =>
  h("a", { href: `#keys/${shortPath(name)}` }, h("bdi", text));

/** Render a message from the node, formatting text between backticks as code. */
export const prose = (text) =>
  text?.split(/`([^`]+)`/).map((part, at) => (at % 2 ? h("code", part) : part));

/** The status badge of a node. Healthy members have none. */
export function nodeState({ node, opinion, state }, verdict) {
  if (state === "removed") return sign("bad", state);
  if (verdict.away.includes(node)) return sign("bad", "down");
  if (opinion !== "up") return sign("warn", "suspected");
  if (Object.hasOwn(verdict.troubles, node)) return sign("warn", verdict.troubles[node]);
  if (state === "gateway") return sign("ok", state);
  return state !== "member" && sign("changing", state);
}

/** A note listing the nodes missing from a report. */
export const without = (silent) =>
  silent.length > 0 && h("p.note", `Excludes ${listed(silent)}, which did not respond.`);

export function columns(texts, numbers = []) {
  const cells = (selector, names) => names.map((name) => h(selector, { scope: "col" }, name));
  return h("thead", h("tr", cells("th", texts), cells("th.num", numbers)));
}

/** A note explaining why data is missing or out of date, if it is. */
export function caveat({ data, error }) {
  if (error?.code === "permission-denied") return h("p.note", error.message);
  if (error)
    return h(
      "p.note",
      sign("warn", data ? "Out of date." : "Unavailable."),
      " ",
      prose(error.message),
    );
  return !data && h("p.note", "Loading…");
}

/** The last error of each card, so that it is logged once rather than on every redraw. */
const logged = new Map();

/** Return the result of `draw`, or an error card if it throws, so that other cards still render. */
export function isolated(title, draw) {
  try {
    return draw();
  } catch (error) {
    if (logged.get(title) !== `${error}`) console.error(`Could not display ${title}:`, error);
    logged.set(title, `${error}`);
    return h(
      "section.broken",
      h("h2", title),
      h(
        "p.note",
        sign("warn", "Could not display this panel."),
        ` This is a bug in the console: ${error}`,
      ),
    );
  }
}

/** A section that shows a response, or `title` and the reason why there is none. */
export const card = (title, entry, show) =>
  isolated(title, () =>
    h("section", entry.data ? show(entry.data) : h("h2", title), caveat(entry)),
  );

/**
 * The active bucket types that `text` may begin with. A user who may not list the types can still
 * use the type that they name, so the node is then asked whether it accepts that reading.
 */
async function typeNames(text, isPattern) {
  try {
    const { types } = await readJson("/admin/bucket-types");
    return types.filter((type) => type.active).map((type) => type.name);
  } catch (error) {
    if (error.status !== 403) throw error;
  }
  const [type] = text.split("/");
  const name = fromField(text, [type]);
  if (name?.bucket_type !== type) return [];
  const key = encode(name.key);
  const searches = [
    `${bucketPath(name)}/index/$key/${key}?max_results=1`,
    `${keysPath(name)}?keys=true&prefix=${key}`,
  ];
  for (const path of isPattern ? searches : [copiesPath(name)]) {
    try {
      await readJson(path);
      return [type];
    } catch (error) {
      if (![400, 403, 404].includes(error.status)) throw error;
    }
  }
  return [];
}

/**
 * The key lookup form. Calls `onSame` if the input is the key already shown. If the input ends in
 * `*`, calls `onPrefix` (if given) with the bucket and the prefix.
 */
export function keyField(view, name, action, onSame, { within = name, onPrefix } = {}) {
  const onsubmit = async (event) => {
    event.preventDefault();
    const { find } = event.target.elements;
    find.setCustomValidity("");
    if (name && find.value === forField(name)) return onSame();
    const isPattern = onPrefix && find.value.endsWith("*") && !find.value.startsWith("/");
    let types = [];
    try {
      if (/^[^/]+\/[^/]+\/./.test(find.value)) types = await typeNames(find.value, isPattern);
    } catch (error) {
      find.setCustomValidity(`Could not look up the bucket type. ${error.message}`);
      find.reportValidity();
      return;
    }
    // A pattern without a bucket is a Redis habit, so it defaults to database 0.
    const found = fromField(find.value, types, within ?? (isPattern && FIRST_DATABASE));
    find.setCustomValidity(found ? "" : "Enter bucket/key or type/bucket/key");
    if (!find.reportValidity()) return;
    if (isPattern) onPrefix(found, found.key.slice(0, -1));
    else if (name && shortPath(name) === shortPath(found)) onSame();
    else location.hash = `${view}/${shortPath(found)}`;
  };
  const input = h("input", {
    id: "find",
    value: name ? forField(name) : "",
    placeholder: "carts/alice",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
    "aria-keyshortcuts": "/",
    oninput: (event) => event.target.setCustomValidity(""),
  });
  return h(
    "form.fields",
    { onsubmit, novalidate: true },
    h("label", "Bucket/key", within && [", or a key in ", h("bdi", bucketLabel(within))], input),
    h("button.primary", action),
  );
}

/** The properties that make an element a keyboard-operated slider over `count` items. */
export function slider(name, { at, count, text, choose, wraps = false }) {
  const onkeydown = (event) => {
    const steps = {
      ArrowLeft: -1,
      ArrowDown: -1,
      ArrowRight: 1,
      ArrowUp: 1,
      PageDown: -10,
      PageUp: 10,
    };
    const to = { Home: 0, End: count - 1 }[event.key] ?? at + steps[event.key];
    if (Number.isNaN(to) || event.altKey || event.metaKey) return;
    event.preventDefault();
    choose(wraps ? ((to % count) + count) % count : Math.max(0, Math.min(to, count - 1)));
  };
  return {
    role: "slider",
    tabindex: 0,
    "aria-label": name,
    "aria-valuemin": 0,
    "aria-valuemax": count - 1,
    "aria-valuenow": at,
    "aria-valuetext": text,
    onkeydown,
  };
}
