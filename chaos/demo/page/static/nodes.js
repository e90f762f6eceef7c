// A row for each node: its replica or hints of the watched key, its view of its peers, and gossip.

import { h } from "../console/lib/dom.js";
import { byName, duration, listed } from "../console/lib/format.js";
import { columns, sign } from "../console/lib/widgets.js";
import { dotLabeller, isStale } from "./clocks.js";
import { verb } from "./demo.js";
import { hasLearned, lastChange } from "./gossip.js";
import { keyBar } from "./key.js";
import { button, chip, colour, role } from "./parts.js";

const OPINIONS = { up: "up", suspect: "suspected", down: "down" };
const FAULTS = ["kill", "pause", "wipe", "fill-disk", "throttle", "delay"];
const MECHANISMS = {
  hinted_handoff: "Hinted handoff",
  read_repair: "Read repair",
  anti_entropy: "Anti-entropy",
  hints_before_reads: "Hints before reads",
};

export function nodesPanel(state) {
  const names = state.groups.flat();
  const change = lastChange(state.nodes);
  const titles = ["Node", "Value and dot", "Vector clock", "Peers up", "Gossip"];
  return h(
    "section.nodes",
    keyBar(state),
    h(
      "div.rows",
      { style: `--rows: ${names.length}` },
      h(
        "table",
        columns([...titles, h("span.unseen", "Faults")]),
        state.groups.map((group, index) =>
          h(
            "tbody",
            { class: state.groups.length > 1 && `side-${index % 3}` },
            group.map((name) => row(state, name, change)),
          ),
        ),
      ),
    ),
    h(
      "div.bar",
      Object.entries(state.switches).map(repairSwitch),
      change &&
        h(
          "p.change",
          `Last gossip, ${duration(Date.now() - change.atMs)} ago: `,
          h("bdi", change.text),
        ),
    ),
  );
}

function repairSwitch([name, isEnabled]) {
  const toggle = () => verb(isEnabled ? "disable" : "enable", name);
  return button(MECHANISMS[name], toggle, { role: "switch", "aria-checked": `${isEnabled}` });
}

/** A node's faults are in a popover, which the table's scroll area cannot clip. */
function faultMenu(name, { state, faults }) {
  const id = `faults-${name}`;
  const action = (text, command, props) =>
    button(text, () => verb(...command.split(" ")), { "aria-label": command, ...props });
  const item = (text, command = text) =>
    action(text, command, { popovertarget: id, popovertargetaction: "hide" });
  const isServing = state === "serving";
  const items = [
    ...(isServing ? FAULTS : []).map((kind) => item(kind, `${kind} ${name}`)),
    ...faults.map((fault) => item(`heal ${fault}`)),
  ];
  const position = ({ currentTarget }) => {
    const { right, bottom } = currentTarget.getBoundingClientRect();
    const place = { left: `${right + scrollX}px`, top: `${bottom + scrollY}px` };
    Object.assign(document.getElementById(id).style, place);
  };
  const opener = { type: "button", popovertarget: id, "aria-label": `Faults of ${name}` };
  return [
    !isServing && action("start", `start ${name}`),
    items.length > 0 && [
      h("button", { ...opener, onclick: position }, "Faults ▾"),
      h("span.menu", { id, popover: true }, items),
    ],
  ];
}

function row(state, name, change) {
  const { report, absence, has_bad_disk } = state.nodes[name];
  const remark = has_bad_disk ? sign("bad", "bad disk") : role(state, name);
  const stale = role(state, name) === "primary" && isStale(state.nodes, name);
  return h(
    "tr",
    { key: name },
    h("th", { scope: "row" }, chip(name), " ", h("small", remark, stale && sign("warn", "stale"))),
    report
      ? [
          copies(report.copies, dotLabeller(state.nodes)),
          h("td.beliefs", beliefs(report.gossip, state.groups.flat())),
          h("td.learned", change && learned(report.gossip, change)),
        ]
      : h("td", { colspan: 4 }, sign("bad", absence), " – contents not known"),
    h("td.num", faultMenu(name, state.nodes[name])),
  );
}

/** The cells for values and clocks. A replica and the hints that equal it share a line. */
function copies(all, label) {
  const dot = (one) => chip(one.node ?? "?", label(one));
  const byDot = (one, other) => byName(label(one), label(other));
  const sibling = (one) =>
    h("span.sibling", one.text === null ? h("i", "deleted") : h("bdi", one.text), dot(one.dot));
  const alike = [
    ...Map.groupBy(all, ({ values, clock }) => JSON.stringify([values, clock])).values(),
  ];
  const values = (same) => {
    const targets = same.flatMap((copy) => copy.hint_for ?? []);
    return h(
      "div",
      same[0].values.toSorted((one, other) => byDot(one.dot, other.dot)).map(sibling),
      same[0].more > 0 && h("small", `and ${same[0].more} more`),
      targets.length > 0 && h("small.hint", `✉ for ${listed(targets)}`),
    );
  };
  return [
    h("td.values", alike.length ? alike.map(values) : h("span.muted", "–")),
    h(
      "td.clock",
      alike.map(([copy]) => h("div", copy.clock.toSorted(byDot).map(dot))),
    ),
  ];
}

function beliefs({ members }, names) {
  return names.map((name) => {
    const opinion = OPINIONS[members.find(({ node }) => node === name)?.opinion] ?? "unknown";
    const title = `${name} ${opinion}`;
    return h(
      `span.chip.${opinion}`,
      { role: "img", title, "aria-label": title, style: colour(name) },
      { up: name.slice(1), unknown: "?" }[opinion] ?? "✕",
    );
  });
}

function learned(gossip, change) {
  const own = gossip.changes.find(({ id }) => id === change.id);
  if (!own) return hasLearned(gossip, change) ? "received" : sign("warn", "not yet");
  if (!change.hasOrigin) return "received";
  const afterMs = own.learned_at_ms - change.atMs;
  if (!afterMs && !own.learned_from) return "first";
  const after = afterMs < 1000 ? `${afterMs} ms` : duration(afterMs);
  return [`+${after}`, own.learned_from && h("small", ` from ${own.learned_from}`)];
}
