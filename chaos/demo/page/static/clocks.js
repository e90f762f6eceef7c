// Labels and compares the vector clocks that the nodes hold for the watched key.

const copiesOf = ({ report }) => report?.copies ?? [];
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

/** Whether another replica or a hint has a write that this node's replica has not seen. */
export function isStale(nodes, name) {
  if (!nodes[name].report) return false;
  const own = copiesOf(nodes[name]).find((copy) => !copy.hint_for)?.clock ?? [];
  const isSeen = (dot) => own.some((one) => one.actor === dot.actor && one.counter >= dot.counter);
  return !allEntries(nodes).every(isSeen);
}
