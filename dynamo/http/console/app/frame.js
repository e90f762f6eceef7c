// The page header and footer, and the notices shown while the node is not responding.

import { h } from "../lib/dom.js";
import { byName, clock, duration, listed } from "../lib/format.js";
import { shortPath } from "../lib/names.js";
import { sign } from "../lib/widgets.js";
import { loginForm, logOutButton } from "./login.js";

const OTHERS_NAMED = 4;

export function banner({ health, name }, views, current) {
  const { tone, away, meaning } = health.verdict;
  const isWarning = tone !== "ok" && current !== views[0];
  const link = (view) => {
    const keepsKey = view.takesKey && name && view !== current;
    const href = keepsKey ? `#${view.id}/${shortPath(name)}` : `#${view.id}`;
    return h("a", { href, "aria-current": view === current && "page" }, view.title);
  };
  const others = otherConsoles(health);
  return h(
    "div",
    h("button.skip", { onclick: () => document.querySelector("main").focus() }, "Skip to content"),
    h("strong", health.cluster),
    h("nav", { "aria-label": "Views" }, views.map(link)),
    isWarning &&
      h(
        "a.warning",
        { href: "#overview" },
        sign(tone, away.length ? `${health.node} cannot reach ${listed(away)}` : meaning),
      ),
    h(
      "details.seen-from",
      h("summary", h("span", "connected to "), h("b", health.node), ` ${clock(health.at_ms)} UTC`),
      h("div", others.length ? others : "No other node's console is known to be reachable."),
    ),
    logOutButton(),
  );
}

const consoleAt = (address) => `${location.protocol}//${address}/console${location.hash}`;

function otherConsoles(health) {
  // Nodes on different machines that listen on loopback all have the same address.
  const sharing = Object.groupBy(health.nodes, (one) => one.http);
  return health.nodes
    .filter((one) => one.node !== health.node && one.opinion === "up")
    .filter((one) => sharing[one.http].length === 1)
    .sort((a, b) => byName(a.node, b.node))
    .map(({ node, http }) => h("a", { key: node, href: consoleAt(http) }, `Open ${node}`));
}

export function silenceNotice(health, ageMs, error) {
  const others = otherConsoles(health).slice(0, OTHERS_NAMED);
  return h(
    "section.state.warn",
    h("h2.large", `${health.node} has not responded for ${duration(ageMs)}.`),
    h(
      "p",
      { role: "alert" },
      error.status > 0 && `(${error.message}) `,
      "The information below is out of date.",
      others.map((link, at) => [at ? ", " : " Try another node: ", link]),
    ),
  );
}

export function withoutAnswer(error) {
  const notice = (tone, title, text) =>
    h(`section.state.${tone}`, h("h1", title), h("p", text), logOutButton());
  if (!error)
    return notice(
      "ok",
      `Connecting to ${location.host}…`,
      "This usually takes less than a second.",
    );
  if (error.status === 401) return loginForm();
  if (error.status === 426)
    return notice(
      "warn",
      "Authentication requires HTTPS.",
      `Open https://${location.host}/console instead.`,
    );
  if (error.status === 403)
    return notice("warn", "You do not have permission to view this cluster.", error.message);
  return notice(
    "warn",
    `Could not get the cluster status from ${location.host}. Retrying…`,
    error.message,
  );
}

export function rightsNote(rights) {
  if (rights?.may_write === false) return "You have read-only access.";
  return (
    rights?.authentication === "none" &&
    "Authentication is disabled: anyone who can reach this port can read and modify all data."
  );
}
