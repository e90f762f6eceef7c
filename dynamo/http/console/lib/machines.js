// Groups nodes by machine.

import { byName } from "./format.js";

/** Returns `{ machine, nodes }` groups, sorted by name. A standalone node has no `machine`. */
export function byMachine(nodes) {
  const sorted = nodes.toSorted((a, b) => byName(a.node, b.node));
  return [...Map.groupBy(sorted, (one) => one.machine || one.node)]
    .sort(([a], [b]) => byName(a, b))
    .map(([, nodes]) => ({ machine: nodes[0].machine, nodes }));
}
