// Finds a bucket's keys with siblings by reading all of them in order. Nodes keep no index of
// conflicts, because two replicas may each hold one sibling, which only a quorum read reveals.

import { whileShown } from "../lib/answers.js";
import { h, redraw } from "../lib/dom.js";
import { duration, listed, many, number } from "../lib/format.js";
import { readJson } from "../lib/http.js";
import { bucketLabel, bucketPath, encode, fromBase64 } from "../lib/names.js";
import { heading, prose, sign } from "../lib/widgets.js";
import { grantChanges } from "./grants.js";
import { factsOf, keyTable, readFacts } from "./rows.js";

const PAGE = 50;
const RATE_LIMIT_WAIT_MS = 1000;
const QUORUM = "pr=quorum";

/** The current search. It is kept while the user resolves a key, and continues when they return. */
let scan = null;

/** Discard the search as soon as a render omits this call, since its results become outdated. */
const keepScan = () =>
  whileShown("conflict search", (signal) => signal.addEventListener("abort", () => (scan = null)));

/** Keep the search while the page shows this key, if it is one of the results. */
export function keepConflictSearch(name) {
  const isSameBucket = scan && bucketPath(scan.bucket) === bucketPath(name);
  if (isSameBucket && scan.rows.some(({ key }) => key === name.key)) keepScan();
}

function scanOf(bucket, prefix, look) {
  keepScan();
  const path = `${bucketPath(bucket)}/bulk/range?prefix=${encode(prefix)}&max_results=1000&${QUORUM}`;
  const id = [path, look, grantChanges].join();
  if (scan?.id !== id) {
    const counts = { checked: 0, conflicts: 0, unread: 0, skipped: 0, skippedResolved: 0 };
    // `rows` begins with the visible page, and has the keys that are in conflict or were not read.
    scan = { id, path, bucket, prefix, ...counts, rows: [], silent: new Set(), run: Symbol() };
  }
  return scan;
}

function change(changes) {
  Object.assign(scan, { run: Symbol() }, changes);
  redraw();
}

const isResolved = ({ conflict, now }) => conflict && now && !now.conflict && !now.failure;
const countResolved = ({ rows, skippedResolved }) =>
  skippedResolved + rows.filter(isResolved).length;

const isPageFull = ({ rows }) => rows.length >= PAGE;

async function run(mine, signal) {
  mine.error = null;
  try {
    const properties = await readJson(`${bucketPath(mine.bucket)}/props`).catch(() => null);
    mine.whyNone = properties && whyNoConflicts(properties.props);
    if (mine.whyNone) return;
    const shown = mine.rows.slice(0, PAGE); // the user may have resolved some of them
    const names = shown.map(({ key }) => key);
    const facts = await readFacts(mine.bucket, names, `?${QUORUM}`);
    shown.forEach((row, at) => (row.now = facts[at]));
    redraw();
    while (!mine.isDone && !mine.isPaused && !isPageFull(mine)) await readPage(mine, signal);
  } catch (error) {
    if (!signal.aborted) mine.error = error;
  } finally {
    redraw();
  }
}

async function readPage(mine, signal) {
  const { continuation: after } = mine;
  const path = after ? `${mine.path}&continuation=${encode(after)}` : mine.path;
  const page = await readJson(path, undefined, signal).catch((error) => {
    if (error.status !== 429) throw error;
    return new Promise((resume) => setTimeout(resume, RATE_LIMIT_WAIT_MS));
  });
  signal.throwIfAborted();
  if (!page) return;
  for (const result of page.results) {
    const row = { key: result.key ?? fromBase64(result.key_base64), ...factsOf(result) };
    mine[row.failure ? "unread" : "checked"]++;
    if (row.conflict) mine.conflicts++;
    if (row.conflict || row.failure) mine.rows.push(row);
    mine.lastKey = row.key;
  }
  Object.assign(mine, { continuation: page.continuation, isDone: !page.continuation });
  mine.readMs = Date.now();
  redraw();
}

function whyNoConflicts({ consistent, last_write_wins, write_once, allow_mult, conflict_policy }) {
  if (consistent) return "This bucket is consistent, so it rejects a write that would conflict.";
  if (!last_write_wins && !write_once && (allow_mult || conflict_policy === "causal")) return null;
  return "Reads in this bucket return only one of several concurrent writes, so they show no conflicts.";
}

export function conflictSearch(bucket, prefix, look, form, { nodes }) {
  const mine = scanOf(bucket, prefix, look);
  whileShown(mine.run, (signal) => run(mine, signal));
  const { rows, skipped, silent, error, isDone, isPaused, whyNone } = mine;
  const isRunning = !isDone && !isPaused && !error && !whyNone && !isPageFull(mine);
  if (isRunning) nodes.filter(({ vitals }) => !vitals).forEach(({ node }) => silent.add(node));
  const current = (row) => ({
    key: row.key,
    ...(row.now ?? row),
    ...(isResolved(row) && { kind: sign("ok", "resolved") }),
  });
  const button = (text, onclick) => h("button", { key: text, onclick }, text);
  const searchAgain = () => {
    scan = null;
    redraw();
  };
  return [
    heading(h("span", { "aria-live": "polite" }, `${title(mine)} in ${bucketLabel(bucket)}`)),
    form,
    h("p.note.scan", whyNone ?? progress(mine, isRunning)),
    error && h("p.note", sign("warn", "The search failed."), " ", prose(error.message)),
    silent.size > 0 &&
      h("p.note", `${listed(silent)} did not respond, and may hold siblings that were not seen.`),
    keyTable(bucket, rows.slice(0, PAGE).map(current)),
    h(
      "div.actions",
      isRunning && button("Pause", () => change({ isPaused: true })),
      !isDone &&
        !isPageFull(mine) &&
        (isPaused || error) &&
        button("Continue", () => change({ isPaused: false })),
      (rows.length > PAGE || (isPageFull(mine) && !isDone)) &&
        button("Next page", () =>
          change({
            rows: rows.slice(PAGE),
            skipped: skipped + PAGE,
            skippedResolved: countResolved(mine),
            isPaused: false,
          }),
        ),
      button("Search again", searchAgain),
      skipped > 0 && h("span.note", `Page ${skipped / PAGE + 1}`),
    ),
  ];
}

function title(mine) {
  const { conflicts, unread, isDone, prefix, silent } = mine;
  const resolved = countResolved(mine);
  const isComplete = isDone && !unread && !silent.size;
  if (!conflicts) return isComplete && !prefix ? "No conflicts" : "Conflicts";
  if (resolved)
    return `Resolved ${number(resolved)} of ${isComplete ? "" : "at least "}${many(conflicts, "conflict")}`;
  return `${isComplete ? "Found" : "Found at least"} ${many(conflicts, "conflict")}`;
}

function progress({ checked, unread, conflicts, isDone, lastKey, readMs, prefix }, isRunning) {
  return [
    isRunning && sign("changing", "Searching… "),
    `Checked ${isDone && !unread && checked > 1 ? "all " : ""}${many(checked, "key")}`,
    prefix && " with this prefix",
    !isDone && lastKey != null && [", up to ", h("bdi", lastKey)],
    checked > 0 && !conflicts ? ", and found no siblings. " : ". ",
    unread > 0 && sign("warn", `${many(unread, "key")} could not be checked. `),
    !isDone && !isRunning && "The remaining keys have not been checked.",
    isDone && `The search ended ${duration(Date.now() - readMs)} ago.`,
  ];
}
