// Keeps a key's report up to date with a watch. An event has no replicas, so it only prompts a new
// request for the report. If a node rejects the watch, the report is loaded only on request.

import { answer, askAgain, whileShown } from "../lib/answers.js";
import { redraw } from "../lib/dom.js";
import { draftOf, dropDraft } from "../lib/drafts.js";
import { readLines, Unsent, withoutParameterAdvice } from "../lib/http.js";
import { bucketPath, copiesPath, encode, shortPath } from "../lib/names.js";
import { readReport } from "./values.js";

const LOAD_INTERVAL_MS = 500;
const SILENCE_MS = 30_000;
const RETRY_MIN_MS = 1000;
const RETRY_MAX_MS = 30_000;

/** Follow a key for as long as each render calls this function. */
export const followedKey = (name) =>
  whileShown(`watch ${shortPath(name)}`, (signal) => new FollowedKey(name, signal));

class FollowedKey {
  /** Whether the watch is open, and has sent the key's state. */
  isLive = false;
  /** Why the watch is not live, once that is known. */
  failure = null;
  /** The nodes whose writes the watch may miss. */
  unreachable = [];
  /** Whether the key has had a draft since the last write, even one that was undone. */
  hasEdited = false;
  /** Whether the last draft ended because its write was found after the request had failed. */
  hasFoundOwnWrite = false;

  #name;
  #reportPath;
  #watchPath;
  #connection = null;
  #retryMs = RETRY_MIN_MS;
  #retryTimer;
  #loadTimer = null;
  #loadsDue = 0;
  #stamp = 0;
  #isRequested = false;

  constructor(name, signal) {
    this.#name = name;
    this.#reportPath = copiesPath(name);
    this.#watchPath = `${bucketPath(name)}/watch?key=${encode(name.key)}`;
    document.addEventListener("visibilitychange", () => this.#connect(), { signal });
    signal.addEventListener("abort", () => this.#disconnect());
    this.#connect();
  }

  /** The cached report, as `answer` returns it. */
  entry() {
    const load = async () => {
      const isRequested = this.#isRequested;
      this.#isRequested = false;
      return { ...(await readReport(this.#name)), isRequested };
    };
    return answer(this.#reportPath, { stamp: this.#stamp, load });
  }

  /**
   * The report on which the forms are based. A write must replace only the values that its author
   * has seen, so once the user has begun to edit, only a report that they requested replaces it.
   */
  reportToEdit(latest) {
    const draft = draftOf(this.#name);
    if (!draft) return latest;
    this.hasFoundOwnWrite = Boolean(draft.isStoredIn?.(latest));
    this.hasEdited = !this.hasFoundOwnWrite;
    if (this.hasFoundOwnWrite) dropDraft(this.#name);
    if (this.hasFoundOwnWrite || latest.isRequested) draft.key = latest;
    return draft.key;
  }

  refresh = () => {
    this.#isRequested = true;
    if (!this.#connection) this.#connect();
    askAgain(this.#reportPath);
  };

  finishEditing = () => {
    dropDraft(this.#name);
    this.hasEdited = false;
    this.hasFoundOwnWrite = false;
    this.refresh();
  };

  #disconnect() {
    this.#connection?.abort();
    this.#connection = null;
    this.isLive = false;
    clearTimeout(this.#retryTimer);
  }

  async #connect() {
    this.#disconnect();
    if (document.hidden) return; // browsers allow only six connections to a host, over all tabs
    const connection = (this.#connection = new AbortController());
    const failure = await this.#readEvents(connection).catch((error) => error);
    if (connection !== this.#connection) return;
    if (this.isLive) this.#noteChange(); // the user may have lost the permission to read the key
    this.#disconnect();
    this.failure = failure?.status ? failure.message : "The connection was lost.";
    redraw();
    const isRejected = failure?.code && failure.status < 500 && failure.status !== 429;
    if (isRejected || failure instanceof Unsent) return; // only `refresh` tries again
    this.#retryTimer = setTimeout(() => this.#connect(), this.#retryMs);
    this.#retryMs = Math.min(2 * this.#retryMs, RETRY_MAX_MS);
  }

  async #readEvents(connection) {
    const abortAfterSilence = () => setTimeout(() => connection.abort(), SILENCE_MS);
    let silenceTimer = abortAfterSilence();
    try {
      // `EventSource` cannot send the login.
      for await (const line of readLines(this.#watchPath, connection.signal)) {
        clearTimeout(silenceTimer);
        silenceTimer = abortAfterSilence();
        const event = JSON.parse(line);
        if (event.unreachable) {
          if (this.unreachable.join() !== event.unreachable.join()) this.#noteChange();
          this.unreachable = event.unreachable;
        } else if ("key" in event || "key_base64" in event) {
          this.isLive = !event.error;
          this.failure = withoutParameterAdvice(event.explanation ?? event.error);
          this.#retryMs = RETRY_MIN_MS;
          this.#noteChange();
        }
      }
    } finally {
      clearTimeout(silenceTimer);
    }
  }

  #noteChange() {
    this.#loadsDue = 2; // the first report may find a write that has not reached every replica yet
    if (this.#loadTimer === null) this.#loadIfDue();
  }

  #loadIfDue() {
    this.#loadTimer = null;
    if (!this.#loadsDue) return;
    this.#loadsDue--;
    this.#stamp++;
    this.#loadTimer = setTimeout(() => this.#loadIfDue(), LOAD_INTERVAL_MS);
    redraw();
  }
}
