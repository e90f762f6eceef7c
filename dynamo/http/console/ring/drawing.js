// The ring, unrolled into one row per node, with a mark for each partition that the node stores.
// Only problems are coloured. All marks of one style share an SVG path, to keep large rings fast.

import { h } from "../lib/dom.js";
import { number, percent, sum } from "../lib/format.js";
import { byMachine } from "../lib/machines.js";
import { columns, nodeState, slider } from "../lib/widgets.js";

/** Clusters with up to this many nodes get taller rows. */
const FEW = 8;

export function drawing(ring, point) {
  const { replicas, focus, up, nodes, n_val } = ring;
  const live = replicas.map((some) => some.filter((node) => up.has(node)).length);
  const short = Map.groupBy(
    [...live.keys()].filter((partition) => live[partition] < n_val),
    (partition) => Math.min(live[partition], 2),
  );
  const stops = focus?.stops.map(({ node }) => (up.has(node) ? node : `${node}, unreachable`));
  const controls = slider("Partition", {
    at: focus?.partition ?? 0,
    count: replicas.length,
    text: focus ? `partition ${focus.partition}: ${stops.join("; ")}` : "no partition selected",
    choose: point,
    wraps: true,
  });
  const shortMarks = [...short].map(([count, partitions]) => [`short-${count}`, partitions]);
  const total = sum(shortMarks, ([, partitions]) => partitions.length);
  return [
    legend(ring, short),
    h(
      "table.ring",
      {
        class: nodes.length <= FEW && "few",
        onpointerleave: (event) => event.pointerType === "mouse" && point(null),
      },
      columns(["Node", `Partitions 0 to ${replicas.length - 1}`], ["Count"]),
      h(
        "tbody",
        h(
          "tr.all",
          h("th", { scope: "row" }, "Degraded"),
          h("td", strip(ring, point, shortMarks, controls)),
          h("td.num", number(total)),
        ),
        byMachine(nodes).flatMap(({ machine, nodes }) => [
          machine &&
            h("tr.machine", { key: `@${machine}` }, h("th", { colspan: 3 }, `Machine ${machine}`)),
          ...nodes.map((one) => row(one, ring, point)),
        ]),
      ),
    ),
  ];
}

function row(one, ring, point) {
  const { node } = one;
  const held = [...ring.replicas.keys()].filter((at) => ring.replicas[at].includes(node));
  const coming = ring.moves.filter(({ to }) => to.includes(node)).map((move) => move.partition);
  const stop = ring.focus?.stops.find((some) => some.node === node);
  const marks = [
    [ring.up.has(node) ? "held" : "unreached", held],
    ["coming", coming],
  ];
  return h(
    "tr",
    { key: node },
    h("th", { scope: "row" }, node, " ", nodeState(one, ring.verdict)),
    h("td", strip(ring, point, marks, {}, stop)),
    h("td.num", number(held.length)),
  );
}

/** `marks` lists `[style, partitions]` pairs. `stop` is the node's role for the selection. */
function strip({ replicas: { length: count }, focus, up }, point, marks, controls, stop) {
  const aim = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    const partition = Math.floor((count * (event.clientX - box.left)) / box.width);
    point(Math.max(0, Math.min(partition, count - 1)));
  };
  const style = focus && `left: ${percent((focus.partition + 0.5) / count)}`;
  return h(
    "div.strip",
    { ...controls, onpointermove: aim, onpointerdown: aim },
    h(
      "svg",
      { viewBox: `0 0 ${count} 1`, preserveAspectRatio: "none", "aria-hidden": "true" },
      marks.map(([look, partitions]) =>
        h(`path.${look}`, { key: look, d: partitions.map((at) => `M${at} 0h1v1h-1z`).join("") }),
      ),
    ),
    focus && h("i", { style }),
    stop && h(`span.stop.${stop.role}`, { style, class: !up.has(stop.node) && "away" }, stop.mark),
  );
}

function legend({ n_val, up, nodes, moves }, short) {
  const item = (look, text) => h("li", h(`i.swatch.${look}`), text);
  const words = ["no live replicas", "1 live replica", `fewer than ${n_val} live replicas`];
  return h(
    "ul.legend",
    item("held", "replica"),
    up.size < nodes.length && item("unreached", "replica on an unreachable node"),
    moves.length > 0 && item("coming", "replica to be copied"),
    [...short].map(([live, some]) => item(`short-${live}`, `${words[live]} (${some.length})`)),
  );
}
