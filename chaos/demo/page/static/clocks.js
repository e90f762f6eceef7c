// Labels and compares the vector clocks that the nodes hold for the watched key.

export const copiesOf = ({ report }) => report?.copies ?? [];
const allEntries = (nodes) =>
  Object.values(nodes)
    .flatMap(copiesOf)
    .flatMap(({ clock }) => clock);

/**
 * A function that labels a dot. A node's own labels are unique only within one clock, so an actor
 * gets a suffix if its node has another actor in any clock on the page.
 */
export function dotLabeller(nodes) {
  const entries = allEntries(nodes);
  const owners = new Map(entries.filter(({ node }) => node).map((one) => [one.actor, one.node]));
  return ({ actor, name, counter }) => {
    const owner = owners.get(actor);
    const others = entries.filter((one) => one.actor !== actor && owners.get(one.actor) === owner);
    if (owner && !others.length) return `${owner}:${counter}`;
    const prefix = actor.slice(0, 4);
    const suffix = others.some((one) => one.actor.startsWith(prefix)) ? actor : prefix;
    return `${owner ?? name.split("#")[0]}#${suffix}:${counter}`;
  };
}

/** Whether a clock includes every write that any replica or hint has seen. */
export function includesAll(nodes, clock) {
  const isSeen = (dot) =>
    clock.some((one) => one.actor === dot.actor && one.counter >= dot.counter);
  return allEntries(nodes).every(isSeen);
}

/** Whether another replica or a hint has a write that this node's replica has not seen. */
export function isStale(nodes, name) {
  if (!nodes[name].report) return false;
  return !includesAll(nodes, copiesOf(nodes[name]).find((copy) => !copy.hint_for)?.clock ?? []);
}
