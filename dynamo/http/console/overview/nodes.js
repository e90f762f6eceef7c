// The node table, with unhealthy nodes first. Nodes that share a machine are grouped under its row.

import { h, redraw } from "../lib/dom.js";
import { clock, duration, latency, listed, many, number, rate, size, sum } from "../lib/format.js";
import { byMachine } from "../lib/machines.js";
import { columns, heading, meter, nodeState, prose, sign } from "../lib/widgets.js";

const ROWS_MAX = 12;
const ROWS_FOLDED = 8;

const FIGURES = [
  "Requests",
  "CPU",
  "Loop lag",
  "Memory",
  "Ring partitions",
  "Data",
  "Read p99",
  "Write p99",
  "Hints",
];

/** Receiving nodes are healthy and may be collapsed: when one node leaves, all others receive. */
const RANKS = { silent: 0, trouble: 1, receiving: 2, member: 3, gateway: 3 };

let showsAll = false;

/** The nodes and machines that the user has expanded or collapsed. */
const toggled = new Set();

function rank({ node, state, vitals }, verdict) {
  if (!vitals) return RANKS.silent;
  return Object.hasOwn(verdict.troubles, node) ? RANKS.trouble : (RANKS[state] ?? RANKS.trouble);
}

export function nodeTable(health) {
  const { nodes, verdict } = health;
  const worst = (group) => Math.min(...group.nodes.map((one) => rank(one, verdict)));
  const groups = byMachine(nodes).sort((a, b) => worst(a) - worst(b));
  const folds = groups.length > ROWS_MAX;
  const shown = groups.filter(
    (group, at) => showsAll || !folds || at < ROWS_FOLDED || worst(group) <= RANKS.trouble,
  );
  const hasMachines = groups.some((group) => group.machine);
  const evicted = sum(nodes, (one) => one.vitals?.evicted_keys ?? 0);
  const toggle = () => {
    showsAll = !showsAll;
    redraw();
  };
  return h(
    "section",
    heading(title(nodes, verdict), [
      `Feature level ${health.level}. `,
      "Metrics cover the last minute.",
    ]),
    h(
      "table.stacking",
      columns([hasMachines ? "Machine / node" : "Node", "Version", "State"], FIGURES),
      h(
        "tbody",
        shown.flatMap((group) =>
          group.machine ? machineRows(group, health) : nodeRows(group.nodes[0], health),
        ),
      ),
    ),
    evicted > 0 &&
      h(
        "p.note",
        nodes.some((one) => !one.vitals) && "At least ",
        `${many(evicted, "key was", "keys were")} evicted to free space since the nodes started.`,
      ),
    health.can_upgrade &&
      h(
        "p.note",
        prose(
          "All nodes support a higher feature level. Run `dynamo cluster upgrade` to enable the new features.",
        ),
      ),
    folds &&
      h(
        "div.actions",
        h(
          "button",
          { onclick: toggle },
          showsAll
            ? "Show fewer"
            : `Show all ${groups.length} ${hasMachines ? "machines" : "nodes"}`,
        ),
      ),
  );
}

function title(nodes, { away }) {
  const all = nodes.length;
  const up = all - away.length;
  const unreached = nodes.flatMap((one) => one.vitals?.unreached ?? []);
  if (unreached.some((node) => !away.includes(node)))
    return `${up} of ${all} nodes are running, but some cannot reach each other`;
  if (up < all) return `${up} of ${all} nodes ${up === 1 ? "is" : "are"} up`;
  return all === 1 ? "1 node is up" : `All ${all} nodes are up`;
}

function opener(id, text, isOpen) {
  const onclick = () => {
    if (!toggled.delete(id)) toggled.add(id);
    redraw();
  };
  return h(
    "th",
    { scope: "row" },
    h("button.link", { "aria-expanded": `${isOpen}`, onclick }, text),
  );
}

