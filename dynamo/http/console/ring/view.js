// The ring view: which nodes store each partition, and where a given key is stored.

import { answer, askAgain, topology } from "../lib/answers.js";
import { h, redraw } from "../lib/dom.js";
import { byName, many } from "../lib/format.js";
import { copiesPath, label, shortPath } from "../lib/names.js";
import { card, caveat, heading, isolated, keyField, keyLink } from "../lib/widgets.js";
import { drawing } from "./drawing.js";
import { moveCard } from "./moves.js";

/** The partition under the pointer, or null to show the key's partition. */
let pointed = null;

function point(partition) {
  if (pointed === partition) return;
  pointed = partition;
  redraw();
}

addEventListener("hashchange", () => point(null));

export function ringView({ health, name }) {
  const stamp = topology(health);
  const moving = health.moving.partitions > 0 && answer("/admin/moves", { everyS: 4, stamp });
  const keyPath = name && copiesPath(name);
  const key = name && answer(keyPath, { everyS: 60, stamp });
  const nVal = key?.data?.n_val;
  const usual = answer("/admin/partitions", { everyS: 60, stamp });
  const table =
    nVal && usual.data && nVal !== usual.data.n_val
      ? answer(`/admin/partitions/${shortPath(name)}`, { everyS: 60, stamp: `${stamp} ${nVal}` })
      : usual;
  const ring = () => ringOf(table.data, health, moving.data?.moves ?? [], key?.data);
  const again = () => {
    point(null);
    askAgain(keyPath);
  };
  return h(
    "div.ring-page",
    h("h1.unseen", "Ring"),
    card("Partitions", table, ({ replicas }) => [
      heading(
        `${many(replicas.length, "partition")}, each on ${many(replicas[0].length, "node")}`,
        `${nVal ? "In this key's bucket" : "In buckets with the default n_val"}. Hover over a partition to see its nodes`,
      ),
      drawing(ring(), point),
    ]),
    h(
      "div.column",
      moving && card("Rebalancing", moving, moveCard),
      h(
        "section",
        keyField("ring", name, "Locate", again),
        key && caveat(key),
        h(
          "div",
          { "aria-live": "polite" },
          table.data && isolated("Preference list", () => lookup(ring(), name)),
        ),
      ),
    ),
  );
}

/** The data to draw. `focus.stops` is the preference list of the selected partition. */
function ringOf(table, health, moves, key) {
  const up = new Set(health.nodes.filter((one) => one.opinion === "up").map((one) => one.node));
  // A removed node stays in the ring until other nodes have copied its partitions.
  const removed = [...new Set(table.replicas.flat())]
    .filter((node) => !health.nodes.some((one) => one.node === node))
    .map((node) => ({ node, state: "removed" }));
  const nodes = [...health.nodes, ...removed].sort((a, b) => byName(a.node, b.node));
  const focus = pointed == null ? key && ofKey(key) : ofPartition(table, pointed, moves);
  return { ...table, nodes, up, moves, focus, verdict: health.verdict };
}

function ofKey({ partition, hash, group, copies }) {
  return { partition, hash, group, stops: numbered(copies.filter((copy) => copy.asked)) };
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

/** Number the primaries. A stand-in shares the number of the primary that it replaces. */
function numbered(stops) {
  let place = 0;
  return stops.map((stop) => ({
    ...stop,
    mark: stop.role === "newcomer" ? "+" : stop.role === "primary" ? ++place : place,
  }));
}

function lookup(ring, name) {
  if (!ring.focus) {
    return h(
      "p.note",
      "A key's hash determines its partition, and each partition is assigned to a list of nodes. ",
      "Enter a key to see which nodes store it.",
    );
  }
  const { partition, hash, group, stops } = ring.focus;
  const bits = Math.log2(ring.replicas.length);
  const digits = Math.ceil(bits / 4);
  const place = `${partition} of ${ring.replicas.length}.`;
  return h(
    "ol.steps",
    hash &&
      h(
        "li",
        h("bdi", label(name)),
        typeof group === "string" && [" is in group ", h("bdi", JSON.stringify(group)), ", which"],
        " hashes to ",
        h("code", h("b", hash.slice(0, digits)), hash.slice(digits)),
      ),
    h("li", hash ? `The first ${bits} bits select partition ${place}` : `Partition ${place}`),
    h(
      "li",
      "Preference list:",
      h(
        "ul.stops",
        stops.map((stop) => stopLine(stop, ring)),
      ),
      hash && keyLink(name, "View each node's replica"),
    ),
  );
}

function stopLine({ node, role, stands_in_for, queued, mark }, { up }) {
  const does = {
    "stand-in": ` stands in for ${stands_in_for}, and will hand off its writes when ${stands_in_for} returns`,
    newcomer: queued ? " will copy the partition" : " is copying the partition",
  };
  return h(
    "li",
    h(`span.stop.${role}`, { class: !up.has(node) && "away" }, mark),
    h("span", h("b", node), up.has(node) ? does[role] : " is unreachable"),
  );
}
