// Runs the tour. A caption is computed at every redraw from the state that the panels show, and only
// while its step's scene is intact. Otherwise the tour says what has changed, and offers to restore it.

import { h, redraw } from "../console/lib/dom.js";
import { kept, observe, observeUntil, watch } from "./demo.js";
import { button } from "./parts.js";
import { deviations } from "./tour-scene.js";
import { CART, STEPS } from "./tour-steps.js";

const INVITATION =
  "What happens to Ann’s cart during a network partition? The tour resets N, R, W, carts/ann and its buckets’ properties.";

/** `done` counts the steps taken, and `result` is what the last one returned. */
const tour = kept("tour", { done: 0, result: null });
let running = null;

const changes = (state) => (tour.done ? deviations(state, STEPS[tour.done - 1].scene) : []);

export function tourPanel(state) {
  if (Object.keys(state.nodes).length < 2) return h("p.missing", "Add a node to take the tour.");
  const { done } = tour;
  const changed = running ? [] : changes(state);
  const next = done % STEPS.length;
  const link = (text, work) => button(text, work, { class: "link" });
  return h(
    "div.tour",
    h(
      "p.caption",
      { role: "status" },
      done > 0 && !running && h("span.muted", `${done}/${STEPS.length} `),
      caption(state, changed),
    ),
    changed.length
      ? button("Restore this step", () => replay(done), { class: "primary" })
      : button(STEPS[next].button, () => advance(next), { class: "primary" }),
    done > 0 &&
      h("p.links", done > 1 && link("Back", () => replay(done - 1)), link("End the tour", end)),
  );
}

function caption(state, changed) {
  if (running) return `${running.button} …`;
  if (changed.length) return `The tour is paused, because ${changed.slice(0, 2).join(", and ")}.`;
  return tour.done ? STEPS[tour.done - 1].caption(state, tour.result) : INVITATION;
}

/** A step's precondition is the scene of the step before it. The screen may lag, so check again. */
async function advance(index) {
  const state = await observe();
  if (index === 0 || !changes(state).length) await take(index);
}

/** A heal or a write cannot be undone, so a step is restored by repeating its chapter. */
async function replay(count) {
  const first = STEPS.slice(0, count).findLastIndex((step) => step.beginsChapter);
  for (let index = first; index < count; index++) {
    await take(index);
    if (changes(await observe()).length) return;
  }
}

async function take(index) {
  running = STEPS[index];
  redraw();
  try {
    tour.result = await running.act(await observe());
    tour.done = index + 1;
    await observeUntil((state) => !changes(state).length);
  } finally {
    running = null;
  }
}

async function end() {
  tour.done = 0;
  await watch(CART);
}
