// The picture of the ring. A partition is a slice, with one track for each replica and its owner
// outermost. All cells of one look are one path, however many partitions there are.

import { h } from "../lib/dom.js";
import { slider } from "../lib/widgets.js";

export const COLOURS = 8;

const HALF = 320;
const OUTER = 292;
const OWNER_WIDTH = 30;
const TRACKS_WIDTH = 56;
const INNER = OUTER - TRACKS_WIDTH;
const STOP = 13;
const STOPS_LENGTH = 130;

export function drawing(ring, point) {
  const { replicas, focus, up } = ring;
  const count = replicas.length;
  const aim = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    const x = (2 * (event.clientX - box.left)) / box.width - 1;
    const y = (2 * (event.clientY - box.top)) / box.height - 1;
    const turn = (Math.atan2(x, -y) / (2 * Math.PI) + 1) % 1;
    point(Math.abs(Math.hypot(x, y) - 0.8) < 0.2 ? Math.floor(turn * count) : null);
  };
  const nodes = focus?.stops.map(({ node }) => (up.has(node) ? node : `${node}, away`));
  const text = focus ? `partition ${focus.partition}: ${nodes.join("; ")}` : "no partition chosen";
  const props = {
    ...slider("Partition", { at: focus?.partition ?? 0, count, text, choose: point, wraps: true }),
    viewBox: `${-HALF} ${-HALF} ${2 * HALF} ${2 * HALF}`,
    onpointermove: aim,
    onpointerdown: aim,
    onpointerleave(event) {
      if (event.pointerType === "mouse") point(null);
    },
  };
  return [
    h("svg.ring", props, cells(ring), focus ? pointer(ring) : h("text.soft", "no key yet")),
    legend(ring),
  ];
}

const liveOf = (nodes, up) => nodes.filter((node) => up.has(node)).length;

function cells({ replicas, n_val, up, moves, cellColour }) {
  const paths = new Map();
  const add = (look, partition, inner, outer) =>
    paths.set(look, (paths.get(look) ?? "") + slice(partition, replicas.length, inner, outer));
  replicas.forEach((nodes, partition) => {
    const width = (TRACKS_WIDTH - OWNER_WIDTH) / Math.max(nodes.length - 1, 1);
    nodes.forEach((node, place) => {
      const inner = OUTER - OWNER_WIDTH - place * width;
      add(
        `${cellColour(node)}.${up.has(node) ? "up" : "away"}`,
        partition,
        inner,
        place ? inner + 0.75 * width : OUTER,
      );
    });
    const live = liveOf(nodes, up);
    if (live < n_val) add(`short-${Math.min(live, 2)}`, partition, INNER - 12, INNER - 6);
  });
  for (const { partition, done } of moves)
    add(done < 1 ? "to-move" : "moved", partition, OUTER + 6, OUTER + 14);
  return h(
    "g.cells",
    [...paths].map(([look, d]) => h(`path.${look}`, { key: look, d })),
  );
}

function pointer({ replicas, focus: { partition, stops }, up }) {
  const turn = (partition + 0.5) / replicas.length;
  const radius = (index) => INNER - 32 - index * Math.min(2.4 * STOP, STOPS_LENGTH / stops.length);
  const stop = ({ node, role, mark }, index) =>
    h(
      `g.stop.${role}`,
      { class: !up.has(node) && "away", transform: `translate(${at(turn, radius(index))})` },
      h("rect", {
        x: -STOP,
        y: -STOP,
        width: 2 * STOP,
        height: 2 * STOP,
        rx: role === "stand-in" ? 4 : STOP,
      }),
      h("text", mark),
    );
  return [
    h("path.outline", { d: slice(partition, replicas.length, INNER - 3, OUTER + 3) }),
    h("path.outline", { d: `M${at(turn, INNER - 3)}L${at(turn, radius(stops.length - 1))}` }),
    stops.map(stop),
    h("text.soft", { y: "-1.8em" }, "partition"),
    h("text.big", partition),
    h("text.soft", { y: "1.8em" }, `of ${replicas.length}`),
  ];
}

function legend({ replicas, n_val, up, moves, nodes, isFew, colour }) {
  const item = (look, text) => h("li", h(`i.swatch.${look}`), text);
  const short = Map.groupBy(
    replicas.map((some) => liveOf(some, up)).filter((live) => live < n_val),
    (live) => Math.min(live, 2),
  );
  const words = ["no replica reached", "1 replica reached", `fewer than ${n_val} replicas reached`];
  return [
    h(
      "ul.legend",
      isFew && nodes.map((node) => item(colour(node), node)),
      [...short].map(([live, some]) => item(`short-${live}`, `${words[live]} (${some.length})`)),
      moves.length > 0 && [item("to-move", "still to move"), item("moved", "copied")],
    ),
    h(
      "p.note",
      "The wide track is the owner, the narrow ones are the other replicas.",
      short.size > 0 && " Pale: the node does not answer.",
      !isFew && " Only the nodes of the chosen partition have colours.",
    ),
  ];
}

function at(turn, radius) {
  const angle = 2 * Math.PI * turn;
  return `${(radius * Math.sin(angle)).toFixed(2)} ${(-radius * Math.cos(angle)).toFixed(2)}`;
}

function slice(partition, count, inner, outer) {
  const gap = Math.min(0.05 / count, 0.0004);
  const [from, to] = [partition / count + gap, (partition + 1) / count - gap];
  const arc = (radius, sweep, turn) =>
    `A${radius} ${radius} 0 ${Number(count === 1)} ${sweep} ${at(turn, radius)}`;
  return `M${at(from, outer)}${arc(outer, 1, to)}L${at(to, inner)}${arc(inner, 0, from)}Z`;
}
