// The ring of partitions, and inside it the nodes with their links. Angles are in turns from the top.

import { h } from "../console/lib/dom.js";
import { byName, many, sum } from "../console/lib/format.js";
import { run, verb } from "./demo.js";
import { recentEvents } from "./events.js";
import { chip, colour, role } from "./parts.js";

const RING = 372;
const ORBIT = 250;

/** The centre of a node and the ends of its tags, which labels keep clear of. */
const OUTLINE = [[0, 0], ...[-60, 60].flatMap((x) => [-60, 60].map((y) => [x, y]))];

const at = (turn, radius) => [
  Math.round(10 * radius * Math.sin(2 * Math.PI * turn)) / 10,
  Math.round(-10 * radius * Math.cos(2 * Math.PI * turn)) / 10,
];
const between = (from, to, share) => from.map((start, axis) => start + share * (to[axis] - start));
const arc = (from, to, radius) => `${at(from, radius)}A${radius} ${radius} 0 0 0 ${at(to, radius)}`;
const pixels = ([x, y]) => `${x}px ${y}px`;

export function ringPanel(state) {
  const { sectors, places, size } = layout(state.groups);
  const names = Object.keys(state.nodes).sort(byName);
  const events = recentEvents(state).filter(({ from, to }) => places[from] && places[to]);
  const taken = Object.values(places).flatMap(([x, y]) => OUTLINE.map(([dx, dy]) => [x + dx, y + dy]));
  const links = names.flatMap((one, index) =>
    names.slice(index + 1).map((other) => link(state, one, other, places, taken)),
  );
  return h(
    "div.ring",
    h("p.tip", "Click a link to cut it"),
    h(
      "svg",
      { viewBox: "-414 -414 828 828", role: "group", "aria-label": "Nodes and links" },
      sectors.length > 1 && sectors.map(side),
      partitions(state.owners),
      state.owners.length > 0 && state.rebalancing?.moves.map(moveMark(state.owners.length)),
      links.map(({ wire }) => wire),
      sectors.length > 1 && sectors.map(crack),
      state.place && state.owners.length > 0 && keyMark(state),
      events.map((event) => traveller(event, places)),
      names.map((name) => node(state, name, places[name], size)),
      links.map(({ label }) => label),
    ),
    state.rebalancing && rebalancing(state.rebalancing),
    state.place && preferenceList(state),
  );
}

/** Each side gets a sector of at most half a turn, so that none of its links leaves it. */
function layout(groups) {
  const count = sum(groups, (group) => group.length);
  const weight = ({ length }) => Math.min(length, count - length) || 1;
  const gap = groups.length > 1 ? 0.03 : 0;
  const found = { sectors: [], places: {}, size: 62 };
  let from = 0;
  for (const group of groups) {
    const width = weight(group) / sum(groups, weight);
    const step = (width - gap) / group.length;
    group.forEach((name, index) => {
      found.places[name] = at(from - gap / 2 - (index + 0.5) * step, count > 1 ? ORBIT : 0);
    });
    found.size = Math.min(found.size, 2.2 * ORBIT * step);
    found.sectors.push([from, (from -= width)]);
  }
  return found;
}

const side = ([from, to], index) =>
  h(`path.sector.side-${index % 3}`, { d: `M0 0L${arc(from, to, RING - 20)}z` });

function crack([turn]) {
  const points = [0, 1, -1, 1, -1, 1, -1, 0].map((swing, step) => [12 * swing, -50 * step]);
  return h("path.crack", { d: `M${points.join("L")}`, transform: `rotate(${360 * turn})` });
}

function partitions(owners) {
  const piece = (index) => `M${arc((index + 1) / owners.length, index / owners.length, RING)}`;
  return [...Map.groupBy(owners.keys(), (index) => owners[index])].map(([owner, owned]) =>
    h("path.partitions", { key: owner, style: colour(owner), d: owned.map(piece).join("") }),
  );
}

/** A dot outside each partition that moved, in the colour of the node that gave up its replica. */
const moveMark =
  (count) =>
  ({ partition, source, target }) => {
    const [cx, cy] = at((partition + 0.5) / count, RING + 27);
    return h(
      "circle.moved",
      { cx, cy, r: Math.min(10, 1000 / count), style: colour(source ?? target) },
      h("title", `Partition ${partition}: ${source ?? "new replica"} → ${target}`),
    );
  };

function rebalancing({ moves, summary }) {
  const by = (some, end) =>
    [...Map.groupBy(some, (move) => move[end] ?? "new")].sort(([a], [b]) => byName(a, b));
  const counts = (end) => by(moves, end).map(([name, own]) => chip(name, `${name}: ${own.length}`));
  return h(
    "div.rebalancing",
    h("p", `● ${summary}`),
    moves.length > 0 && h("p.chips", "from", counts("source"), "to", counts("target")),
  );
}

function keyMark({ place, owners }) {
  const transform = `rotate(${(360 * (place.partition + 0.5)) / owners.length})`;
  return h("path.key-mark", { transform, d: `M0 ${-RING + 4}l19 -46h-38z` });
}