/** A collapsed machine still shows its unhealthy nodes, unless the whole machine is down. */
function machineRows({ machine, nodes }, health) {
  const id = `@${machine}`;
  const isFew = health.nodes.length <= ROWS_MAX;
  const isOpen = toggled.has(id) !== isFew;
  const up = nodes.filter((one) => !health.verdict.away.includes(one.node)).length;
  const silent = nodes.filter((one) => !one.vitals).map((one) => one.node);
  const isPartial = silent.length > 0 && silent.length < nodes.length;
  const state =
    up === nodes.length
      ? sign("ok", `${many(up, "node")} up`)
      : sign(
          up ? "warn" : "bad",
          up ? `${up} of ${nodes.length} up` : `${many(nodes.length, "node")} down`,
        );
  const isShown = (one) => isOpen || (up > 0 && rank(one, health.verdict) <= RANKS.trouble);
  return [
    h(
      "tr.machine",
      { key: id },
      opener(id, machine, isOpen),
      h("td.minor"),
      h("td", state, isPartial && h("div.muted", `figures exclude ${listed(silent)}`)),
      figures(nodes, health),
    ),
    ...nodes.filter(isShown).flatMap((one) => nodeRows(one, health)),
  ];
}

function nodeRows(one, health) {
  const { node } = one;
  const isOpen = toggled.has(node);
  return [
    h(
      "tr",
      { key: node, class: one.machine && "within" },
      opener(node, node, isOpen),
      h("td.muted.minor", one.version ?? "–"),
      h("td", nodeState(one, health.verdict) || sign("ok", "up")),
      figures([one], health),
    ),
    isOpen &&
      h(
        "tr.details",
        { key: `${node} ` },
        h("td.whole", { colspan: 3 + FIGURES.length }, details(one)),
      ),
  ];
}

function details({ http, zone, machine, version, vitals }) {
  const known = Object.entries({
    Address: http,
    Zone: zone,
    Machine: machine,
    Version: version,
    Uptime: vitals && duration(1000 * vitals.uptime_s),
    Keys: vitals && (vitals.keys == null ? "still being counted" : number(vitals.keys)),
    "Evicted keys": vitals && number(vitals.evicted_keys),
    Data: vitals && size(vitals.held_bytes),
    "Free space": vitals && size(vitals.room_bytes),
  }).filter(([, value]) => value);
  return h(
    "dl",
    known.map(([name, value]) => h("div", h("dt.muted", name), h("dd", value))),
  );
}

/** The metrics of a node or machine. Nodes may share a disk, so free space is not summed. */
function figures(nodes, health) {
  const all = nodes.map((one) => one.vitals).filter(Boolean);
  if (!all.length) return h("td.whole", { colspan: FIGURES.length }, absence(nodes, health));
  const held = sum(all, (vitals) => vitals.held_bytes);
  const whole = held + Math.min(...all.map((vitals) => vitals.room_bytes));
  const p99 = (field) => {
    const ms = Math.max(...all.map((vitals) => vitals.latencies[field]));
    return ms ? latency(ms) : "–";
  };
  // A node may be unable to measure its CPU or memory usage.
  const total = (field, show) =>
    all.some((vitals) => vitals[field] == null) ? "–" : show(sum(all, (vitals) => vitals[field]));
  return [
    rate(sum(all, (vitals) => vitals.requests_s)),
    total("cpu_cores", (cores) => `${number(100 * cores)}%`),
    latency(Math.max(...all.map((vitals) => vitals.event_loop_lag_ms))),
    total("memory_bytes", size),
    number(sum(nodes, (one) => one.partitions)),
    [`${size(held)} of ${size(whole)}`, meter(held / (whole || 1))],
    p99("get_p99_ms"),
    p99("put_p99_ms"),
    number(sum(all, (vitals) => sum(vitals.hints, (kept) => kept.hints))),
  ].map((content, at) =>
    h(
      "td.num",
      { "data-name": FIGURES[at].replace(/^[A-Z](?=[a-z])/, (first) => first.toLowerCase()) },
      content,
    ),
  );
}

function absence(nodes, health) {
  if (nodes.some((one) => one.away_since_ms == null)) return "Timed out waiting for a report.";
  const sinceMs = Math.max(...nodes.map((one) => one.away_since_ms));
  const others = health.nodes.filter((one) => one.vitals && one.node !== health.node);
  const agreeing = others.filter(({ vitals }) =>
    nodes.every(({ node }) => vitals.unreached.includes(node)),
  );
  return [
    `unreachable for ${duration(health.at_ms - sinceMs)} (since ${clock(sinceMs)} UTC)`,
    others.length > 0 &&
      `, confirmed by ${agreeing.length} of ${many(others.length, "other node")}`,
  ];
}
