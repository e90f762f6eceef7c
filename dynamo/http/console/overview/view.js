// Overview: the node's verdict first, then what it follows from.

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
  // The verdict says that the figures of these nodes are not known, so no card repeats it.
  const silent = health.nodes.filter((one) => !one.vitals).map((one) => one.node);
  return [
    isolated("Verdict", () => verdictCard(page)),
    hiddenWritesCard(health),
    moving && card("Moves", moving, moveCard),
    isolated("Nodes", () => nodeTable(health)),
    regionsCard(health),
    charts(health, silent),
    backlog(health, silent),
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
    verdict.live.slice(0, -1).some(Boolean) && replicaBar(verdict.live),
    h(
      "dl.questions",
      question(
        "Do clients notice?",
        prose(verdict.clients),
        " ",
        h("span.muted", prose(verdict.unknown)),
      ),
      verdict.next_failure && question("And after the next failure?", prose(verdict.next_failure)),
      !isIdle && [
        question("Can it wait?", prose(verdict.can_wait)),
        question(
          "What to do",
          prose(verdict.to_do),
          gone && [
            ` If ${gone.node} is gone for good, `,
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
        `Other machines reach ${listed(exposed)} without a login or certificate; `,
        "see docs/operate/security.md.",
      ),
  );
}

/** The cause is large, and the figures after its colon are not. */
function headline(sentence) {
  const [, cause, figures] = /^([^`]*?): (.*)$/.exec(sentence) ?? [null, sentence];
  return h("h1", prose(cause), figures && [h("span.unseen", ": "), h("small", prose(figures))]);
}

const finding = ({ tone, sentence, to_do }) =>
  h("li", sign(tone, prose(sentence)), tone !== "ok" && [" ", prose(to_do)]);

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
          `${many(count, "partition")} with ${replicas} of ${many(n, "replica")} live`,
        ),
      ),
    ),
  ];
}

function remove({ node, partitions }) {
  confirmChange({
    title: `Remove ${node} for good?`,
    explanation: h(
      "p",
      `Others take over its ${many(partitions, "partition")} and copy them from the replicas left. `,
      `Writes that only ${node} has are lost, and its name can never be used again. `,
      "If the node may come back, cancel and start it.",
    ),
    requests: [{ method: "DELETE", path: `/admin/members/${encode(node)}` }],
    action: `Remove ${node}`,
    isDangerous: true,
    word: node,
    onDone() {
      askAgain("/admin/health");
      return `${node} is removed.`;
    },
  });
}
