// Ring: the nodes of each partition, and the way of a key to them.

import { answer, askAgain, topology } from "../lib/answers.js";
import { h, redraw } from "../lib/dom.js";
import { byName, many, sum } from "../lib/format.js";
import { label, shortPath } from "../lib/names.js";
import { card, caveat, columns, heading, keyField, keyLink } from "../lib/widgets.js";
import { COLOURS, drawing } from "./drawing.js";
import { moveCard } from "./moves.js";

/** The partition that is pointed at; null for that of the key. */
let pointed = null;

/** The only node whose partitions are drawn in colour; null for all. */
let singled = null;

function single(node) {
  singled = singled === node ? null : node;
  redraw();
}

function point(partition) {
  if (pointed === partition) return;
  pointed = partition;
  redraw();
}

addEventListener("hashchange", () => point(null));

export function ringView({ health, name }) {
  const stamp = topology(health);
  const table = answer("/admin/partitions", { everyS: 60, stamp });
  const moving = health.moving.partitions > 0 && answer("/admin/moves", { everyS: 4, stamp });
  const keyPath = name && `/admin/copies/${shortPath(name)}`;
  const key = name && answer(keyPath, { stamp });
  const moves = moving.data?.moves ?? [];
  const ring = table.data && ringOf(table.data, health, moves, key?.data);
  const again = () => {
    point(null);
    askAgain(keyPath);
  };
  return h(
    "div.ring-page",
    h("h1.unseen", "Ring"),
    card("Partitions", table, () => [
      heading(
        `${many(ring.replicas.length, "partition")}, each on ${many(ring.replicas[0].length, "node")}`,
        "Point at one, or use the arrow keys",
      ),
      drawing(ring, point),
    ]),
    h(
      "div.column",
      moving && card("Moves", moving, moveCard),
      h(
        "section",
        keyField("ring", name, "Show its way", again),
        key && caveat(key),
        h("div", { "aria-live": "polite" }, ring && way(ring, name)),
      ),
      ring && ring.nodes.length > 1 && shares(ring),
    ),
  );
}

/** All that is drawn. `focus.stops` are the nodes of the chosen partition, in order. */
function ringOf(table, health, moves, key) {
  const up = new Set(health.nodes.filter((one) => one.opinion === "up").map((one) => one.node));
  const nodes = [
    ...new Set([...table.replicas.flat(), ...health.nodes.map((one) => one.node)]),
  ].sort(byName);
  const focus = pointed == null ? key && ofKey(key) : ofPartition(table, pointed, moves);
  const isFew = nodes.length <= COLOURS;
  const coloured = isFew ? nodes : (focus?.stops.map((stop) => stop.node) ?? []).slice(0, COLOURS);
  const colour = (node) =>
    coloured.includes(node) ? `node-${coloured.indexOf(node)}` : `other-${nodes.indexOf(node) % 2}`;
  const cellColour = nodes.includes(singled)
    ? (node) => (node !== singled ? "other-1" : isFew ? colour(node) : "node-7")
    : colour;
  return { ...table, nodes, cellColour, up, moves, focus, isFew, colour };
}

function ofKey({ partition, hash, copies }) {
  return { partition, hash, stops: numbered(copies.filter((copy) => copy.asked)) };
}

function ofPartition({ replicas, stand_ins }, partition, moves) {
  const standIns = new Map(Object.entries(stand_ins[partition]));
  const stops = replicas[partition].flatMap((node) => [
    { node, role: "primary" },
    ...(standIns.has(node)
      ? [{ node: standIns.get(node), role: "stand-in", stands_in_for: node }]
      : []),
  ]);
  const { to = [], queued } = moves.find((move) => move.partition === partition) ?? {};
  return {
    partition,
    stops: numbered([...stops, ...to.map((node) => ({ node, role: "newcomer", queued }))]),
  };
}

/** A stand-in has the number of the primary before it. */
function numbered(stops) {
  let place = 0;
  return stops.map((stop) => ({
    ...stop,
    mark: stop.role === "newcomer" ? "+" : stop.role === "primary" ? ++place : place,
  }));
}

function way(ring, name) {
  if (!ring.focus) {
    return h(
      "p.note",
      "A key is hashed to a number, the number names a partition, and the partition names the nodes. ",
      "Type a key to see its way.",
    );
  }
  const { partition, hash, stops } = ring.focus;
  const bits = Math.log2(ring.replicas.length);
  const digits = Math.ceil(bits / 4);
  const place = `${partition} of ${ring.replicas.length}.`;
  return h(
    "ol.steps",
    hash &&
      h(
        "li",
        h("bdi", label(name)),
        " is hashed: ",
        h("code", h("b", hash.slice(0, digits)), hash.slice(digits)),
      ),
    h("li", hash ? `The first ${bits} bits are partition ${place}` : `Partition ${place}`),
    h(
      "li",
      "The members have agreed on who holds it:",
      h(
        "ul.stops",
        stops.map((stop) => stopLine(stop, ring)),
      ),
      hash && keyLink(name, "See what each of them holds"),
    ),
  );
}

function stopLine({ node, role, stands_in_for, queued, mark }, { up, colour }) {
  const does = {
    "stand-in": ` stands in, and hands over when ${stands_in_for} is back`,
    newcomer: queued ? " will copy the partition" : " is copying the partition",
  };
  return h(
    "li",
    h(`span.stop.${role}`, { class: !up.has(node) && "away" }, mark),
    h(`i.swatch.${colour(node)}`),
    h("span", h("b", node), up.has(node) ? does[role] : " does not answer"),
  );
}

function shares({ nodes, replicas, isFew, colour }) {
  const mean = sum(replicas, (some) => some.length) / nodes.length;
  const row = (node) => {
    const all = sum(replicas, (some) => some.includes(node));
    const off = Math.round((100 * all) / mean - 100);
    return h(
      "tr",
      h(
        "th",
        { scope: "row" },
        isFew && h(`i.swatch.${colour(node)}`),
        h(
          "button.link",
          { "aria-pressed": String(node === singled), onclick: () => single(node) },
          node,
        ),
        node === singled && h("span.muted", " is shown alone"),
      ),
      [
        sum(replicas, (some) => some[0] === node),
        all,
        `${off < 0 ? "−" : off > 0 ? "+" : ""}${Math.abs(off)} %`,
      ].map((cell) => h("td.num", cell)),
    );
  };
  return h(
    "section",
    h(
      "details",
      { open: isFew },
      h("summary", h("b", `How evenly ${nodes.length} nodes share`)),
      h("p.note", "Choose a node to see only its partitions."),
      h(
        "table.shares",
        columns(["Node"], ["Owns", "Replicas", "Off the mean"]),
        h("tbody", nodes.map(row)),
      ),
    ),
  );
}
