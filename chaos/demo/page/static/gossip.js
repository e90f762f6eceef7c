// Finds the latest change that gossip is spreading, and the nodes that have it.

/**
 * The newest change, with the time at which the first node had it, and the digests that hold it.
 * Unless it `hasOrigin`, the node that made it has not reported, so its delays are not known.
 */
export function lastChange(nodes) {
  const gossips = Object.values(nodes).flatMap(({ report }) => report?.gossip ?? []);
  const all = gossips.flatMap(({ changes, digest }) => changes.map((one) => ({ ...one, digest })));
  return [...Map.groupBy(all, (one) => one.id)]
    .map(([id, same]) => ({
      id,
      text: same[0].text,
      atMs: Math.min(...same.map((one) => one.learned_at_ms)),
      hasOrigin: same.some((one) => !one.learned_from),
      digests: same.map((one) => one.digest),
    }))
    .sort((one, other) => one.atMs - other.atMs)
    .at(-1);
}

/** A node that has restarted does not list the change, but has the digest of a node that does. */
export const hasLearned = ({ digest }, change) => change.digests.includes(digest);
