// The confirmation dialog for all changes. It shows the exact requests that it will send.

import { h, patch } from "./dom.js";
import { size } from "./format.js";
import { send, Unsent } from "./http.js";
import { sign } from "./widgets.js";

const TOAST_MS = 8000;

const dialog = document.querySelector("dialog");
const toast = document.getElementById("toast");
let toastTimer;

/**
 * Show the dialog, and send `requests` in order if the user confirms. If `word` is given, the user
 * must type it first. `onDone` receives the last response and returns the message to display.
 */
export function confirmChange({ title, explanation, requests, action, isDangerous, word, onDone }) {
  const state = { typed: "", isSending: false, failure: null };
  let sent = 0;

  async function onsubmit(event) {
    event.preventDefault();
    draw({ isSending: true, failure: null });
    let response;
    try {
      for (; sent < requests.length; sent++) response = await send(requests[sent]);
    } catch (failure) {
      draw({ isSending: false, failure });
      if (!dialog.open) dialog.showModal();
      dialog.querySelector("button").focus();
      return;
    }
    state.isSending = false;
    dialog.close();
    tell(onDone(response));
  }

  function draw(changes) {
    const { typed, isSending, failure } = Object.assign(state, changes);
    // Retrying a write that took effect would create a duplicate sibling.
    const disabled = isSending || (failure && !failure.definite) || (word && typed !== word);
    const oninput = (event) => draw({ typed: event.target.value });
    patch(dialog, [
      h(
        "form",
        { onsubmit },
        h("h2", { id: "question" }, title),
        explanation,
        requests.map((request) => h("pre", asText(request))),
        word && h("label", `Type ${word} to confirm`, h("input", { autocomplete: "off", oninput })),
        failure &&
          h("p", { role: "alert" }, sign("bad", outcome(failure, sent)), " ", failure.message),
        h(
          "div.actions",
          h(
            "button",
            { type: "button", disabled: isSending, onclick: () => dialog.close() },
            failure ? "Close" : "Cancel",
          ),
          h("button.primary", { class: isDangerous && "danger", disabled }, action),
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
}

function outcome(failure, sent) {
  if (!failure.definite)
    return "The outcome is unknown: the request may have taken effect, or may do so later. Check the current state before you retry.";
  if (failure instanceof Unsent && !sent) return "Nothing was changed.";
  return [
    sent
      ? `Request ${sent + 1} was rejected, but the earlier requests succeeded. `
      : "The request was rejected. ",
    "If the browser sent it twice, the first attempt may have taken effect. Check the current state before you retry.",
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
