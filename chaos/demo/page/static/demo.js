// The page's requests to the demo.

import { answer, askAgain } from "../console/lib/answers.js";
import { redraw } from "../console/lib/dom.js";
import { readJson, url } from "../console/lib/http.js";

const STATE = "/page/state";
const COMMAND_MS_MAX = 180_000;

/** `running` counts the commands without an answer, and `error` is why the last one failed. */
export const commands = { running: 0, error: null };

/** The state of the cluster, as `answer` gives it. */
export const poll = () => answer(STATE, { everyS: 0.4, load: (path) => readJson(path, 5000) });

async function post(path, body) {
  const response = await fetch(url(path), {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(COMMAND_MS_MAX),
  }).catch(() => {
    throw new Error("The demo did not answer.");
  });
  const answered = await response.json();
  if (!response.ok) throw new Error(answered.error);
  return answered;
}

/** Do the requests of `work`. An error ends it, and is shown. */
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
  askAgain(STATE);
}

export const verb = (...words) => post("/verbs", { words });
export const watch = (name) => post("/page/watch", name);
export const setLoad = (changes) => post("/page/load", changes);
export const request = (fields) => post("/page/key", fields);
export const spreadNews = (node) => post("/page/news", { node });
