// The overview: the health status, followed by the data on which it is based.

import { answer, askAgain, topology } from "../lib/answers.js";
import { confirmChange } from "../lib/confirm.js";
import { h } from "../lib/dom.js";
import { clock, listed, many } from "../lib/format.js";
import { encode } from "../lib/names.js";
import { card, isolated, prose, sign } from "../lib/widgets.js";
import { moveCard } from "../ring/moves.js";
import { backlog } from "./backlog.js";
import { charts } from "./charts.js";
import { hiddenWritesCard } from "./hidden.js";
import { nodeTable } from "./nodes.js";
import { regionsCard } from "./regions.js";

export function overviewView(page) {
  const { health } = page;
  const stamp = topology(health);
  const moving = health.moving.partitions > 0 && answer("/admin/moves", { everyS: 4, stamp });
  const silent = health.nodes.filter((one) => !one.vitals).map((one) => one.node);
  return [
    isolated("Health status", () => verdictCard(page)),
    hiddenWritesCard(health),
    moving && card("Rebalancing", moving, moveCard),
    isolated("Nodes", () => nodeTable(health)),
    regionsCard(health),
    charts(health),
    backlog(health, silent),
    h(
      "p.note",
      "Concurrent writes to a key are kept as siblings, which this page does not count. ",
      h("a", { href: "#keys/conflicts" }, "Find keys with conflicts"),
    ),
  ];
}

function verdictCard({ health, isOld, mayWrite }) {
  const { verdict } = health;
  const question = (text, ...reply) => h("div", h("dt", text), h("dd", reply));
  const gone = mayWrite && !isOld && health.nodes.find((one) => one.node === verdict.removable);
  const isIdle = verdict.to_do === "Nothing." && !verdict.presses;
  const exposed = health.nodes.filter((one) => one.vitals?.is_unprotected).map((one) => one.node);
  return h(
    `section.state.${verdict.tone}`,
    h(
      "p.meaning",
      { "aria-live": "polite" },
      sign(verdict.tone, isOld && `At ${clock(health.at_ms)} UTC: `, verdict.meaning),
    ),
    headline(verdict.sentence),
    viewpoint(health),
    verdict.live.slice(0, -1).some(Boolean) && replicaBar(verdict.live),
    h(
      "dl.questions",
      question(
        "Are clients affected?",
        prose(verdict.clients),
        " ",
        h("span.muted", prose(verdict.unknown)),
      ),
      verdict.next_failure &&
        question("What if there is another failure?", prose(verdict.next_failure)),
      !isIdle && [
        question("Can it wait?", prose(verdict.can_wait)),
        question(
          "What to do",
          prose(verdict.to_do),
          gone && [
            ` If ${gone.node} is permanently lost, `,
            h("button.link", { onclick: () => remove(gone) }, `remove ${gone.node}`),
            ".",
          ],
        ),
      ],
    ),
    verdict.also.length > 0 && h("ul.also", verdict.also.map(finding)),
    exposed.length > 0 &&
      h(
        "p.note",
        `Other machines can connect to ${listed(exposed)} without credentials or a certificate; `,
        "see docs/operate/security.md.",
      ),
  );
}

/** One node cannot distinguish a stopped peer from a peer on the other side of a partition. */
function viewpoint(health) {
  const unreached = health.nodes.filter((one) => one.opinion !== "up").map((one) => one.node);
  const text =
    `This is the view from ${health.node}, which cannot reach ${listed(unreached)}. ` +
    "During a network partition, nodes that appear to be down may still be serving clients.";
  return unreached.length > 0 && h("p.note", text);
}

/** Show the cause in large type, and the details after the colon in small type. */
function headline(sentence) {
  const [, cause, figures] = /^([^`]*?): (.*)$/.exec(sentence) ?? [null, sentence];
  return h("h1", prose(cause), figures && [h("span.unseen", ": "), h("small", prose(figures))]);
}

const finding = ({ tone, sentence, to_do, caused_by }) =>
  caused_by
    ? h("li", sign(tone, "Same cause: ", prose(sentence)))
    : h("li", sign(tone, prose(sentence)), tone !== "ok" && [" ", prose(to_do)]);

function replicaBar(live) {
  const n = live.length - 1;
  const groups = live
    .map((count, replicas) => ({
      count,
      replicas,
      look: `i.live-${replicas === n ? "all" : Math.min(replicas, 2)}`,
    }))
    .filter((group) => group.count)
    .reverse();
  return [
    h(
      "div.replica-bar",
      groups.map(({ look, count }) => h(look, { style: `flex: ${count}` })),
    ),
    h(
      "ul.legend",
      groups.map(({ look, count, replicas }) =>
        h(
          "li",
          h(look),
          `${many(count, "ring partition")} with ${replicas} of ${many(n, "replica")} available`,
        ),
      ),
    ),
  ];
}

function remove({ node, partitions }) {
  confirmChange(`Permanently remove ${node}?`, () => ({
    explanation: h(
      "p",
      `Other nodes will take over its ${many(partitions, "ring partition")} and copy the data from the remaining replicas. `,
      `Writes stored only on ${node} will be lost, and its name can never be reused. `,
      "If the node can be recovered, cancel and restart it instead.",
    ),
    requests: [{ method: "DELETE", path: `/admin/members/${encode(node)}` }],
    action: `Remove ${node}`,
    isDangerous: true,
    word: node,
    onDone() {
      askAgain("/admin/health");
      return `Removed ${node}.`;
    },
  }));
}
