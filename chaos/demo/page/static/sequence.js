// Draws the sequence diagram of a Get or Put. `sequence.py` derives its steps from the request trace.

import { h, redraw } from "../console/lib/dom.js";
import { view } from "./demo.js";
import { chip } from "./parts.js";

const CLIENT = "client";

/** In a larger cluster, only the nodes that took part in the request get a lane. */
const LANES_MAX = 7;

let showsText = false;

export function sequencePanel() {
  const request = view.requests[view.index];
  return h(
    "div.sequence",
    request
      ? [
          controls(),
          h("h2", h("bdi", request.title)),
          h(
            "div.scroll",
            { key: request.id, tabindex: 0, role: "group", "aria-label": "Messages" },
            !showsText && drawing(request),
            textAlternative(request.diagram),
          ),
          h(
            "p.footnote",
            "Time runs downwards. This request was traced, so it waited for the remaining replies.",
            " An untraced request responds once it has a quorum and a result.",
          ),
        ]
      : h("p.empty", "Click Get or Put, or start the tour, to see the messages behind a request."),
  );
}

function controls() {
  const control = (text, change, props) =>
    h("button", { type: "button", onclick: () => (change(), redraw()), ...props }, text);
  const last = view.requests.length - 1;
  const move = (by) => () => (view.index = Math.min(Math.max(view.index + by, 0), last));
  return h(
    "div.history",
    control("‹", move(-1), { "aria-label": "Previous request" }),
    h("span.muted", `${view.index + 1} of ${last + 1}`),
    control("›", move(1), { "aria-label": "Next request" }),
    control("As text", () => (showsText = !showsText), { "aria-pressed": `${showsText}` }),
  );
}

const textAlternative = ({ steps }) =>
  h(
    "ol.transcript",
    { class: !showsText && "unseen" },
    steps.map(({ text, took }) => h("li", h("bdi", text), took && h("span.muted", ` (${took})`))),
  );

/** The lanes of each side of the partition. The client is on the same side as its node. */
function lanesBySide({ groups, node, diagram }) {
  const involved = new Set(diagram.steps.flatMap((step) => step.path));
  const known = groups.flat();
  const isShown = (name) => known.length <= LANES_MAX || involved.has(name);
  const sides = groups.map((group) => [
    ...(group.includes(node) ? [CLIENT] : []),
    ...group.filter(isShown),
  ]);
  // A node may have joined or left during the request.
  sides[0].push(...[...involved].filter((name) => !sides.flat().includes(name)));
  return sides;
}

function drawing(request) {
  const { steps, roles, coordinators } = request.diagram;
  const sides = lanesBySide(request);
  const lanes = sides.flat();
  const position = (name) => (lanes.indexOf(name) + 0.5) / lanes.length;
  // A loop points away from the edge of the diagram and from the partition.
  const isAtRightEdge = (name) => sides.some((names) => names.length > 2 && names.at(-1) === name);
  const loopSide = (name) => (isAtRightEdge(name) || position(name) > 0.7 ? "before" : "after");
  const lane = (name) =>
    h(
      "div.lane",
      { "data-lane": name, class: coordinators.includes(name) && "coordinator" },
      name === CLIENT ? h("span.chip.user", "Client") : chip(name),
      h("small", roles[name]),
      h("small", coordinators.includes(name) && h("b", "coordinator")),
      h("i"),
    );
  const side = (names, index) =>
    names.length > 0 &&
    h(
      "div.band",
      { class: sides.length > 1 && `side-${index % 3}`, style: `flex-grow: ${names.length}` },
      names.map(lane),
    );
  return h(
    "div.diagram",
    {
      role: "img",
      "aria-label": `Sequence diagram of ${request.title}. Its steps are listed below.`,
      style: `--lanes: ${lanes.length}`,
    },
    h("div.bands", sides.map(side)),
    steps.map((step, index) =>
      h(
        `div.step.${step.kind}`,
        { title: step.text, style: `--index: ${index}` },
        shapes(step, step.path.map(position), loopSide(step.path[0])),
      ),
    ),
  );
}

/** The contents of one row. `points` are the positions of the step's lanes, from 0 to 1. */
function shapes({ kind, label, took }, points, side) {
  const text = (at, look) =>
    h(
      "span.label",
      { class: look, style: `--at: ${at}` },
      h("bdi", label),
      took && h("small", ` ${took}`),
    );
  if (!points.length) return text(0.5);
  if (kind === "skipped")
    return points.map((at) => [text(at), h("span.cross", { style: `--at: ${at}` }, "✕")]);
  const [first, last] = [points[0], points.at(-1)];
  if (points.length === 2 && first === last) {
    return [h(`span.loop.${side}`, { style: `--at: ${first}` }), text(first, side)];
  }
  const arrows = points.slice(1).map((to, hop) =>
    h(`span.arrow.${to < points[hop] ? "leftward" : "rightward"}`, {
      style: `--at: ${Math.min(points[hop], to)}; --length: ${Math.abs(to - points[hop])}; --hop: ${hop}`,
    }),
  );
  const middle = (Math.min(...points) + Math.max(...points)) / 2;
  return [
    arrows,
    text(middle),
    kind === "missing" && h("span.cross", { style: `--at: ${middle}` }, "✕"),
  ];
}
