// The login form of the web UIs, as a page, a dialog and a button in the header. live.js loads it on demand.
import { el, get, hasToken, isLoggedIn, post, saveToken, verwalterUrl } from "./live.js";

const LOGOUT_TIMEOUT_MS = 3000;

document.head.append(el("link", { rel: "stylesheet", href: "/login.css" }));

function form(title, ...buttons) {
  const isCantalPort = document.title.endsWith("cantal") && !location.pathname.includes("/v1/cantal/");
  const input = el("input", { type: "password", name: "link", autocomplete: "off", autofocus: true, required: true });
  const wasRejected = hasToken() && !isLoggedIn();
  const problem = el("p", { class: "bad", role: "alert" }, wasRejected ? "The login has expired, was logged out, belongs to another cluster, or lacks this permission." : "");
  const submit = event => {
    event.preventDefault();
    if (saveToken(input.value.trim().replace(/^.*pass=/, ""))) location.reload();
    else problem.textContent = "This is not a login link. Paste the whole line that the command prints.";
  };
  return el("form", { class: "login-form", onsubmit: submit },
    el("h1", {}, title),
    el("p", {}, isCantalPort ? "Run this command as root on any node:" : "Run “verwalter console” on your workstation, or this command as root on any node:"),
    el("pre", {}, `${isCantalPort ? "cantal" : "verwalter"} login`),
    el("label", {}, "Paste the link that it prints", input),
    problem,
    el("div", { class: "login-buttons" }, el("button", { type: "submit" }, "Log in"), buttons),
    el("p", { class: "quiet" }, "A login is valid for the whole cluster and lasts 12 hours."));
}

/** Replaces the content of the page with the login form. */
export function showPage() {
  if (document.querySelector(".login-page")) return;
  document.body.classList.add("login-required");
  document.body.append(el("section", { class: "login-page" }, form("Log in to this cluster")));
  document.querySelector(".login-page input").focus();
}

/** Opens the login form above the page. */
export function showDialog() {
  if (document.querySelector(".login-dialog")) return;
  const dialog = el("dialog", { class: "login-dialog", "aria-label": "Log in", onclose: () => dialog.remove() },
    form("Log in for logs and actions", el("button", { type: "button", onclick: () => dialog.close() }, "Cancel")));
  document.body.append(dialog);
  dialog.showModal();
}

/** Adds the button that logs in or out to the header, or updates it. */
export function showButton() {
  const header = document.querySelector("header");
  const button = header.querySelector("button.login") ?? header.appendChild(el("button", { class: "login" }));
  const logOut = async () => {
    // Otherwise the link would log in again. cantal's own port cannot end a login.
    const url = verwalterUrl("/v1/logout");
    if (url) await post(url, null, AbortSignal.timeout(LOGOUT_TIMEOUT_MS)).catch(() => null);
    saveToken(null);
    location.reload();
  };
  button.textContent = isLoggedIn() ? "Log out" : "Log in";
  button.onclick = isLoggedIn() ? logOut : showDialog;
}

/** Adds the button to the header, with the user's name and whether the login may only read. */
export async function showLogin() {
  showButton();
  const url = verwalterUrl("/v1/login");
  const { user, may_operate: mayOperate } = url && await get(url).catch(() => null) || {};
  if (!user) return;
  document.body.classList.toggle("read-only", !mayOperate);
  document.querySelector("header button.login").before(el("span", { class: "login-user" }, mayOperate ? user : `${user} (read-only)`));
}
