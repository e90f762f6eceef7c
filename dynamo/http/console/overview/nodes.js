// The table of nodes, those in trouble first.

import { h, redraw } from "../lib/dom.js";
import { byName, clock, duration, latency, many, number, rate, size, sum } from "../lib/format.js";
import { columns, heading, meter, nodeState, prose, sign } from "../lib/widgets.js";

const ROWS_MAX = 12;
const ROWS_FOLDED = 8;

let showsAll = false;

/** The node whose details are shown. */
let opened = null;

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
        ["Node", "Version", "State"],
        ["Requests", "Holds replicas of", "Data", "Read p99", "Write p99", "Hints"],
      ),
      h(
        "tbody",
        shown.flatMap((one) => row(one, health)),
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
  const { node } = one;
  const isOpen = opened === node;
  const onclick = () => {
    opened = isOpen ? null : node;
    redraw();
  };
  return [
    h(
      "tr",
      { key: node },
      h("th", { scope: "row" }, h("button.link", { "aria-expanded": `${isOpen}`, onclick }, node)),
      h("td.muted.minor", one.version ?? "–"),
      h("td", nodeState(one, health.verdict) || sign("ok", "up")),
      one.vitals ? figures(one) : h("td.whole", { colspan: 6 }, absence(one, health)),
    ),
    isOpen && h("tr.details", h("td.whole", { colspan: 9 }, details(one))),
  ];
}

function details({ http, zone, version, vitals }) {
  const known = Object.entries({
    Address: http,
    Zone: zone,
    Version: version,
    Uptime: vitals?.uptime_s != null && duration(1000 * vitals.uptime_s),
    Data: vitals && size(vitals.held_bytes),
    "Free space": vitals && size(vitals.room_bytes),
  }).filter(([, value]) => value);
  return h(
    "dl",
    known.map(([name, value]) => h("div", h("dt.muted", name), h("dd", value))),
  );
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
    cell("hints", number(sum(vitals.hints, (kept) => kept.hints))),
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
