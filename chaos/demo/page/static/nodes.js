// A row for each node: its replica or hints of the watched key, its view of its peers, and gossip.

import { h } from "../console/lib/dom.js";
import { byName, duration, listed } from "../console/lib/format.js";
import { columns, sign } from "../console/lib/widgets.js";
import { verb } from "./demo.js";
import { keyBar } from "./key.js";
import { absence, button, chip, colour, role } from "./parts.js";

const OPINIONS = { up: "up", suspect: "suspected", down: "down" };

export function nodesPanel(state) {
  const names = state.groups.flat();
  const change = lastChange(names.flatMap((name) => state.nodes[name].report?.gossip ?? []));
  const titles = ["Node", "Value and dot", "Vector clock", "Peers up", "Gossip"];
  return h(
    "section.nodes",
    keyBar(state),
    h(
      "div.rows",
      { style: `--rows: ${names.length}` },
      h(
        "table",
        columns([...titles, h("span.unseen", "Process")]),
        state.groups.map((group, index) =>
          h(
            "tbody",
            { class: state.groups.length > 1 && `side-${index % 3}` },
            group.map((name) => row(state, name, change)),
          ),
        ),
      ),
    ),
    change &&
      h(
        "p.change",
        `Last gossip, ${duration(Date.now() - change.atMs)} ago: `,
        h("bdi", change.text),
      ),
  );
}

function row(state, name, change) {
  const { report, state: process, has_bad_disk } = state.nodes[name];
  const control = (text) =>
    button(text, () => verb(text, name), { "aria-label": `${text} ${name}` });
  const controls = ["kill", "pause", "wipe", has_bad_disk ? "heal" : "fill-disk"];
  const remark = has_bad_disk ? sign("bad", "bad disk") : role(state, name);
  return h(
    "tr",
    { key: name },
    h("th", { scope: "row" }, chip(name), " ", h("small", remark)),
    report
      ? [
          copies(report.copies),
          h("td.beliefs", beliefs(report.gossip, state.groups.flat())),
          h("td.learned", change && learned(report.gossip, change)),
        ]
      : h("td", { colspan: 4 }, sign("bad", absence(state.nodes[name]))),
    h("td.num", (process === "serving" ? controls : ["start"]).map(control)),
  );
}

const dot = ({ node, name, counter }) => chip(node ?? "?", `${name}:${counter}`);
const byDot = (one, other) => byName(one.name, other.name) || one.counter - other.counter;

const sibling = (value) =>
  h("span.sibling", value.text === null ? h("i", "deleted") : h("bdi", value.text), dot(value.dot));

/** The cells for values and clocks. A replica and the hints that equal it share a line. */
function copies(all) {
  const alike = [
    ...Map.groupBy(all, ({ values, clock }) => JSON.stringify([values, clock])).values(),
  ];
  const values = (same) => {
    const targets = same.flatMap((copy) => copy.hint_for ?? []);
    return h(
      "div",
      same[0].values.toSorted((one, other) => byDot(one.dot, other.dot)).map(sibling),
      same[0].more > 0 && h("small", `and ${same[0].more} more`),
      targets.length > 0 && h("small.hint", `✉ for ${listed(targets)}`),
    );
  };
  return [
    h("td.values", alike.length ? alike.map(values) : h("span.muted", "–")),
    h(
      "td.clock",
      alike.map(([copy]) => h("div", copy.clock.toSorted(byDot).map(dot))),
    ),
  ];
}

function beliefs({ members }, names) {
  return names.map((name) => {
    const opinion = OPINIONS[members.find(({ node }) => node === name)?.opinion] ?? "unknown";
    const title = `${name} ${opinion}`;
    return h(
      `span.chip.${opinion}`,
      { role: "img", title, "aria-label": title, style: colour(name) },
      { up: name.slice(1), unknown: "?" }[opinion] ?? "✕",
    );
  });
}

/** The newest change, with the time at which the first node had it, and the digests that hold it. */
function lastChange(gossips) {
  const all = gossips.flatMap(({ changes, digest }) => changes.map((one) => ({ ...one, digest })));
  return [...Map.groupBy(all, (one) => one.id)]
    .map(([id, same]) => ({
      id,
      text: same[0].text,
      atMs: Math.min(...same.map((one) => one.learned_at_ms)),
      digests: same.map((one) => one.digest),
    }))
    .sort((one, other) => one.atMs - other.atMs)
    .at(-1);
}

function learned({ changes, digest }, change) {
  const own = changes.find(({ id }) => id === change.id);
  if (!own) return change.digests.includes(digest) ? "received" : sign("warn", "not yet");
  const afterMs = own.learned_at_ms - change.atMs;
  if (!afterMs && !own.learned_from) return "first";
  const after = afterMs < 1000 ? `${afterMs} ms` : duration(afterMs);
  return [`+${after}`, own.learned_from && h("small", ` from ${own.learned_from}`)];
}
