// What the daemons' pages share: elements without HTML strings, live data, numbers for people, small curves.
//
//   import { el, live, show, spark, bytes } from "/live.js";
//   live("/v2/status", 5, status =>
//     show(document.querySelector("main"), el("h1", {}, status.hostname), el("p", {}, bytes(status.memory))));

const SVG = "http://www.w3.org/2000/svg";
const HANDLERS = ["onclick", "onchange", "oninput", "onsubmit"];

// A proxy may show this daemon below a path, which all of its pages have before theirs.
const root = import.meta.url.startsWith("http") ? new URL(".", import.meta.url).pathname : "/";

/** A path of this daemon, "/v2/status", as the browser has to write it. */
const at = url => (/^\/(?!\/)/.test(url) ? root + url.slice(1) : url);

function fill(node, attributes, children) {
  for (const [name, given] of Object.entries(attributes)) {
    const value = name === "href" && given ? at(String(given)) : given;
    if (typeof value === "function") node[name] = value;
    else if (value !== null && value !== undefined && value !== false) node.setAttribute(name, value === true ? "" : value);
  }
  // What is no element becomes text, so that no value from anywhere is ever read as HTML.
  node.append(...children.flat(Infinity).filter(child => child !== null && child !== undefined && child !== false));
  return node;
}

/** An element: el("td", {class: "number"}, 5). Functions become handlers: {onclick: () => …}. */
export function el(name, attributes = {}, ...children) {
  return fill(document.createElement(name), attributes, children);
}

/** Returns the children for a daemon's message, in which backticks enclose commands and names. */
export const withCode = message => String(message).split(/`([^`]+)`/).map((part, index) => index % 2 ? el("code", {}, part) : part);

/**
 * Makes the children of a node these. What is the same stays, with its selection, focus, scroll and open
 * details.
 */
export function show(node, ...children) {
  const old = [...node.childNodes];
  const fresh = [...fill(document.createDocumentFragment(), {}, children).childNodes];
  fresh.forEach((child, index) => index < old.length ? renew(old[index], child) : node.append(child));
  old.slice(fresh.length).forEach(child => child.remove());
}

function renew(old, fresh) {
  // What draws itself has a function `takes`, which gets the fresh one: see plot.js.
  if (old.nodeName !== fresh.nodeName || !old.takes !== !fresh.takes) return old.replaceWith(fresh);
  if (old.takes) return old.takes(fresh);
  if (old.nodeType !== 1) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  const kept = name => name === "open" && old.nodeName === "DETAILS";
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name) && !kept(name)) old.removeAttribute(name);
  for (const { name, value } of [...fresh.attributes]) if (old.getAttribute(name) !== value && !kept(name)) old.setAttribute(name, value);
  for (const name of HANDLERS) if (old[name] !== fresh[name]) old[name] = fresh[name];
  show(old, ...fresh.childNodes);
}

/**
 * Stores a login token, or removes it if `token` is null. Returns false if the token is malformed. Only pages
 * from the same port can read localStorage, whereas a cookie would be sent to every port of the host.
 */
export function saveToken(token) {
  if (token === null) localStorage.removeItem("pass");
  else if (/^\d+\.[0-9a-f]+$/.test(token)) localStorage.setItem("pass", token);
  else return false;
  return true;
}

/** Stores the token from a link of `cantal login` or `verwalter login`. Returns whether the URL had one. */
function logInFromUrl() {
  const given = new URLSearchParams(globalThis.location?.hash.slice(1)).get("pass");
  if (!given || !saveToken(given)) return false;
  history.replaceState(null, "", location.pathname + location.search);
  return true;
}
logInFromUrl();
// A browser does not load the page again if only the fragment of its URL changes.
globalThis.addEventListener?.("hashchange", () => logInFromUrl() && location.reload());

let wasRejected = false;
export const hasToken = () => Boolean(pass());
/** Returns whether the browser has a login token that no daemon has rejected. */
export const isLoggedIn = () => hasToken() && !wasRejected;
const loginForm = () => import("./login.js");
if (hasToken()) loginForm().then(login => login.showLogin());

/** Returns whether a request has failed because the user has no login, or one that may only read. */
export const isDenied = error => error?.status === 401 || error?.status === 403;

/** Returns an element in place of content that was denied with `error`. `subject` is a plural, such as "The logs". */
export function loginPrompt(subject, error) {
  if (error.status === 403) return el("p", { class: "quiet" }, withCode(`${subject} are hidden, because ${error.message}.`));
  return el("p", { class: "quiet" }, `${subject} need a login. `, el("button", { onclick: async () => (await loginForm()).showDialog() }, "Log in"));
}

/** The root of verwalter's web UI if verwalter forwards this page from another daemon, or else undefined. */
const forwarderRoot = /^(.*?\/)v1\/(cantal|leader|node)\//.exec(root)?.[1];

/** Returns the URL of `path` in the web UI of verwalter that the user has opened, or undefined on cantal's own port. */
export function verwalterUrl(path) {
  const base = forwarderRoot ?? (document.title.endsWith("verwalter") ? root : undefined);
  return base && location.origin + base + path.slice(1);
}

/** Returns the URL of a page of the cantal agent at `address`. `node` is its host name or machine ID. */
export function nodeUrl(node, address, path = "/") {
  // An agent has no TLS, even if this page comes through a proxy that does.
  if (!forwarderRoot) return `http://${address}${path}`;
  return `${location.origin}${forwarderRoot}v1/node/${encodeURIComponent(node)}/v1/cantal${path}`;
}

