// The login form and the logout button.

import { askAgain } from "../lib/answers.js";
import { h, redraw } from "../lib/dom.js";
import { afterDiscarding } from "../lib/drafts.js";
import { loggedIn, logIn, logOut } from "../lib/http.js";
import { sign } from "../lib/widgets.js";

const state = { isAsking: false, failure: null };

async function onsubmit(event) {
  event.preventDefault();
  const { user, password } = event.target.elements;
  Object.assign(state, { isAsking: true, failure: null });
  redraw();
  try {
    await logIn(user.value.trim(), password.value);
    askAgain("/admin/health");
  } catch (failure) {
    state.failure = failure;
    password.select();
  }
  state.isAsking = false;
  redraw();
}

export function loginForm() {
  const field = (title, props) => h("label", title, h("input", { required: true, ...props }));
  return h(
    "section.login",
    { key: "login" },
    h("h1", `Log in to ${location.host}`),
    h(
      "form",
      { onsubmit },
      field("Username", { name: "user", autocomplete: "username", autocapitalize: "none" }),
      field("Password", { name: "password", type: "password", autocomplete: "current-password" }),
      state.failure && h("p", { role: "alert" }, sign("bad", state.failure.message)),
      h("button.primary", { disabled: state.isAsking }, "Log in"),
    ),
    h("p", "You stay logged in until you reload or close this page."),
  );
}

export const logOutButton = () =>
  loggedIn() &&
  h("button.log-out", { onclick: () => afterDiscarding(logOut) }, `Log out ${loggedIn()}`);

/**
 * Mark the current history entry as the user's. If Back or a reload has led to the entry of a user
 * who is not logged in, take its view out of the address bar until that user logs in again.
 */
export function claimHistoryEntry() {
  const user = loggedIn();
  const { user: owner, hiddenHash } = history.state ?? {};
  if (!user) {
    if (owner && location.hash)
      history.replaceState({ user: owner, hiddenHash: location.hash }, "", location.pathname);
  } else if (owner === user) {
    if (hiddenHash) history.replaceState({ user }, "", hiddenHash);
  } else history.replaceState({ user }, "", owner ? location.pathname : location.href);
}
