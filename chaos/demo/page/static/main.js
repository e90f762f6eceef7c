// Draws the page whenever something may have changed. A hidden page sends no requests.

import { sweep } from "../console/lib/answers.js";
import { h, patch } from "../console/lib/dom.js";
import { listed, many } from "../console/lib/format.js";
import { isolated, sign } from "../console/lib/widgets.js";
import { clientsPanel } from "./clients.js";
import { commands, poll, verb, view } from "./demo.js";
import { nodesPanel } from "./nodes.js";
import { button, twoSides, viewTabs } from "./parts.js";
import { ringPanel } from "./ring.js";
import { sequencePanel } from "./sequence.js";
import { tourPanel } from "./tour.js";

const TICK_MS = 1000;

const main = document.querySelector("main");
let timer;
let shownCommand;

function draw() {
  clearTimeout(timer);
  if (document.hidden) return;
  try {
    const { state, error } = poll();
    main.classList.toggle("outdated", Boolean(error));
    patch(main, [
      h(
        "header",
        identity(state),
        h(
          "h1",
          { class: state && [...state.other_faults, ...state.outages].length > 0 && "long" },
          error ? sign("bad", "The demo is not responding") : state && headline(state),
        ),
        state && controls(state),
      ),
      state && [
        h("section.story", { "aria-label": "Tour" }, tourPanel(state), terminal(state.last)),
        isolated("Nodes", () => nodesPanel(state)),
        isolated("Clients", () => clientsPanel(state)),
        h(
          "section.view",
          viewTabs(),
          view.name === "Ring"
            ? isolated("Ring", () => ringPanel(state))
            : isolated("Request", sequencePanel),
        ),
      ],
    ]);
  } finally {
    timer = setTimeout(draw, Math.min(Math.ceil(sweep()), TICK_MS));
  }
}

/** The product's name, the proxy server in use, and links to a node's console and the shared list. */
function identity(state) {
  const node = Object.values(state?.nodes ?? {}).find((one) => !one.absence);
  return h(
    "div.identity",
    h(
      "p",
      h("b", "dynamo demo"),
      node && h("a", { href: `${node.url}/console`, target: "_blank" }, "Console"),
      h("a", { href: "list", target: "_blank" }, "Shared list"),
    ),
    state && h("p.muted", `Proxy: ${state.proxy}, API at ${state.proxy_url}`),
  );
}

function headline({ nodes, groups, cuts, delays, other_faults, outages, repairs }) {
  const names = Object.keys(nodes);
  const links = (ways) =>
    many(new Set(ways.map((way) => `${way.slice(0, 2).sort()}`)).size, "link");
  const isSplit = groups.length > 1;
  const isWithinSide = ([from, to]) => groups.some((one) => one.includes(from) && one.includes(to));
  const otherCuts = cuts.filter(isWithinSide);
  const troubles = [
    isSplit && `Partitioned: ${groups.map((group) => group.join(" ")).join(" | ")}`,
    otherCuts.length && `${links(otherCuts)} cut${isSplit ? " within a side" : ""}`,
    delays.length && `${links(delays)} slow`,
    ...[...Map.groupBy(names, (name) => nodes[name].absence)].map(
      ([why, some]) => why && `${listed(some)} ${why}`,
    ),
    ...other_faults,
    ...outages,
  ].filter(Boolean);
  const separator = other_faults.length || outages.length ? "; " : ", ";
  if (troubles.length) return sign(isSplit ? "bad" : "warn", troubles.join(separator));
  if (names.some((name) => Object.keys(nodes[name].report.hints).length))
    return repairs.hinted_handoff
      ? sign("changing", "Healing: hinted handoff is in progress")
      : sign("warn", "All connected, but hints are pending");
  return sign("ok", names.length > 1 ? `${names.length} nodes, all connected` : "1 node");
}

function controls(state) {
  const half = Math.floor(Object.keys(state.nodes).length / 2);
  const sides = twoSides(state, half).map(String);
  return [
    half > 0 && [
      button("Split", () => verb("split", ...sides), { class: "danger" }),
      button("Heal", () => verb("heal")),
    ],
    button("Add a node", () => verb("add")),
  ];
}

/** The last command of any page or shell, with its result; or this page's error, if that is newer. */
function terminal(last) {
  const isNew = shownCommand !== (shownCommand = JSON.stringify(last));
  if (isNew && !last?.failed) commands.error = null;
  const { running, error } = commands;
  let shown = last ?? { message: "The shell command for each action appears here." };
  if (running) shown = { message: "Waiting for the nodes …" };
  else if (error && error !== shown.message) shown = { message: error, failed: true };
  return h(
    "div.terminal",
    { role: "status", tabindex: 0 },
    shown.command && h("code", shown.command),
    h("p", { class: shown.failed && "failed" }, shown.message),
    shown.advice && h("p", shown.advice),
  );
}

addEventListener("redraw", () => queueMicrotask(draw));
document.addEventListener("visibilitychange", draw);
draw();
