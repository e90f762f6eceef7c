// Nodes by the machines that they share.

import { byName } from "./format.js";

/** Groups `{ machine, nodes }`, by name. A node that is a machine by itself has no `machine`. */
export function byMachine(nodes) {
  const sorted = nodes.toSorted((a, b) => byName(a.node, b.node));
  return [...Map.groupBy(sorted, (one) => one.machine || one.node)]
    .sort(([a], [b]) => byName(a, b))
    .map(([, nodes]) => ({ machine: nodes[0].machine, nodes }));
}
