// Other regions: how far each is behind, and what is shared with them.

import { answer } from "../lib/answers.js";
import { h } from "../lib/dom.js";
import { duration, listed, many, number } from "../lib/format.js";
import { card, facts, prose } from "../lib/widgets.js";

export function regionsCard(health) {
  const isRegion = health.nodes.some((one) => one.vitals?.regions?.name);
  return isRegion && card("Regions", answer("/admin/regions", { everyS: 5 }), regions);
}

function regions({ name, regions, shares }) {
  const others = regions.filter((one) => one.state !== "removed");
  return [
    h("h2", `This is ${name}, beside ${many(others.length, "other region")}`),
    facts(
      [
        ...others.map((one) => [`Region ${one.name}`, [standing(one), reason(one)]]),
        ...shares.map((one) => [shareName(one), [progress(one), reason(one)]]),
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

const reason = ({ problem }) => problem && h("div.muted", prose(problem));

const shareName = ({ bucket_type, bucket, among }) =>
  `${[bucket_type, bucket].filter(Boolean).join("/")} among ${listed(among)}`;

const progress = ({ stage, problem, keys_received, dead_keys }) =>
  `${problem ? "not agreed" : stage}, ${many(keys_received, "key")} received, ` +
  `${many(dead_keys, "deleted or expired key")} to be collected`;
