// The table of nodes, those in trouble first.

import { h, redraw } from "../lib/dom.js";
import { byName, clock, duration, latency, many, rate, size, sum } from "../lib/format.js";
import { columns, heading, meter, prose, sign } from "../lib/widgets.js";

const ROWS_MAX = 12;
const ROWS_FOLDED = 8;

let showsAll = false;

export function nodeTable(health) {
  const { nodes, verdict } = health;
  const rank = ({ node, state, vitals }) => {
    if (!vitals) return 0;
    // Receivers may be folded away: when one node leaves, all others receive.
    return Object.hasOwn(verdict.troubles, node) ? 1 : ({ receiving: 2, member: 3 }[state] ?? 1);
  };
  const sorted = nodes.toSorted((a, b) => rank(a) - rank(b) || byName(a.node, b.node));
  const folds = nodes.length > ROWS_MAX;
  const shown = sorted.filter((one, at) => showsAll || !folds || at < ROWS_FOLDED || rank(one) < 2);
  const toggle = () => {
    showsAll = !showsAll;
    redraw();
  };
  return h(
    "section",
    heading(
      title(nodes.length - verdict.away.length, nodes.length),
      `Cluster level ${health.level}. Figures of the last minute`,
    ),
    h(
      "table.stacking",
      columns(
        ["Node", "Zone", "Version", "State"],
        ["Requests", "Holds replicas of", "Data", "Read p99", "Write p99", "Keeps for others"],
      ),
      h(
        "tbody",
        shown.map((one) => row(one, health)),
      ),
    ),
    health.can_upgrade &&
      h(
        "p.note",
        prose("All nodes know a higher level: `dynamo cluster upgrade` switches new features on."),
      ),
    folds &&
      h(
        "div.actions",
        h(
          "button",
          { onclick: toggle },
          showsAll ? "Show fewer" : `Show all ${nodes.length} nodes`,
        ),
      ),
  );
}

function title(up, all) {
  if (up < all) return `${up} of ${all} nodes ${up === 1 ? "is" : "are"} up`;
  return all === 1 ? "1 node, up" : `All ${all} nodes are up`;
}

function row(one, health) {
  return h(
    "tr",
    { key: one.node },
    h("th", { scope: "row" }, one.node),
    h("td.muted.minor", one.zone || "none"),
    h("td.muted.minor", one.version ?? "unknown"),
    h("td", state(one, health.verdict)),
    one.vitals ? figures(one) : h("td.whole", { colspan: 6 }, absence(one, health)),
  );
}

function state({ node, opinion, state }, verdict) {
  if (verdict.away.includes(node)) return sign("bad", "down");
  if (opinion !== "up") return sign("warn", "no answer");
  if (Object.hasOwn(verdict.troubles, node)) return sign("warn", verdict.troubles[node]);
  return sign("ok", state === "member" ? "up" : state);
}

function figures({ partitions, vitals }) {
  const cell = (name, ...content) => h("td.num", { "data-name": name }, content);
  const { held_bytes: held, room_bytes: room, latencies } = vitals;
  const p99 = (ms) => (ms ? latency(ms) : "–");
  return [
    cell("requests", rate(vitals.requests_s)),
    cell("holds", many(partitions, "partition")),
    cell("data", `${size(held)} of ${size(held + room)}`, meter(held / (held + room || 1))),
    cell("read p99", p99(latencies.get_p99_ms)),
    cell("write p99", p99(latencies.put_p99_ms)),
    cell(
      "keeps",
      many(
        sum(vitals.hints, (kept) => kept.hints),
        "write",
      ),
    ),
  ];
}

function absence({ node, away_since_ms: sinceMs }, health) {
  if (sinceMs == null) return "Its figures are not known: it gave no report in time.";
  const heard = health.nodes.filter((one) => one.vitals);
  const others = heard.filter((one) => one.node !== health.node);
  const agreeing = others.filter((one) => one.vitals.unreached.includes(node));
  const hints = sum(
    heard.flatMap((one) => one.vitals.hints),
    (kept) => (kept.for === node ? kept.hints : 0),
  );
  return [
    `for ${duration(health.at_ms - sinceMs)}, since ${clock(sinceMs)} UTC`,
    others.length > 0 &&
      `; ${agreeing.length} of ${many(others.length, "other node says", "other nodes say")} so too`,
    `. ${many(hints, "write waits", "writes wait")} for it.`,
  ];
}
