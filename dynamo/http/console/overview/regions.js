// Other regions: how far each is behind, and what is shared with them.

import { answer } from "../lib/answers.js";
import { h } from "../lib/dom.js";
import { duration, listed, many, number, size } from "../lib/format.js";
import { card, facts, prose, sign } from "../lib/widgets.js";

export function regionsCard(health) {
  // A restored cluster has no name, but refuses writes to what its original shared.
  const isRegion = health.nodes.some(
    ({ vitals }) => vitals?.regions?.name || vitals?.regions?.fenced?.length,
  );
  return isRegion && card("Regions", answer("/admin/regions", { everyS: 5 }), regions);
}

function regions({ name, regions, shares, fenced }) {
  const others = regions.filter((one) => one.state !== "removed");
  const refusals = fenced.map((reason) => h("p", sign("bad", prose(reason))));
  if (!name) return [h("h2", "This cluster was a region"), refusals];
  return [
    h("h2", `This is ${name}, beside ${many(others.length, "other region")}`),
    refusals,
    facts(
      [
        ...others.map((one) => [`Region ${one.name}`, [standing(one), notes(ofRegion(one))]]),
        ...shares.map((one) => [shareName(one), [progress(one), notes(ofShare(one))]]),
      ],
      "sentences",
    ),
    h("p.note", `Writes within the lag would be lost if ${name} were lost for good.`),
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
  slow && `a key of ${size(slow.size_bytes)} in ${slow.bucket}: ${slow.problem || "on its way"}`,
  Math.abs(ahead) > 1000 &&
    `its clock is ${lag(Math.abs(ahead))} ${ahead > 0 ? "ahead" : "behind"}`,
];

const ofShare = ({ problem, deletes, other_deletes }) => [
  problem,
  other_deletes.length > 0
    ? `deletes ${deletes} here, but not in ${listed(other_deletes)}`
    : deletes === "win" && "deletes win",
];

const shareName = ({ bucket_type, bucket, among }) =>
  `${[bucket_type, bucket].filter(Boolean).join("/")} among ${listed(among)}`;

const progress = ({ stage, problem, keys_received, dead_keys }) =>
  `${problem ? "not agreed" : stage}, ${many(keys_received, "key")} received, ` +
  `${many(dead_keys, "deleted or expired key")} to be collected`;
