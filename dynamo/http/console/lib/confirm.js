// The confirmation dialog for all changes. It shows the exact requests that it will send.

import { h, patch } from "./dom.js";
import { size } from "./format.js";
import { send, Unsent } from "./http.js";
import { sign } from "./widgets.js";

const TOAST_MS = 8000;
const REVISED = "The state changed while this dialog was open. Review the change again.";

/** These rejections do not depend on the stored data, so they apply to every copy of a request. */
const UNCONDITIONAL_CODES = [
  "bad-request",
  "cross-site-request",
  "headers-too-large",
  "level-too-low",
  "method-not-allowed",
  "no-datatype",
  "permission-denied",
  "quorum-too-large",
  "siblings-required",
  "tls-required",
  "unknown-bucket-type",
  "unknown-path",
  "unsupported-media-type",
  "uri-too-long",
];

const mayHaveTakenEffect = (failure) =>
  !failure.definite || !(failure instanceof Unsent || UNCONDITIONAL_CODES.includes(failure.code));

const dialog = document.querySelector("dialog");
const toast = document.getElementById("toast");
let toastTimer;
/** The state of the newest dialog, so that a slow plan cannot draw over it. */
let shown;

/**
 * Show the dialog for the change that `plan` returns, and send its `requests` in order if the user
 * confirms. `onDone` receives the last response and returns the message to display. A change with a
 * `refusal` cannot be confirmed, and one with a `word` only after the user has typed it.
 * `onUnconfirmed` is called if a request has failed, but may have taken effect.
 *
 * `plan` may read the current state, and runs again when the user confirms. If its `basis`, the
 * facts behind the explanation, has changed by then, the user must confirm the new explanation.
 */
export async function confirmChange(title, plan) {
  const state = { change: null, typed: "", isSending: false, isRevised: false, failure: null };
  let sent = 0;
  shown = state;

  const planned = async () => {
    try {
      return await plan();
    } catch (error) {
      return { refusal: `The current state could not be read. ${error.message}` };
    }
  };

  async function onsubmit(event) {
    event.preventDefault();
    draw({ isSending: true, isRevised: false, failure: null });
    const change = await planned();
    if (change.refusal || JSON.stringify(change.basis) !== JSON.stringify(state.change.basis))
      return stop({ change, isRevised: !change.refusal });
    draw({ change });
    let response;
    try {
      for (; sent < change.requests.length; sent++) response = await send(change.requests[sent]);
    } catch (failure) {
      if (mayHaveTakenEffect(failure)) change.onUnconfirmed?.();
      return stop({ failure });
    }
    state.isSending = false;
    dialog.close();
    tell(change.onDone(response));
  }

  function stop(changes) {
    draw({ isSending: false, ...changes });
    if (!dialog.open) dialog.showModal();
    dialog.querySelector("button").focus();
  }

  function draw(changes) {
    if (shown !== state) return;
    const { change, typed, isSending, isRevised, failure } = Object.assign(state, changes);
    const { explanation, requests = [], action, isDangerous, word, refusal } = change ?? {};
    // Retrying a write that took effect would create a duplicate sibling.
    const disabled = isSending || (failure && !failure.definite) || (word && typed !== word);
    const oninput = (event) => draw({ typed: event.target.value });
    const alert = (...text) => h("p", { role: "alert" }, text);
    patch(dialog, [
      h(
        "form",
        { onsubmit },
        h("h2", { id: "question" }, title),
        !change && h("p.note", "Reading the current state…"),
        isRevised && alert(sign("warn", REVISED)),
        refusal && alert(sign("bad", refusal)),
        explanation,
        requests.map((request) => h("pre", asText(request))),
        word && h("label", `Type ${word} to confirm`, h("input", { autocomplete: "off", oninput })),
        failure && alert(sign("bad", outcome(failure, sent)), h("br"), failure.message),
        h(
          "div.actions",
          h(
            "button",
            { type: "button", disabled: isSending, onclick: () => dialog.close() },
            failure || refusal ? "Close" : "Cancel",
          ),
          action && h("button.primary", { class: isDangerous && "danger", disabled }, action),
        ),
      ),
    ]);
  }

  dialog.oncancel = () => !state.isSending;
  // Browsers close a dialog on the second Escape even if the page cancels the event.
  dialog.onclose = () => state.isSending && dialog.showModal();
  dialog.replaceChildren();
  draw();
  dialog.showModal();
  draw({ change: await planned() });
  if (shown === state) dialog.querySelector("input")?.focus();
}

function outcome(failure, sent) {
  if (!failure.definite)
    return "The outcome is unknown: the request may have taken effect, or may do so later. Check the current state before you retry.";
  if (failure instanceof Unsent && !sent) return "Nothing was changed.";
  return [
    sent
      ? `Request ${sent + 1} was rejected, but the earlier requests succeeded. `
      : "The request was rejected. ",
    mayHaveTakenEffect(failure) &&
      "If the browser sent it twice, the first attempt may have taken effect.",
  ];
}

function asText({ method, path, headers = [], body }) {
  const head = [`${method} ${path}`, ...headers.map((pair) => pair.join(": "))].join("\n");
  if (body == null) return head;
  return `${head}\n\n${typeof body === "string" && body.length <= 400 ? body : `(${size(new Blob([body]).size)})`}`;
}

function tell(text) {
  toast.textContent = text;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => (toast.textContent = ""), TOAST_MS);
}
