// Selects the view from the URL, and redraws the page whenever its state may have changed.

import { keysView } from "../keys/view.js";
import { answer, sweep } from "../lib/answers.js";
import { h, patch } from "../lib/dom.js";
import { logOut, readJson } from "../lib/http.js";
import { fromParts } from "../lib/names.js";
import { isolated } from "../lib/widgets.js";
import { overviewView } from "../overview/view.js";
import { ringView } from "../ring/view.js";
import { trafficView } from "../traffic/view.js";
import { banner, rightsNote, silenceNotice, withoutAnswer } from "./frame.js";
import { claimHistoryEntry } from "./login.js";

const VIEWS = [
  { id: "overview", title: "Overview", draw: overviewView },
  { id: "ring", title: "Ring", draw: ringView, takesKey: true },
  { id: "keys", title: "Keys", draw: keysView, takesKey: true },
  { id: "traffic", title: "Traffic", draw: trafficView },
];

const HEALTH = { everyS: 2, load: (path) => readJson(path, 4000) };
const SILENT_MS = 5000;
const TICK_MS = 1000;

const [header, main, footer] = document.querySelectorAll("header, main, footer");
let timer;

function draw() {
  clearTimeout(timer);
  if (document.hidden || !main.isConnected) return; // logging out detaches the page
  try {
    keepingFieldInView(drawPage);
  } finally {
    timer = setTimeout(draw, Math.min(Math.ceil(sweep()), TICK_MS));
  }
}

/** Content that appears above the focused field must not push it out of the window. */
function keepingFieldInView(change) {
  const field = document.activeElement.closest("main :is(input, textarea, select)");
  const before = field?.getBoundingClientRect();
  change();
  if (!field?.isConnected || before.bottom < 0 || before.top > innerHeight) return;
  if (field.getBoundingClientRect().top === before.top) return;
  for (const element of [field.form, field]) element?.scrollIntoView({ block: "nearest" });
}

function drawPage() {
  claimHistoryEntry();
  const [id, ...parts] = location.hash.slice(1).split("/");
  const view = VIEWS.find((one) => one.id === id) ?? VIEWS[0];
  const { data: health, error, receivedMs } = answer("/admin/health", HEALTH);
  // The cluster has begun to require a login, and whoever logs in may be someone else.
  if (health && error?.status === 401) return logOut();
  if (!health || error?.status === 403) {
    patch(header, []);
    patch(main, [withoutAnswer(error)]);
    return;
  }
  const rights = answer("/admin/me").data;
  const ageMs = performance.now() - receivedMs;
  const page = {
    health,
    name: fromParts(parts),
    isOld: ageMs > SILENT_MS,
    mayWrite: rights?.may_write !== false,
  };
  const title = `${view.title} – ${health.cluster}`;
  if (document.title !== title) document.title = title;
  patch(header, [isolated("Menu", () => banner(page, VIEWS, view))]);
  patch(main, [
    page.isOld && error && silenceNotice(health, ageMs, error),
    h(
      "div.column",
      { key: view.id },
      isolated(view.title, () => view.draw(page)),
    ),
  ]);
  patch(footer, [rightsNote(rights)]);
}

function onNavigation() {
  draw();
  if (document.activeElement.closest("form")) return;
  scrollTo(0, 0);
  main.focus({ preventScroll: true });
}

function onKey(event) {
  if (event.key !== "/" || event.ctrlKey || event.metaKey) return;
  if (event.target.closest("input, textarea, select, dialog")) return;
  event.preventDefault();
  if (!document.getElementById("find")) {
    location.hash = "keys";
    draw();
  }
  const field = document.getElementById("find");
  field?.focus();
  field?.select();
}

// Deferred, because a patch can fire an event (such as blur) that requests another redraw.
addEventListener("redraw", () => queueMicrotask(draw));
addEventListener("hashchange", onNavigation);
addEventListener("keydown", onKey);
document.addEventListener("visibilitychange", draw);
draw();
