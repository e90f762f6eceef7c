// The answers that the page shows. A view calls `answer` while it is drawn, and that asks the node
// if it is time. So only what is shown is asked for, and nothing while the page is hidden.

import { redraw } from "./dom.js";
import { readJson } from "./http.js";

const RETRY_MS = 5000;

const entries = new Map();

/**
 * What is known of a path: `{ data, error, receivedMs }`. After an error, `data` is the last answer.
 * It is asked for again after `everyS`, or when `stamp` changes.
 */
export function answer(path, { everyS = Infinity, stamp, load = readJson } = {}) {
  if (!entries.has(path)) entries.set(path, { dueMs: 0 });
  const entry = entries.get(path);
  entry.isShown = true;
  if (!entry.isAsked && (performance.now() >= entry.dueMs || entry.stamp !== stamp)) {
    Object.assign(entry, { isAsked: true, stamp, dueMs: performance.now() + 1000 * everyS });
    fill(entry, load(path));
  }
  return entry;
}

async function fill(entry, loading) {
  try {
    Object.assign(entry, { data: await loading, error: null, receivedMs: performance.now() });
  } catch (error) {
    entry.error = error;
    if (error.status === 0) entry.dueMs = Math.min(entry.dueMs, performance.now() + RETRY_MS);
  }
  entry.isAsked = false;
  redraw();
}

export function askAgain(path) {
  if (entries.has(path)) entries.get(path).dueMs = 0;
  redraw();
}

/** Forget what the last drawing did not use. Returns the milliseconds until something is due. */
export function sweep() {
  let dueMs = Infinity;
  for (const [path, entry] of entries) {
    if (!entry.isShown) entries.delete(path);
    else if (!entry.isAsked) dueMs = Math.min(dueMs, entry.dueMs);
    entry.isShown = false;
  }
  return dueMs - performance.now();
}

/** A stamp that changes with the placement and with the nodes that can be reached. */
export const topology = (health) =>
  [health.epoch, health.nodes.filter((one) => one.opinion === "up").map((one) => one.node)].join();
