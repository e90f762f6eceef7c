// A request trace: when each replica was contacted, and when it replied.

import { h } from "../lib/dom.js";
import { latency, percent } from "../lib/format.js";
import { keyLink } from "../lib/widgets.js";

const COUNTING = ["found", "missing", "stored"];

const HINT_WAIT_ENDINGS = {
  delivered: "which was delivered early",
  "no hint": "which had none to deliver",
  "gave up": "and gave up, so its reply may be stale",
};

export function receipt(request) {
  const account = request.receipt.write ?? request.receipt.read ?? { replicas: [] };
  const { replicas, forwarded_by, coordinator } = account;
  const isMet = request.error == null;
  const endMs = Math.max(request.took_ms, ...replicas.map((one) => one.ms ?? 0), 0.001);
  const last = replicas
    .filter((one) => COUNTING.includes(one.answer))
    .sort((a, b) => a.ms - b.ms)
    .at(-1);
  const lane = (one) => {
    const fromMs = Math.min(one.asked_ms ?? 0, endMs);
    const look =
      one.ms == null
        ? "silent"
        : !COUNTING.includes(one.answer)
          ? "failed"
          : isMet && one === last && "last";
    const style = `left: ${percent(fromMs / endMs)}; width: ${percent(((one.ms ?? endMs) - fromMs) / endMs)}`;
    return [
      h("span", one.node, one.stands_in_for && ` for ${one.stands_in_for}`),
      h("span.lane", h("i", { class: look, style })),
      h(
        "span.num",
        isMet && one.ms == null && !one.reason ? "not awaited" : one.answer,
        one.ms != null && `, ${latency(one.ms)}`,
      ),
    ];
  };
  return h(
    "div.receipt",
    h("p", isMet ? cause(last, request.took_ms) : `The request failed: ${request.error}`),
    forwarded_by && h("p", `${forwarded_by} forwarded the request to ${coordinator}.`),
    replicas.length > 0 && h("div.lanes", replicas.map(lane)),
    replicas.map((one) => one.reason && h("p.note", `${one.node}: ${one.reason}`)),
    hintWaits(request.receipt.read),
    h(
      "p.note",
      `The request to ${request.node} took ${latency(request.took_ms)}. `,
      keyLink(request, "View key"),
    ),
  );
}

function hintWaits({ replicas = [], fetches = [] } = {}) {
  return [...replicas, ...fetches].flatMap(({ node, awaited_hints = [] }) =>
    awaited_hints.map(({ holder, answer, waited_ms }) =>
      h(
        "p",
        `${node} waited ${latency(waited_ms)} for a hint from ${holder}, `,
        `${HINT_WAIT_ENDINGS[answer] ?? answer}.`,
      ),
    ),
  );
}

function cause(last, tookMs) {
  if (!last)
    return "The request waited for its coordinator. If a replica was slow, the coordinator has a separate entry in this list.";
  if (last.ms < tookMs / 2)
    return "Most of the time was spent before the replicas were contacted or after they replied.";
  if (last.stands_in_for)
    return `The request waited for ${last.node}, which stood in for ${last.stands_in_for}.`;
  return `The request waited for ${last.node}, whose reply completed the quorum.`;
}