function pass() {
  // A browser may be set to keep nothing.
  try { return localStorage.getItem("pass"); } catch { return null; }
}

/** As `fetch`, for paths of this daemon, with the pass of who has logged in. */
export async function request(url, options = {}) {
  const token = pass();
  const response = await fetch(at(url), token ? { ...options, headers: { ...options.headers, "Cluster-Login": token } } : options);
  if (response.status === 401) {
    wasRejected = true;
    const login = await loginForm();
    login.showButton();
    if (response.headers.has("Cluster-Require-Login")) login.showPage();
    else if (options.method === "POST") login.showDialog();
  }
  return response;
}

/** A link to a file of this daemon that may need the pass, which browsers do not send by themselves. */
export function link(url, ...children) {
  const open = async event => {
    if (!pass()) return;
    event.preventDefault();
    location.assign(URL.createObjectURL(await (await request(url)).blob()));
  };
  return el("a", { href: url, onclick: open }, children);
}

/** The JSON of an answer, or an Error with the daemon's sentence. */
export async function answer(response) {
  if (response.ok) return response.status === 204 ? null : response.json();
  const problem = await response.json().catch(() => ({}));
  throw Object.assign(new Error(problem.error || `${response.status} ${response.statusText}`), { status: response.status });
}

/** What is at a URL, or an Error with the daemon's sentence. */
export async function get(url) {
  return answer(await request(url, { cache: "no-cache", signal: AbortSignal.timeout(10000) }));
}

/**
 * Sends a value as JSON; the answer, or an Error with the daemon's sentence. `signal`: of an AbortController,
 * for callers that may lose interest.
 */
export async function post(url, value, signal = AbortSignal.timeout(30000)) {
  const headers = { "Content-Type": "application/json" };
  return answer(await request(url, { method: "POST", headers, body: JSON.stringify(value), signal }));
}

/**
 * Fetches a URL now and every so many seconds while the page is looked at, and calls `draw` with the answer.
 * The head of the page tells when there is none. Returns a function that fetches at once. Instead of a URL
 * there may be a function that asks and returns a promise.
 */
