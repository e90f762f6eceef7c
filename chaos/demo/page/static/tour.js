// Runs the tour. A caption is computed at every redraw from the state that the panels show, and only
// while its step's scene is intact. Otherwise the tour says what has changed, and offers to restore it.

import { h, redraw } from "../console/lib/dom.js";
import { kept, observe, observeUntil, watch } from "./demo.js";
import { button } from "./parts.js";
import { deviations } from "./tour-scene.js";
import { CART, STEPS } from "./tour-steps.js";

const INVITATION =
  "What happens to Ann’s cart during a network partition? The tour resets N, R, W, carts/ann and its buckets’ properties.";

/**
 * `done` counts the steps taken, and `result` is what the last one returned. `restoring` is the step
 * that a replay has yet to reach, or 0.
 */
const tour = kept("tour", { done: 0, result: null, restoring: 0 });
let running = null;

const changes = (state) => (tour.done ? deviations(state, STEPS[tour.done - 1].scene) : []);

/** A node that is being checked may be healthy, so it does not pause the tour. */
const isChecking = ({ nodes }) =>
  Object.values(nodes).some((one) => one.absence === "being checked");

function reasonsToPause(state) {
  const changed = isChecking(state) ? [] : changes(state);
  return tour.restoring ? ["restoring this step was interrupted", ...changed] : changed;
}

export function tourPanel(state) {
  if (Object.keys(state.nodes).length < 2) return h("p.missing", "Add a node to take the tour.");
  const done = tour.restoring || tour.done;
  const changed = running ? [] : reasonsToPause(state);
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
  if (!tour.done) return INVITATION;
  if (isChecking(state)) return "Waiting for the nodes’ reports …";
  return STEPS[tour.done - 1].caption(state, tour.result);
}

/** A step's precondition is the scene of the step before it. The screen may lag, so check again. */
async function advance(index) {
  const isReady = (state) => index === 0 || !changes(state).length;
  const state = await observeUntil(isReady);
  if (isReady(state)) await take(index, state);
}

/** A heal or a write cannot be undone, so a step is restored by repeating its chapter. */
async function replay(count) {
  const first = STEPS.slice(0, count).findLastIndex((step) => step.beginsChapter);
  let state = await observe();
  tour.restoring = count;
  for (let index = first; index < count; index++) {
    state = await take(index, state);
    if (tour.done === count) tour.restoring = 0;
    if (changes(state).length) return;
  }
}

/** Take a step from `state`, and return the state after it. */
async function take(index, state) {
  running = STEPS[index];
  redraw();
  try {
    tour.result = await running.act(state);
    tour.done = index + 1;
    return await observeUntil((after) => !changes(after).length);
  } finally {
    running = null;
  }
}

async function end() {
  Object.assign(tour, { done: 0, restoring: 0 });
  await watch(CART);
}
