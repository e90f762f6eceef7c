// Requests to the node that served the page.

import { asHeader } from "./names.js";

const ROOT = new URL("../..", import.meta.url).href.slice(0, -1);
const TIMEOUT_MS = 25_000;

/** For a failed condition, the node gives either no remedy or one for programs. */
const CONDITION_CODES = ["modified", "condition-failed"];
const CONDITION_FAILED =
  "The key is no longer as this page shows it, or that version cannot be reached. Close this dialog, click Refresh, and review the key.";

/** The remedies that need a query parameter, which the user of the page cannot set. */
const PARAMETER_ADVICE = /, or (accept|set) [^;,\n]*(=|allow_partial)[^;,\n]*/g;
const MISSING_GRANT = /does not have '(\S+)' on (.+)/;

/** A node's error text, without the advice that only a program can follow. */
export const withoutParameterAdvice = (text) => text?.replace(PARAMETER_ADVICE, "");

export const url = (path) => ROOT + path;

/**
 * `status` is 0 if there was no response. `definite` guarantees that the last attempt had no
 * effect. There may have been an earlier attempt: if a reused connection closes before the response
 * arrives, browsers silently resend the request, regardless of its method.
 */
class Failure extends Error {
  constructor(message, status, definite) {
    super(message);
    Object.assign(this, { status, definite });
  }
}

/** The request never left the page. */
export class Unsent extends Failure {}

const noResponse = () => Promise.reject(new Failure("The node did not respond.", 0, false));

/** `{ user, authorization }`. Kept only in memory, never in the browser's storage. */
let login = null;

/** The user who has logged in, if any. */
export const loggedIn = () => login?.user;

/**
 * Start again with a clean page. Reloading discards the credentials, all data that was loaded with
 * them, and all input. The page is emptied first, because it stays visible until the node responds.
 */
export function logOut() {
  login = null;
  document.body.replaceChildren();
  history.replaceState(null, "", location.pathname);
  location.reload();
}

/** Use these credentials for later requests, if the node accepts them. */
export async function logIn(user, password) {
  const bytes = new TextEncoder().encode(`${user}:${password}`);
  const tried = { user, authorization: `Basic ${btoa(String.fromCharCode(...bytes))}` };
  await send({ path: "/admin/me", as: tried });
  login = tried;
}

/** Send a request and return the response. Throws a `Failure` unless the status is 2xx. */
export async function send({ path, timeoutMs = TIMEOUT_MS, as = login, ...options }) {
  // Browsers resolve dot segments even if they are encoded, and would request the wrong resource.
  if (/\/\.\.?(\/|\?|$)/.test(path)) {
    throw new Unsent('Browsers cannot send "." or ".." as a name.', 400, true);
  }
  const signal = options.signal ?? AbortSignal.timeout(timeoutMs);
  // X-Requested-With stops a 401 from opening the browser's login dialog, which has no logout.
  const sent = [["X-Requested-With", "console"]];
  for (const [name, text] of options.headers ?? []) sent.push([name, asHeader(text)]);
  if (as) sent.push(["Authorization", as.authorization]);
  const request = { ...options, headers: sent, signal, cache: "no-store" };
  const response = await fetch(url(path), request).catch(noResponse);
  if (response.ok) return response;
  const { status, statusText, headers } = response;
  if (status === 401 && login && as === login) logOut();
  const stated = headers.get("X-Dynamo-Definite");
  const definite = stated ? stated === "true" : status < 500;
  const code = headers.get("X-Dynamo-Error");
  const given = headers.get("X-Dynamo-Explanation") ?? "";
  const explanation = CONDITION_CODES.includes(code) ? CONDITION_FAILED : given;
  const body = await response.text().catch(() => "");
  const text = withoutParameterAdvice(body.replace(explanation, "")).trim().slice(0, 500);
  const detail = !text || text.startsWith("<") ? statusText : text;
  const reason = explanation ? `${withoutParameterAdvice(explanation)} (${detail})` : detail;
  const message = code === "permission-denied" ? denial(detail) : `${status}: ${reason}`;
  const isFromStandIns = headers.get("X-Dynamo-Primaries") === "0";
  const failure = new Failure(message, status, definite);
  throw Object.assign(failure, { code, isFromStandIns });
}

function denial(text) {
  const [, permission, scope] = MISSING_GRANT.exec(text) ?? [];
  return permission ? `You need the permission ${permission} on “${scope}”.` : text;
}

export async function readJson(path, timeoutMs = TIMEOUT_MS, cancelled) {
  const signal = cancelled && AbortSignal.any([cancelled, AbortSignal.timeout(timeoutMs)]);
  const response = await send({ path, timeoutMs, signal });
  return JSON.parse(await response.text().catch(noResponse));
}

/** Yield the lines of a streamed response. It has no timeout, and is closed through `signal`. */
export async function* readLines(path, signal) {
  const response = await send({ path, signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let incomplete = "";
  while (true) {
    const { done, value } = await reader.read();
    if (done) return;
    const lines = (incomplete + value).split("\n");
    incomplete = lines.pop();
    yield* lines;
  }
}

/** Read the first names of a streamed listing. Closing the stream cancels the listing. */
export async function readNames(path, field, namesMax, query = "") {
  const response = await send({ path: `${path}?${field}=stream${query}` });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let names = [];
  let isPartial = false;
  let text = "";
  try {
    while (names.length <= namesMax) {
      const { done, value } = await reader.read().catch(noResponse);
      if (done) break;
      text += value;
      for (let end; (end = objectEnd(text)); text = text.slice(end)) {
        const page = JSON.parse(text.slice(0, end));
        const reason = page.error && withoutParameterAdvice(page.reason ?? page.error);
        if (reason) throw new Failure(`Listing failed: ${reason}`, 503, true);
        names = names.concat(page[field]);
        isPartial ||= Boolean(page.partial);
      }
    }
  } finally {
    await reader.cancel().catch(() => {}); // a stream that has failed repeats its error
  }
  return { names: names.slice(0, namesMax), hasMore: names.length > namesMax, isPartial };
}

/** The end offset of the first JSON object, or 0 if it is incomplete. Objects are not nested. */
function objectEnd(text) {
  let isInString = false;
  for (let at = 0; at < text.length; at++) {
    if (text[at] === "\\") at++;
    else if (text[at] === '"') isInString = !isInString;
    else if (text[at] === "}" && !isInString) return at + 1;
  }
  return 0;
}
