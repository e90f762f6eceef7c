// The page's requests to the demo.

import { answer, askAgain } from "../console/lib/answers.js";
import { redraw } from "../console/lib/dom.js";
import { readJson, url } from "../console/lib/http.js";

const STATE = "/page/state";
const COMMAND_MS_MAX = 180_000;
const REQUESTS_KEPT = 20;
const POLL_MS_MAX = 5000;
const SETTLE_MS_MAX = 5000;
const LATE_REPORT_MS_MAX = 30_000;
const SETTLE_POLL_MS = 100;

const NO_RESPONSE = "The demo did not respond. Check that it is still running.";

const keptObjects = {};

/** An object that survives a reload, with the contents that it had after the last command. */
export const kept = (name, initial) => (keptObjects[name] = history.state?.[name] ?? initial);

/** `running` counts the commands in flight, and `error` is the reason why the last one failed. */
export const commands = { running: 0, error: null };

/** Whether the left panel shows the "Ring" or a "Request", and which of this tab's `requests`. */
export const view = kept("view", { name: "Ring", requests: [], index: 0 });

let observations = 0;
let newest = { number: 0 };
const lastGet = kept("lastGet", {});

/** Fetch the state of the cluster. A slow response never replaces that of a later request. */
export async function observe(timeoutMs = COMMAND_MS_MAX) {
  const number = ++observations;
  const state = await readJson(STATE, timeoutMs).catch((error) => {
    throw error.status ? error : new Error(NO_RESPONSE);
  });
  if (number > newest.number) newest = { number, state };
  return newest.state;
}

/**
 * The nodes' reports lag behind a command. Wait for a few seconds at most until they show it, and
 * for longer while a running node has no report. Returns the last state.
 */
export async function observeUntil(isShown) {
  const startMs = performance.now();
  while (true) {
    const state = await observe();
    const isLate = Object.values(state.nodes).some((one) => one.state === "serving" && !one.report);
    const waitMsMax = isLate ? LATE_REPORT_MS_MAX : SETTLE_MS_MAX;
    if (isShown(state) || performance.now() - startMs >= waitMsMax) return state;
    await new Promise((resolve) => setTimeout(resolve, SETTLE_POLL_MS));
  }
}

/** The newest `state` of the cluster, and the `error` of the last poll. */
export function poll() {
  const { error } = answer(STATE, { everyS: 0.4, load: () => observe(POLL_MS_MAX) });
  return { state: newest.state, error };
}

export const pathOf = ({ consistent, bucket, key }) => JSON.stringify([!!consistent, bucket, key]);

/** The context of this tab's last Get, if that Get was for this key and returned one. */
export const contextOf = (name) => (lastGet.path === pathOf(name) ? lastGet.context : null);

async function post(path, body) {
  const fail = () => Promise.reject(new Error(NO_RESPONSE));
  const response = await fetch(url(path), {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(COMMAND_MS_MAX),
  }).catch(fail);
  const answered = await response.json().catch(fail);
  if (!response.ok) throw new Error(answered.error);
  return answered;
}

/** Run `work`, and display the error if it throws one. */
export async function run(work) {
  commands.running++;
  commands.error = null;
  redraw();
  try {
    await work();
  } catch (error) {
    commands.error = error.message;
  }
  commands.running--;
  history.replaceState(keptObjects, "");
  askAgain(STATE);
}

/** Run a subcommand of `dynamo demo`, and show its effect on the ring. */
export function verb(...words) {
  view.name = "Ring";
  return post("/verbs", { words });
}

/** Send a Get, Put or Delete, and show its sequence diagram. */
export async function request(fields) {
  const { action, bucket, key, node, strict, consistent } = fields;
  const { groups } = await observe();
  const result = await post("/page/key", fields);
  if (action === "get") Object.assign(lastGet, { path: pathOf(fields), context: result.context });
  const mode = consistent ? "Consistent" : strict ? "Strict" : "Sloppy";
  const title = `${mode} ${action.toUpperCase()} of ${bucket}/${key} through ${node}`;
  const id = (view.requests.at(-1)?.id ?? 0) + 1;
  const requests = [...view.requests, { id, title, node, groups, diagram: result.diagram }];
  view.requests = requests.slice(-REQUESTS_KEPT);
  Object.assign(view, { name: "Request", index: view.requests.length - 1 });
  return result;
}

export function spreadNews(node) {
  view.name = "Ring";
  return post("/page/news", { node });
}

export const watch = (name) => post("/page/watch", name);
export const resetBucket = (name) => post("/page/reset-bucket", name);
export const setLoad = (changes) => post("/page/load", changes);
