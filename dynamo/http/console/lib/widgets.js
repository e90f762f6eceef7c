// Small pieces that several views have.

import { h } from "./dom.js";
import { listed, percent } from "./format.js";
import { readJson } from "./http.js";
import { bucketLabel, forField, fromField, label, shortPath } from "./names.js";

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

/** A sentence of the node, in which commands stand between backticks. */
export const prose = (text) =>
  text?.split(/`([^`]+)`/).map((part, at) => (at % 2 ? h("code", part) : part));

/** The state of a node; nothing for a member that is well. */
export function nodeState({ node, opinion, state }, verdict) {
  if (state === "removed") return sign("bad", state);
  if (verdict.away.includes(node)) return sign("bad", "down");
  if (opinion !== "up") return sign("warn", "suspected");
  if (Object.hasOwn(verdict.troubles, node)) return sign("warn", verdict.troubles[node]);
  if (state === "gateway") return sign("ok", state);
  return state !== "member" && sign("changing", state);
}

/** Which nodes an answer lacks, apart from those that the page has `named` already. */
export function without(silent, named = []) {
  const others = silent.filter((node) => !named.includes(node));
  return others.length > 0 && h("p.note", `Without ${listed(others)}, which did not answer.`);
}

export function columns(texts, numbers = []) {
  const cells = (selector, names) => names.map((name) => h(selector, { scope: "col" }, name));
  return h("thead", h("tr", cells("th", texts), cells("th.num", numbers)));
}

/** Why an answer is missing or old; nothing if it is neither. */
export function caveat({ data, error }) {
  if (error)
    return h(
      "p.note",
      sign("warn", data ? "Not up to date." : "Not known."),
      " ",
      prose(error.message),
    );
  return !data && h("p.note", "Asking …");
}

/** The last error of each card, so that the browser's log gets it once and not every second. */
const logged = new Map();

/** What `draw` describes. If it throws, a card with this title says so, and the page goes on. */
export function isolated(title, draw) {
  try {
    return draw();
  } catch (error) {
    if (logged.get(title) !== `${error}`) console.error(`${title} cannot be shown:`, error);
    logged.set(title, `${error}`);
    return h(
      "section.broken",
      h("h2", title),
      h("p.note", sign("warn", "This cannot be shown."), ` It is a bug of the console: ${error}`),
    );
  }
}

/** A section that shows an answer, or under `title` why there is none. */
export const card = (title, entry, show) =>
  isolated(title, () =>
    h("section", entry.data ? show(entry.data) : h("h2", title), caveat(entry)),
  );

async function typeNames() {
  const { types } = await readJson("/admin/bucket-types").catch(() => ({ types: [] }));
  return types.filter((type) => type.active).map((type) => type.name);
}

/**
 * The field for a key. `onSame` is called if it names the key that is shown already, and `onPrefix`,
 * if given, with a bucket and the text before a final `*`.
 */
export function keyField(view, name, action, onSame, { within = name, onPrefix } = {}) {
  const onsubmit = async (event) => {
    event.preventDefault();
    const { find } = event.target.elements;
    if (name && find.value === forField(name)) return onSame();
    const types = find.value.split("/").length > 2 ? await typeNames() : [];
    const isPattern = onPrefix && find.value.endsWith("*") && !find.value.startsWith("/");
    // Who types a bare pattern knows it from Redis.
    const found = fromField(find.value, types, within ?? (isPattern && FIRST_DATABASE));
    find.setCustomValidity(found ? "" : "Write bucket/key, or type/bucket/key");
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
    { onsubmit },
    h("label", "Bucket/key", within && [", or a key in ", h("bdi", bucketLabel(within))], input),
    h("button.primary", action),
  );
}

/** The properties of an element in which keys choose one of `count` things. */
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
