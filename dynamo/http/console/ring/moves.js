// The progress of the current rebalance, and anything that blocks it.

import { h } from "../lib/dom.js";
import { duration, listed, many, number, size } from "../lib/format.js";
import { meter, prose, sign } from "../lib/widgets.js";

const VERBS = {
  joining: ["is joining", "are joining"],
  leaving: ["is leaving", "are leaving"],
  dead: ["is being replaced", "are being replaced"],
};

export function moveCard({
  nodes,
  copies_done,
  copies_moving,
  bytes_left,
  left_s,
  waits,
  majority,
}) {
  const changes = Object.entries(VERBS).flatMap(([state, [one, more]]) => {
    const names = nodes.filter((share) => share.state === state).map((share) => share.node);
    return names.length ? `${listed(names)} ${names.length === 1 ? one : more}` : [];
  });
  const gaining = nodes.filter((one) => one.copies_then > one.copies_now).map((one) => one.node);
  const all = copies_done + copies_moving;
  const warning = (text) => h("p.note", sign("warn", prose(text)));
  return [
    h(
      "h2",
      changes.join(", ") ||
        (gaining.length ? `Transferring data to ${listed(gaining)}` : "Rebalancing"),
      `: ${number(copies_done)} of ${many(all, "replica")} copied`,
    ),
    h("div.progress", meter(all ? copies_done / all : 1)),
    h(
      "p.note",
      bytes_left > 0 &&
        (left_s == null
          ? `About ${size(bytes_left)} remaining; the time left is unknown. `
          : `About ${size(bytes_left)} and ${duration(1000 * left_s)} remaining. `),
      "Each partition stays on its old replicas until its transfer is complete.",
    ),
    waits.map(({ node, partitions, reason }) =>
      warning(`${waiting(partitions)} for ${node}, which ${reason}.`),
    ),
    majority.reached < majority.needed &&
      warning(
        `The next step requires ${majority.needed} members, but only ${majority.reached} can be reached.`,
      ),
  ];
}

const waiting = (partitions) =>
  partitions
    ? many(partitions, "partition is waiting", "partitions are waiting")
    : "The change is waiting";
