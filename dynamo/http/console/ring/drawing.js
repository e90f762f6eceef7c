// The ring, unrolled: a row for each node, with a mark for each partition that it holds. Only trouble
// has a colour. All marks of one look are one path, however many partitions there are.

import { h } from "../lib/dom.js";
import { number, percent, sum } from "../lib/format.js";
import { byMachine } from "../lib/machines.js";
import { columns, nodeState, slider } from "../lib/widgets.js";

/** Up to this many nodes have high rows. */
const FEW = 8;

export function drawing(ring, point) {
  const { replicas, focus, up, nodes, n_val } = ring;
  const live = replicas.map((some) => some.filter((node) => up.has(node)).length);
  const short = Map.groupBy(
    [...live.keys()].filter((partition) => live[partition] < n_val),
    (partition) => Math.min(live[partition], 2),
  );
  const stops = focus?.stops.map(({ node }) => (up.has(node) ? node : `${node}, no answer`));
  const controls = slider("Partition", {
    at: focus?.partition ?? 0,
    count: replicas.length,
    text: focus ? `partition ${focus.partition}: ${stops.join("; ")}` : "no partition chosen",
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

/** `marks` are pairs of a look and its partitions. `stop` is the node's role in the chosen one. */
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
  const words = ["no live replica", "1 live replica", `fewer than ${n_val} live replicas`];
  return h(
    "ul.legend",
    item("held", "replica"),
    up.size < nodes.length && item("unreached", "replica on a node that does not answer"),
    moves.length > 0 && item("coming", "replica to be copied"),
    [...short].map(([live, some]) => item(`short-${live}`, `${words[live]} (${some.length})`)),
  );
}
