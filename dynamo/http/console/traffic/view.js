// Traffic: the hot keys, the slow and failed requests, and the ten-minute rankings.

import { answer, topology } from "../lib/answers.js";
import { h, redraw } from "../lib/dom.js";
import { clock, latency, number, rate } from "../lib/format.js";
import { label, shortPath } from "../lib/names.js";
import { card, columns, heading, keyLink, meter, sign, without } from "../lib/widgets.js";
import { amongReporting, rankingCards } from "./rankings.js";
import { receipt } from "./receipt.js";

/** A snapshot of the list, taken when a trace is expanded so that it does not move while read. */
let held = null;

addEventListener("hashchange", () => (held = null));

export function trafficView({ health }) {
  const entry = answer("/admin/traffic", { everyS: 5, stamp: topology(health) });
  return [
    h("h1.unseen", "Traffic"),
    h(
      "div.halves",
      card("Hot keys", entry, hotKeys),
      card("Slow and failed requests", entry, requests),
      rankingCards(entry),
    ),
  ];
}

function hotKeys({ hot, requests_s, silent }) {
  const total = (key) => key.gets_s + key.puts_s;
  const row = (key) =>
    h(
      "tr",
      { key: shortPath(key) },
      h("th", { scope: "row" }, keyLink(key), meter(total(key) / total(hot[0]))),
      h("td.num", rate(key.gets_s)),
      h("td.num", rate(key.puts_s)),
    );
  const share = (key) => number(Math.min((100 * total(key)) / requests_s, 100));
  return [
    heading(
      hot.length
        ? [h("bdi", label(hot[0])), ` receives about ${share(hot[0])}% of all requests`]
        : amongReporting("No hot keys", silent),
    ),
    hot.length > 0 &&
      h("table.hot", columns(["Key"], ["Reads", "Writes"]), h("tbody", hot.map(row))),
    h("p.note", "Estimated from a sample of the requests in the last minute."),
    hot.length > 0 && without(silent),
  ];
}

function requests({ notable, failures, silent }) {
  const shown = held ?? notable;
  const ontoggle = () => {
    held = document.querySelector(".request[open]") ? shown : null;
    redraw();
  };
  const item = (request) =>
    h(
      "details.request",
      { key: [request.node, request.took_ms, shortPath(request)].join(), ontoggle },
      h(
        "summary",
        h("time.muted", clock(request.at_ms)),
        h("span", request.kind.toUpperCase()),
        h("bdi", label(request)),
        h("span.num", request.error == null ? latency(request.took_ms) : sign("bad", "failed")),
      ),
      receipt(request),
    );
  const none = failures?.length ? "No request traces" : "No slow or failed requests";
  return [
    shown.length
      ? heading(
          "Slow and failed requests",
          held ? "Updates are paused while a trace is open" : "Select a request to see its trace",
        )
      : heading(amongReporting(none, silent)),
    shown.map(item),
    h(
      "p.note",
      "The most recent requests that failed or took at least 50 ms are kept for an hour.",
    ),
    shown.length > 0 && without(silent),
  ];
}
