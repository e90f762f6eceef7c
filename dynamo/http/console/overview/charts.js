// Charts of the last half hour. The lines are SVG, which stretches; the labels are plain HTML.

import { answer, topology } from "../lib/answers.js";
import { h, redraw } from "../lib/dom.js";
import { clock, latency, many, number, percent, rate } from "../lib/format.js";
import { card, heading, isolated, slider, without } from "../lib/widgets.js";

const SPAN_MS_MIN = 4 * 60_000;

const EVENTS_MAX = 6;

const latencies = (title, kind) => ({
  title,
  unit: " ms",
  note: "slowest node",
  format: (ms) => (ms ? latency(ms) : "–"),
  lines: [
    ["p99", `${kind}_p99_ms`],
    ["p50", `${kind}_p50_ms`],
  ],
});

const CHARTS = [
  {
    title: "Requests",
    unit: "",
    format: rate,
    lines: [
      ["reads", "gets_s"],
      ["writes", "puts_s"],
    ],
  },
  latencies("Read latency", "get"),
  latencies("Write latency", "put"),
];

/** The time of the interval selected in all charts, or null for the most recent one. */
let chosenMs = null;

function choose(step) {
  chosenMs = step?.at_ms;
  redraw();
}

export function charts(health) {
  const entry = answer("/admin/history", { everyS: 15, stamp: topology(health) });
  const cards = CHARTS.map((kind) => card(kind.title, entry, (history) => chart(kind, history)));
  return [
    h("div.thirds", cards),
    entry.data &&
      isolated("Events", () => [eventList(entry.data.events), without(entry.data.silent)]),
  ];
}

/** The legend for the dashed event markers in the charts. */
function eventList(events) {
  const earlier = events.length - EVENTS_MAX;
  return (
    events.length > 0 &&
    h(
      "ul.legend.events",
      { "aria-label": "Events" },
      earlier > 0 && h("li", `${many(earlier, "earlier event")}`),
      events
        .slice(-EVENTS_MAX)
        .map(({ at_ms, text }) => h("li", h("time", clock(at_ms)), h("b", text))),
    )
  );
}

function chart({ title, unit, note, format, lines }, history) {
  const { steps, until_ms: untilMs, step_ms: stepMs } = history;
  if (!steps.length) return [heading(title), h("p.note", "No data yet.")];
  const spanMs = Math.max(untilMs - steps[0].at_ms, SPAN_MS_MIN);
  const x = (atMs) => 1 - (untilMs - atMs) / spanMs;
  const middle = (step) => x((step.at_ms + Math.min(step.at_ms + stepMs, untilMs)) / 2);
  const top = roundedUp(
    Math.max(...steps.flatMap((step) => lines.map(([, field]) => step[field]))),
  );
  const chosen = steps.find((step) => step.at_ms === chosenMs);
  const shown = chosen ?? steps.at(-1);
  const events = history.events.filter(
    ({ at_ms }) => at_ms >= shown.at_ms && at_ms < shown.at_ms + stepMs,
  );
  const readings = lines.map(([name, field]) => `${name} ${format(shown[field])}`);
  const when = chosen ? `${clock(chosen.at_ms)} UTC` : "now";

  // Intervals that no node recorded are gaps, as are the latencies of intervals without requests.
  // A faint line bridges the gaps to keep the curve continuous.
  const curve = (field, atGap) =>
    steps
      .filter((step) => step[field] || !unit)
      .map((step, at, known) => {
        const pen = step.at_ms - known[at - 1]?.at_ms === stepMs ? "L" : at ? atGap : "M";
        return `${pen}${(100 * middle(step)).toFixed(2)} ${(100 - (100 * step[field]) / top).toFixed(2)}h0`;
      })
      .join("");

  const controls = {
    ...slider(title, {
      at: steps.indexOf(shown),
      count: steps.length,
      choose: (at) => choose(steps[at]),
      text: `${when}: ${[...readings, ...events.map((event) => event.text)].join(", ")}`,
    }),
    onpointermove(event) {
      const box = event.currentTarget.getBoundingClientRect();
      choose(steps.findLast((step) => x(step.at_ms) <= (event.clientX - box.left) / box.width));
    },
    onpointerleave: () => choose(null),
    onblur: () => choose(null),
  };
  return [
    heading(title, when),
    h(
      "p.readings",
      lines.map(([name, field], at) =>
        h("span", h(`i.line-${at}`), `${name} `, h("b", format(shown[field]))),
      ),
      h("span", note ?? ["failed ", h("b", number(shown.failed))]),
    ),
    h(
      "div.plot",
      controls,
      [1, 0.5, 0].map((share) =>
        h(
          "div.level",
          { style: `bottom: ${percent(share)}` },
          h("span", number(top * share, 2), share === 1 && unit),
        ),
      ),
      history.events
        .filter(({ at_ms }) => x(at_ms) >= 0)
        .map(({ at_ms, text }) =>
          h("div.event", { style: `left: ${percent(x(at_ms))}`, title: `${clock(at_ms)} ${text}` }),
        ),
      h(
        "svg",
        { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
        lines.map(([, field], at) => [
          h(`path.line-${at}.bridge`, { d: curve(field, "L") }),
          h(`path.line-${at}`, { d: curve(field, "M") }),
        ]),
      ),
      chosen && h("div.cursor", { style: `left: ${percent(middle(chosen))}` }),
    ),
    h(
      "p.times",
      [1, 0.5, 0].map((share) => h("span", clock(untilMs - share * spanMs).slice(0, 5))),
    ),
  ];
}

function roundedUp(value) {
  const power = 10 ** Math.floor(Math.log10(value || 1));
  return power * ([1, 2, 4, 6, 8].find((factor) => factor * power >= value) ?? 10);
}
