// The login form, which appears when the node requires authentication.
//
// The page exchanges the password for a token and stores only the token, until the tab is closed.
// It uses no cookie, so a page of another site cannot make the browser send the credentials.

import { ApiError, post, setToken } from "./api.js";
import { byId, render } from "./dom.js";
import * as format from "./format.js";

const STORAGE_KEY = "dynakv-login";

let current = null; // {user, token}

/** Use the login that this tab has stored, if there is one. */
export function setUpLogin() {
  byId("logout").addEventListener("click", () => logOut(""));
  const stored = JSON.parse(withStorage((storage) => storage.getItem(STORAGE_KEY)) ?? "{}");
  if (stored.token) use(stored);
  render(byId("login-error"), stored.notice ?? "");
}

/** Show the form after the status 401, and return a promise that resolves after a login. */
export function askForLogin() {
  if (current) {
    logOut("Your login has expired or was revoked.");
    return new Promise(() => {});
  }
  document.title = "Log in · DynaKV";
  showForm(true);
  byId("login-user").focus();
  return new Promise((resolve) => {
    byId("login").onsubmit = async (event) => {
      event.preventDefault();
      if (await logIn()) resolve();
    };
  });
}

async function logIn() {
  const [user, secret] = [byId("login-user").value, byId("login-password").value];
  const authorization = user ? `Basic ${base64(`${user}:${secret}`)}` : `Bearer ${secret.trim()}`;
  byId("login-password").value = "";
  try {
    const response = await post("v1/cluster/login", authorization);
    use({ user: response.user, token: response.token });
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    render(byId("login-error"), format.sentence(error.message));
    return false;
  }
  store(current);
  showForm(false);
  return true;
}

function use(login) {
  current = login;
  setToken(login.token);
  render(byId("logout"), `Log out ${login.user}`);
  byId("logout").hidden = false;
}

/** Discard the token. Reloading also removes all of the user's data from the page. */
function logOut(notice) {
  store({ notice });
  location.reload();
}

function showForm(isShown) {
  byId("login").hidden = !isShown;
  document.body.classList.toggle("logged-out", isShown);
}

const store = (value) => withStorage((storage) => storage.setItem(STORAGE_KEY, JSON.stringify(value)));

const base64 = (text) => btoa(String.fromCharCode(...new TextEncoder().encode(text)));

/** Call `action` with the tab's storage. Return null if the user has disabled it. */
function withStorage(action) {
  try {
    return action(sessionStorage);
  } catch {
    return null;
  }
}