export function live(url, seconds, draw) {
  const ask = typeof url === "function" ? url : () => get(url);
  let timer, busy = false;
  async function turn() {
    clearTimeout(timer);
    if (busy || document.hidden) return;
    busy = true;
    try {
      await draw(await ask());
      tell(url, null);
    } catch (error) {
      // Browsers have names of their own for a daemon that is not there.
      const silent = error instanceof TypeError && /fetch|network|load/i.test(error.message) || error.name === "TimeoutError";
      tell(url, silent ? "no response" : error.message);
      // A daemon's sentence is an Error; all others are mistakes of the page.
      if (!silent && error.constructor !== Error) console.error(error);
    }
    busy = false;
    timer = setTimeout(turn, seconds * 1000);
  }
  document.addEventListener("visibilitychange", turn);
  turn();
  return turn;
}

/** What does not answer, and since when. */
const problems = new Map();

function tell(source, problem) {
  if (problem === null) problems.delete(source);
  else problems.set(source, { problem, since: problems.get(source)?.since ?? new Date() });
  const [first] = problems.values();
  document.body.classList.toggle("stale", Boolean(first));
  const state = document.getElementById("state");
  if (state) state.textContent = first ? `${first.problem} since ${first.since.toTimeString().slice(0, 8)}` : "";
}

/** 1536 → "1.5KiB". The notation matches `size` in cli/units.rs. */
export function bytes(count) {
  if (count === null || count === undefined) return "–";
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  while (Math.abs(count) >= 1023.5 && unit < units.length - 1) [count, unit] = [count / 1024, unit + 1];
  return `${unit && Math.abs(count) < 99.95 ? count.toFixed(1) : Math.round(count)}${units[unit]}`;
}

/** A number in short: 1234567 → "1.23 M". */
export function short(number) {
  if (!Number.isFinite(number)) return "–";
  const size = Math.abs(number), unit = ["", " k", " M", " G", " T"].findLastIndex((_, index) => size >= 999.5 * 1000 ** (index - 1) || !index);
  const scaled = number / 1000 ** unit;
  return `${Number(scaled.toPrecision(3))}${["", " k", " M", " G", " T"][unit]}`;
}

/**
 * A value with its unit, for people: "B" and "B/s" in KiB, …, "s" as a duration, all others behind the
 * number.
 */
export function amount(value, unit = "") {
  if (!Number.isFinite(value)) return "–";
  if (unit.startsWith("B")) return `${bytes(value)}${unit.slice(1)}`;
  if (unit === "%") return `${Math.abs(value) < 9.95 ? Number(value.toFixed(1)) : Math.round(value)} %`;
  if (unit === "s") return value < 10 ? `${short(value)}s` : duration(value);
  return `${short(value)}${unit && !unit.startsWith("/") ? " " : ""}${unit}`;
}

/** Seconds as 45s, 12m30s, 5h10m, 3d4h. */
export function duration(seconds) {
  if (seconds === null || seconds === undefined) return "–";
  const s = Math.max(0, Math.floor(seconds));
  const pair = (big, a, small, b) => `${big}${a}${small ? small + b : ""}`;
  if (s < 60) return `${s}s`;
  if (s < 3600) return pair(Math.floor(s / 60), "m", s % 60, "s");
  if (s < 86400) return pair(Math.floor(s / 3600), "h", Math.floor(s / 60) % 60, "m");
  return pair(Math.floor(s / 86400), "d", Math.floor(s / 3600) % 24, "h");
}

/** A curve of numbers from old to new; null is a gap. `max`: the top, otherwise the greatest of them. */
export function spark(values, { max = 0, label = "" } = {}) {
  const top = Math.max(max, ...values.filter(Number.isFinite)) || 1;
  const wide = Math.max(values.length - 1, 1);
  let path = "", pen = "M";
  values.forEach((value, index) => {
    if (!Number.isFinite(value)) return void (pen = "M");
    path += `${pen}${(index * 100 / wide).toFixed(2)} ${(29 - 28 * Math.max(value, 0) / top).toFixed(2)}`;
    pen = "L";
  });
  const curve = fill(document.createElementNS(SVG, "path"), { d: path || "M0 29" }, []);
  const attributes = { class: "spark", viewBox: "0 0 100 30", preserveAspectRatio: "none", role: "img", "aria-label": label };
  return fill(document.createElementNS(SVG, "svg"), attributes, [curve]);
}
