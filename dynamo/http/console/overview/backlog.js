// Pending background work: hints to deliver, replicas to repair, tombstones to collect.

import { answer, topology } from "../lib/answers.js";
import { h } from "../lib/dom.js";
import { clock, duration, listed, many, number, size, sum } from "../lib/format.js";
import { card, facts, isolated, meter, prose, without } from "../lib/widgets.js";

const ROWS_MAX = 6;
const INCOMPLETE_RETRY_S = 3;

const SETTLING = "Waiting for older messages to expire";

export function backlog(health, silent) {
  const heard = health.nodes.filter((one) => one.vitals);
  // A rebalance spans many epochs, and comparing all replicas in each one would slow it down.
  const stamp = health.moving.partitions ? "moving" : topology(health);
  // A node may have been slow or still starting during the comparison.
  const mayComplete = !health.moving.partitions && !health.verdict.away.length;
  const retryS = ({ incomplete }) => (incomplete && mayComplete ? INCOMPLETE_RETRY_S : Infinity);
  return h(
    "div.thirds",
    isolated("Hints", () => h("section", hints(heard, silent, health.verdict.stale_reads))),
    card("Replicas", answer("/admin/comparison", { everyS: 60, stamp, retryS }), (data) =>
      repair(data, heard, silent),
    ),
    card("Tombstones", answer("/admin/each/tombstones", { everyS: 15, stamp }), (data) =>
      tombstones(data, health.at_ms),
    ),
  );
}

function hints(nodes, silent, staleReads) {
  const count = (some) => sum(some, (kept) => kept.hints);
  const all = nodes.flatMap((one) => one.vitals.hints).filter((kept) => kept.hints);
  if (!all.length) {
    return [
      h("h2", silent.length ? `Hints on ${listed(silent)} are unknown` : "No pending hints"),
      silent.length > 0 && h("p", `No report from ${listed(silent)}. The other nodes hold none.`),
      h(
        "p.note",
        "While a node is down, other nodes store its writes as hints and deliver them when it returns.",
      ),
    ];
  }
  const keepers = nodes
    .map((one) => [one.node, count(one.vitals.hints)])
    .filter(([, kept]) => kept)
    .sort((a, b) => b[1] - a[1]);
  const agesS = all.map((kept) => kept.oldest_age_s);
  const oldest = agesS.includes(null)
    ? "The age of the oldest hint is unknown."
    : `The oldest hint is ${duration(1000 * Math.max(...agesS))} old.`;
  return [
    h("h2", `${many(count(all), "hint")} pending for ${listed(all.map((kept) => kept.for))}`),
    h(
      "div.keepers",
      keepers
        .slice(0, ROWS_MAX)
        .map(([node, kept]) => [
          h("span", node),
          meter(kept / keepers[0][1]),
          h("span.num", number(kept)),
        ]),
    ),
    deliveryNotes(nodes)
      .slice(0, ROWS_MAX)
      .map((note) => h("p", note)),
    staleReads && h("p", prose(`${staleReads.sentence} ${staleReads.to_do}`)),
    h(
      "p.note",
      "A hint is a write that is stored for an unreachable node until it returns. ",
      `Hints use ${size(sum(all, (kept) => kept.bytes))} on ${many(keepers.length, "node")}. ${oldest}`,
    ),
    without(silent),
  ];
}

/** Rounds like the health status, so that the page does not show two different estimates. */
function estimate(seconds) {
  if (seconds < 90) return `${seconds} s`;
  return seconds < 5400 ? `${number(seconds / 60)} min` : `${(seconds / 3600).toFixed(1)} h`;
}

/** Stalled deliveries come first. The health status gives their causes and remedies. */
function deliveryNotes(nodes) {
  const rows = nodes.flatMap((one) =>
    one.vitals.hints
      .filter((kept) => kept.hints)
      .map((kept) => ({ ...kept, route: `from ${one.node} to ${kept.for}` })),
  );
  const stalled = rows.filter((row) => row.stall_cause);
  const slow = rows.filter((row) => row.slow_link && !row.stall_cause);
  return [
    ...stalled.map(({ route }) => `Delivery ${route} has stalled.`),
    ...slow.map(({ route, slow_link: { bytes_per_s, left_s } }) => {
      const left = left_s ? `about ${estimate(left_s)} left` : "the time left is unknown";
      return `Slow link ${route}: ${size(bytes_per_s)}/s; ${left}.`;
    }),
  ];
}

function comparisonTitle(equal, incomplete, different) {
  if (different) return `Replicas differ in ${many(different, "ring partition")}`;
  if (!equal) return "Replicas could not be fully compared";
  if (!incomplete) return "All replicas are in sync";
  return `Only ${number(equal)} of ${many(equal + incomplete, "ring partition")} could be fully compared`;
}

function repair({ equal, incomplete, different, at_ms }, nodes, silent) {
  const repaired = number(sum(nodes, (one) => one.vitals.keys_repaired));
  return [
    h("h2", comparisonTitle(equal, incomplete, different)),
    facts([
      ["Ring partitions in sync", number(equal)],
      ["Not fully compared", number(incomplete)],
      ["Out of sync", number(different)],
      ["Keys repaired since startup", silent.length ? `at least ${repaired}` : repaired],
    ]),
    h("p.note", `Compared at ${clock(at_ms)} UTC.`),
  ];
}

function tombstones(each, nowMs) {
  const silent = Object.keys(each).filter((node) => !each[node]);
  const reports = Object.values(each).filter(Boolean);
  const owned = sum(reports, (report) => report.owned);
  const held = sum(reports, (report) => report.held);
  const reasons = new Map();
  for (const { reason, count } of reports.flatMap((report) => report.waits)) {
    reasons.set(reason, (reasons.get(reason) ?? 0) + count);
  }
  const rows = [...reasons]
    .sort((a, b) => b[1] - a[1])
    .slice(0, ROWS_MAX)
    .map(([reason, count]) => [reason === "settling" ? SETTLING : prose(reason), number(count)]);
  const oldestMs = Math.min(...reports.map((report) => report.oldest_ms ?? Infinity));
  if (oldestMs < Infinity) rows.push(["Oldest", duration(nowMs - oldestMs)]);
  const expiredKeys = reports.map((report) => report.expired).filter((one) => one.keys);
  const found =
    (owned && many(owned, "tombstone")) ||
    (held && "Some tombstones") ||
    (expiredKeys.length && "Expired keys") ||
    (!silent.length && "No tombstones");
  return [
    h("h2", found ? `${found} awaiting collection` : `Tombstones on ${listed(silent)} are unknown`),
    owned > 0 && facts(rows),
    expired(expiredKeys),
    h(
      "p.note",
      "A delete leaves a tombstone, which is kept until every node confirms that it has no older value.",
    ),
    without(silent),
  ];
}

function expired(ofNodes) {
  const copies = many(
    sum(ofNodes, (one) => one.keys),
    "replica of an expired key is",
    "replicas of expired keys are",
  );
  const obstacle = ofNodes.find((one) => one.obstacle)?.obstacle;
  const text = `${copies} awaiting collection (${size(sum(ofNodes, (one) => one.bytes))})`;
  return ofNodes.length > 0 && h("p", obstacle ? prose(`${text}: ${obstacle}.`) : `${text}.`);
}
