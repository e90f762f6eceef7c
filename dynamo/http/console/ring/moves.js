// How far the current move is, and what it waits for.

import { h } from "../lib/dom.js";
import { duration, listed, many, number, size } from "../lib/format.js";
import { meter, prose, sign } from "../lib/widgets.js";

const VERBS = {
  joining: ["joins", "join"],
  leaving: ["leaves", "leave"],
  dead: ["is replaced", "are replaced"],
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
        (gaining.length ? `Data moves to ${listed(gaining)}` : "Partitions move"),
      `: ${number(copies_done)} of ${many(all, "replica")} copied`,
    ),
    h("div.progress", meter(all ? copies_done / all : 1)),
    h(
      "p.note",
      bytes_left > 0 &&
        `About ${size(bytes_left)}${left_s ? ` and ${duration(1000 * left_s)}` : ""} to go. `,
      "Until a partition has moved, its old replicas keep it.",
    ),
    waits.map(({ node, partitions, reason }) =>
      warning(`${waiting(partitions)} for ${node}: it ${reason}.`),
    ),
    majority.reached < majority.needed &&
      warning(`The next step needs ${majority.needed} members, and has ${majority.reached}.`),
  ];
}

const waiting = (partitions) =>
  partitions ? many(partitions, "partition waits", "partitions wait") : "The change waits";
