// Parts that several panels share: node colours, controls, and queries on the cluster state.

import { h, redraw } from "../console/lib/dom.js";
import { commands, run, view } from "./demo.js";

/** Red and amber come last, since they also mean cuts and hints. */
const HUES = [250, 150, 310, 200, 110, 350, 280, 175, 225, 130, 60, 20];

/** The style that gives an element the colour of a node. */
export const colour = (node) => `--hue: ${HUES[(node.slice(1) - 1) % HUES.length] ?? 0}`;

export const chip = (node, text = node) => h("span.chip", { style: colour(node) }, text);

/** A button that runs `work`. It is disabled while a command runs, but keeps the focus. */
export const button = (text, work, props) =>
  h(
    "button",
    {
      type: "button",
      "aria-disabled": commands.running > 0 && "true",
      onclick: () => commands.running || run(work),
      ...props,
    },
    text,
  );

/** The buttons that switch the left panel between the ring and the sequence diagram. */
export const viewTabs = () =>
  h(
    "div.tabs",
    { role: "group", "aria-label": "View" },
    ["Ring", "Request"].map((name) =>
      h(
        "button",
        {
          type: "button",
          "aria-pressed": `${view.name === name}`,
          onclick: () => ((view.name = name), redraw()),
        },
        name,
      ),
    ),
  );

export const select = (name, options, chosen, choose) =>
  h(
    "label",
    name,
    h(
      "select",
      { onchange: (event) => choose(event.target.value, event.target) },
      // A new element, because the attribute has no effect on an option that was once picked.
      options.map((one) =>
        h("option", { key: `${one} ${one === chosen}`, selected: one === chosen }, one),
      ),
    ),
  );

/** A node's role for the watched key. A stand-in is a node that holds a hint for the key. */
export function role({ place, nodes }, node) {
  if (place?.primaries.some((holder) => holder.node === node)) return "primary";
  return nodes[node].report?.copies.some((copy) => copy.hint_for) ? "stand-in" : "";
}

/** The nodes in two sides, the first of which has `count`. */
export function twoSides(state, count) {
  const names = Object.keys(state.nodes);
  return [names.slice(0, count), names.slice(count)];
}
