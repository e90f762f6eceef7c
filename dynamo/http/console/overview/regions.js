// The replication lag of each linked region, and the replicated buckets.

import { answer } from "../lib/answers.js";
import { h } from "../lib/dom.js";
import { duration, listed, many, number, size } from "../lib/format.js";
import { card, facts, prose, sign, without } from "../lib/widgets.js";

export function regionsCard(health) {
  // A restored cluster has no region name, but rejects requests for previously replicated buckets.
  const isRegion = health.nodes.some(
    ({ vitals }) => vitals?.regions?.name || vitals?.regions?.fenced?.length,
  );
  return isRegion && card("Regions", answer("/admin/regions", { everyS: 5 }), regions);
}

function regions({ name, regions, shares, fenced, silent }) {
  const others = regions.filter((one) => one.state !== "removed");
  const refusals = fenced.map((reason) => h("p", sign("bad", prose(reason))));
  if (!name) return [h("h2", "This cluster is no longer a region"), refusals];
  return [
    h("h2", `Region ${name}, linked to ${many(others.length, "other region")}`),
    refusals,
    facts(
      [
        ...others.map((one) => [`Region ${one.name}`, [standing(one), notes(ofRegion(one))]]),
        ...shares.map((one) => [shareName(one), [progress(one), notes(ofShare(one))]]),
      ],
      "sentences",
    ),
    h(
      "p.note",
      `If ${name} fails permanently, writes that have not been replicated yet will be lost.`,
    ),
    without(silent),
  ];
}

function standing({ state, problem, lag_ms, queued_keys }) {
  const queued = `${many(queued_keys, "key")} queued`;
  return `${problem ? "unreachable" : state}, lag ${lag(lag_ms)}, ${queued}`;
}

function lag(ms) {
  if (ms == null) return "unknown";
  return ms < 1000 ? `${number(ms)} ms` : duration(ms);
}

const notes = (texts) => texts.filter(Boolean).map((text) => h("div.muted", prose(text)));

const ofRegion = ({ problem, waits_for, slow_key: slow, clock_ahead_ms: ahead }) => [
  problem,
  waits_for,
  slow &&
    `slow key (${size(slow.size_bytes)}) in ${slow.bucket}: ${slow.problem || "transfer in progress"}`,
  Math.abs(ahead) > 1000 && `clock is ${lag(Math.abs(ahead))} ${ahead > 0 ? "ahead" : "behind"}`,
];

const ofShare = ({ problem, deletes, other_deletes }) => [
  problem,
  other_deletes.length > 0
    ? `delete policy is "${deletes}" here, but differs in ${listed(other_deletes)}`
    : deletes === "win" && "deletes win",
];

const shareName = ({ bucket_type, bucket, among }) =>
  `${[bucket_type, bucket].filter(Boolean).join("/")} (${listed(among)})`;

const progress = ({ stage, problem, keys_received, dead_keys }) =>
  `${problem ? "configuration mismatch" : stage}, ${many(keys_received, "key")} received, ` +
  `${many(dead_keys, "deleted or expired key")} awaiting collection`;