function preferenceList({ place, owners, key }) {
  const chips = (holders) =>
    h(
      "span.chips",
      holders.map(({ node }) => chip(node)),
    );
  return h(
    "div.place",
    h(
      "p",
      h("b", "▼ ", h("bdi", `${key.bucket}/${key.key}`)),
      `partition ${place.partition} of ${owners.length}${key.consistent ? ", consistent" : ""}`,
    ),
    h("p", chips(place.primaries), "primaries"),
    place.stand_ins.length > 0 && h("p", chips(place.stand_ins), "stand-ins"),
  );
}

/** The point on a link that is farthest from the points `taken`, to which it is then added. */
function takeFreePoint(from, to, taken) {
  const room = ([x, y]) => Math.min(...taken.map(([a, b]) => Math.hypot((x - a) / 1.5, y - b)));
  const points = [0.5, 0.42, 0.58, 0.34, 0.66].map((share) => between(from, to, share));
  taken.push(points.reduce((best, point) => (room(point) > room(best) ? point : best)));
  return taken.at(-1);
}

/** A link's `wire`, and its `label`, which is drawn above all wires. */
function link(state, source, target, places, taken) {
  const isThis = (way) => way.includes(source) && way.includes(target);
  const cuts = state.cuts.filter(isThis);
  const delay = state.delays.find(isThis);
  const throttle = state.throttles.find(isThis);
  const slowness = [delay && `${delay[2]} ms`, throttle && `${throttle[2]} kB/s`].filter(Boolean);
  const [from, to] = [places[source], places[target]];
  const isAcross = !state.groups.some(isThis);
  const isIdle = [source, target].some((name) => state.nodes[name].state !== "serving");
  const toggle = () => run(() => verb(...(cuts.length ? ["heal"] : []), "cut", source, target));
  const controls = {
    role: "switch",
    tabindex: 0,
    "aria-label": `Link between ${source} and ${target}`,
    "aria-checked": `${!cuts.length}`,
    onclick: toggle,
    onkeydown: (event) => {
      if (event.key !== "Enter" && event.key !== " ") return;
      event.preventDefault();
      if (!event.repeat) toggle();
    },
  };
  const lines = [slowness, [`✕ ${cuts[0]?.join("→")}`], isAcross ? [] : ["✕"]][cuts.length];
  const [dx, dy] = [to[0] - from[0], to[1] - from[1]];
  const width = Math.hypot(dx, dy);
  const transform = `translate(${from}) rotate(${(180 * Math.atan2(dy, dx)) / Math.PI})`;
  const looks = [cuts.length && "cut", slowness.length && "slow", (isAcross || isIdle) && "faint"];
  const look = looks.filter(Boolean).join(" ");
  const wire = h(
    "g.wire",
    { key: `${source} ${target}`, class: look, ...controls },
    h("rect", { transform, y: -14, width, height: 28 }),
    h("line", { transform, x2: width }),
    lines.length > 0 && h("title", lines.join(", ")),
  );
  return { wire, label: lines.length > 0 && linkLabel(lines, look, takeFreePoint(from, to, taken)) };
}

function linkLabel(lines, look, point) {
  const width = 13 * Math.max(...lines.map(({ length }) => length)) + 14;
  const height = 25 * lines.length + 4;
  return h(
    "g.link-label",
    { class: look, transform: `translate(${point})`, "aria-hidden": "true" },
    h("rect", { x: -width / 2, y: -height / 2, width, height, rx: 8 }),
    lines.map((line, index) => h("text", { y: 25 * (index - (lines.length - 1) / 2) }, line)),
  );
}

function node(state, name, place, size) {
  const { report, absence: away } = state.nodes[name];
  const held = Object.entries(report?.hints ?? {});
  const hints = sum(held, ([, count]) => count);
  const values = new Set(report?.copies.flatMap((copy) => copy.values.map((one) => one.text)));
  values.delete(null);
  const letters = [...(away || [...values].sort().join(" | "))];
  const text = letters.length > 12 ? `${letters.slice(0, 11).join("")}…` : letters.join("");
  return h(
    "g.node",
    {
      key: name,
      class: `${role(state, name)} ${away && "away"}`,
      style: colour(name),
      transform: `translate(${place}) scale(${size / 62})`,
    },
    h("circle", { r: 58 }),
    h("text.name", name),
    text && tag("value", text, 60),
    hints > 0 && [
      tag("hints", many(hints, "hint"), -62),
      h(
        "title",
        `Hints of all keys: ${held.map(([to, count]) => `${count} for ${to}`).join(", ")}`,
      ),
    ],
  );
}

function tag(look, text, y = 0) {
  const width = 16 * text.length + 26;
  return h(
    `g.tag.${look}`,
    h("rect", { x: -width / 2, y: y - 20, width, height: 40, rx: 10 }),
    h("text", { y }, text),
  );
}

const traveller = ({ id, from, to, hints }, places) =>
  h(
    "g.traveller",
    { key: id, style: `--from: ${pixels(places[from])}; --to: ${pixels(places[to])}` },
    hints ? tag("hints", `✉ ${hints}`) : h("circle.rumour", { r: from === to ? 76 : 14 }),
  );
