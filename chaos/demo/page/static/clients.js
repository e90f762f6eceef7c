// The three clients of each side: their failed requests and stale reads, and N, R and W.

import { h } from "../console/lib/dom.js";
import { many, sum } from "../console/lib/format.js";
import { run, setLoad } from "./demo.js";
import { button, chip, select } from "./parts.js";

/** A point of a plot is the share in this many seconds. */
const WINDOW_S = 4;

const upTo = (last) => Array.from({ length: last }, (_, index) => index + 1);

const WHY_UNKNOWN = {
  requests: "no request has finished since the last change",
  reads: "no successful read has been checked since the last change",
  predictable: "there is no prediction for a faulty disk, or a throttled or degraded link",
};

/** `total[part]` in percent of `total[whole]`. Never rounds a failure or a success away. */
function share(total, part, whole) {
  const why = WHY_UNKNOWN[total.requests ? whole : "requests"];
  if (!total[whole]) return h("b", { title: `Not known: ${why}` }, "–");
  const percent = (100 * (total[part] ?? 0)) / total[whole];
  if (percent > 0 && percent < 1) return h("b", "<1%");
  return h("b", percent > 99 && percent < 100 ? ">99%" : `${Math.round(percent)}%`);
}

export function clientsPanel(state) {
  const { load, nodes, groups } = state;
  const count = (name, most) =>
    select(name.toUpperCase(), upTo(most), load[name], async (chosen, field) => {
      await run(() =>
        setLoad({ [name]: Number(chosen) }).catch((error) => {
          field.value = load[name];
          throw error;
        }),
      );
    });
  const look = ([first]) =>
    groups.length > 1 && `side-${groups.findIndex((group) => group.includes(first)) % 3}`;
  return h(
    "section.clients",
    h(
      "div.bar",
      h("h2", "Clients"),
      h(
        "p.muted",
        "Plots: last minute (dashed: predicted).",
        h("br"),
        "Percentages: since the last change.",
      ),
      count("n", Math.max(load.n, Object.keys(nodes).length)),
      count("r", load.n),
      count("w", load.n),
      button(load.paused ? "Resume load" : "Pause load", () => setLoad({ paused: !load.paused })),
    ),
    h(
      "div.side.titles",
      h("span"),
      h("h3", "Consistent ", h("span.muted", "linearizable")),
      h("h3", "Strict ", h("span.muted", "only primaries count")),
      h("h3", "Sloppy ", h("span.muted", "stand-ins count too")),
    ),
    h(
      "div.sides",
      { tabindex: 0, role: "group", "aria-label": "Clients on each side" },
      load.sides.map(({ nodes, consistent, strict, sloppy }) =>
        h(
          "div.side",
          { class: look(nodes) },
          h(
            "p.chips",
            nodes.map((name) => chip(name)),
          ),
          load.why_no_consistent
            ? h("p.missing", load.why_no_consistent)
            : client("consistent", consistent),
          client("strict", strict),
          client("sloppy", sloppy),
        ),
      ),
    ),
  );
}

function client(kind, { since_change: total, seconds }) {
  const figure = (name, whole, text) =>
    h("p", { class: total[name] && name }, share(total, name, whole), " ", text);
  const area = (run) => `M${run[0][0]} 100L${run.join("L")}V100z`;
  const line = (run) => `M${run.join("L")}`;
  const path = (name, whole, shape) =>
    h(`path.${name}.${shape.name}`, { d: runs(seconds, name, whole).map(shape).join("") });
  return h(
    `div.client.${kind}`,
    { role: "group", "aria-label": kind, title: many(total.requests ?? 0, "request") },
    h(
      "svg",
      {
        viewBox: `0 -2 ${seconds.length - 1} 104`,
        preserveAspectRatio: "none",
        "aria-hidden": "true",
      },
      path("requests", "requests", area),
      path("stale", "reads", area),
      path("refused", "requests", area),
      path("stale", "reads", line),
      path("predicted", "predictable", line),
    ),
    h("span.scale", { "aria-hidden": "true" }, "100%"),
    h(
      "div.figures",
      figure("refused", "requests", "failed"),
      h("p.lab", share(total, "predicted", "predictable"), " predicted"),
      figure("stale", "reads", "stale reads"),
    ),
  );
}

/** The points of `part` in percent of `whole`, in runs that end where nothing was sent. */
function runs(seconds, part, whole) {
  const found = [[]];
  seconds.forEach((second, x) => {
    const recent = seconds.slice(Math.max(x + 1 - WINDOW_S, 0), x + 1);
    const [some, all] = [part, whole].map((name) => sum(recent, (one) => one[name] ?? 0));
    if (second.requests && all) found.at(-1).push([x, 100 - Math.round((100 * some) / all)]);
    else found.push([]);
  });
  return found.filter((run) => run.length > 0);
}
