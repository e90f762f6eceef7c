// A cache of the responses that the page displays. Views call `answer` while they render, which
// sends a request if one is due. Only visible data is fetched, and none while the page is hidden.

import { redraw } from "./dom.js";
import { readJson } from "./http.js";

const RETRY_MS = 5000;

const entries = new Map();

/**
 * The cached state of a path: `{ data, error, receivedMs }`. After an error, `data` keeps its last
 * value, unless access is denied. The path is fetched again after `everyS`, or when `stamp` changes.
 * `retryS(data)` can shorten the wait after a response that is likely to improve.
 */
export function answer(path, { everyS = Infinity, stamp, load = readJson, retryS } = {}) {
  if (!entries.has(path)) entries.set(path, { dueMs: 0 });
  const entry = entries.get(path);
  entry.isShown = true;
  if (!entry.isAsked && (performance.now() >= entry.dueMs || entry.stamp !== stamp)) {
    Object.assign(entry, { isAsked: true, stamp, dueMs: performance.now() + 1000 * everyS });
    fill(entry, load(path), retryS);
  }
  return entry;
}

async function fill(entry, loading, retryS = () => Infinity) {
  try {
    Object.assign(entry, { data: await loading, error: null, receivedMs: performance.now() });
    entry.dueMs = Math.min(entry.dueMs, entry.receivedMs + 1000 * retryS(entry.data));
  } catch (error) {
    entry.error = error;
    if (error.status === 403) entry.data = undefined;
    if (error.status === 0) entry.dueMs = Math.min(entry.dueMs, performance.now() + RETRY_MS);
  }
  entry.isAsked = false;
  redraw();
}

/** The result of `start`, which is called once. Its signal aborts when a render omits this call. */
export function whileShown(id, start) {
  if (!entries.has(id)) {
    const controller = new AbortController();
    entries.set(id, { dueMs: Infinity, controller, data: start(controller.signal) });
  }
  const entry = entries.get(id);
  entry.isShown = true;
  return entry.data;
}

export function askAgain(path) {
  if (entries.has(path)) entries.get(path).dueMs = 0;
  redraw();
}

export function askAllAgain() {
  for (const entry of entries.values()) if (!entry.controller) entry.dueMs = 0;
  redraw();
}

/** Evict entries that the last render did not use. Returns the time to the next fetch, in ms. */
export function sweep() {
  let dueMs = Infinity;
  for (const [path, entry] of entries) {
    if (!entry.isShown) {
      entries.delete(path);
      entry.controller?.abort();
    } else if (!entry.isAsked) dueMs = Math.min(dueMs, entry.dueMs);
    entry.isShown = false;
  }
  return dueMs - performance.now();
}

/** A stamp that changes whenever the placement or the set of reachable nodes changes. */
export const topology = (health) =>
  [health.epoch, health.nodes.filter((one) => one.opinion === "up").map((one) => one.node)].join();
