// The event history and the audit history of the cluster, newest first.
import { el, get, isDenied, live, loginPrompt, show, withCode } from "./live.js";
import { list } from "./schedule.js";
import { textFilter } from "./search.js";
import { setUrlParameters, urlParameter } from "./url-state.js";
import { table } from "./view.js";
import { loading } from "./widgets.js";

const main = document.querySelector("main");
const MOST = 500;
const find = el("input", { type: "search", placeholder: "Filter by application, node or user", "aria-label": "Search", value: urlParameter("filter") });
const rows = el("div", { id: "history", class: "stacked" });
const tabs = el("nav", { class: "tabs" });
const showsAudit = new URLSearchParams(globalThis.location?.search).has("audit");
/** The title and the field of each column after the time. */
const columns = showsAudit ? { User: "user", Source: "source", Node: "node", Action: "action", Result: "result" } : { Event: "text" };
let events = null, errors = [], denial = null;

/** Returns the events that contain all words, newest first. */
export function found(events, words) {
  const matches = textFilter(words);
  return list(events).filter(({ text }) => matches(String(text))).reverse();
}

/** Omits the elections of a single server, which elects itself at each start. */
async function fetchEvents() {
  const [status, all] = await Promise.all([get("/v1/status"), get("/v1/events")]);
  const elections = [`${status.hostname} became the leader`, "the cluster has no leader"];
  return list(all).filter(({ text }) => status.peers || !elections.includes(text));
}

/** Merges the audit records of all nodes, because each node has only the requests that it received. */
async function fetchAudit() {
  const [status, peers] = await Promise.all([get("/v1/status"), get("/v1/peers")]);
  const failures = [];
  const fetchNode = node => get(`/v1/node/${encodeURIComponent(node)}/v1/audit`).then(
    records => list(records).map(record => ({ ...record, node, text: [record.user, record.source, node, record.action, record.result].join(" ") })),
    error => {
      if (error.status === 403) throw error;
      failures.push(`The records of ${node} are missing: ${error.message}`);
      return [];
    });
  const names = new Set([status, ...list(peers)].map(node => node.hostname));
  const all = await Promise.all([...names].map(fetchNode));
  errors = failures.sort();
  return all.flat().sort((a, b) => a.time - b.time);
}

function row(event) {
  const date = new Date(Number(event.time) || 0);
  return el("tr", {}, el("td", {}, el("time", { datetime: date.toISOString() }, date.toLocaleString())),
    Object.values(columns).map(field => el("td", {}, showsAudit ? event[field] : withCode(event[field]))));
}

function draw() {
  const filter = find.value ? new URLSearchParams({ filter: find.value }) : "";
  show(tabs, tab("Events", `/events${filter && `?${filter}`}`, !showsAudit), tab("Audit history", `/events?audit${filter && `&${filter}`}`, showsAudit));
  if (denial) return show(rows, loginPrompt(showsAudit ? "The audit records" : "The events", denial));
  if (!events) return show(rows, loading());
  const some = found(events, find.value).slice(0, MOST);
  show(rows, ...errors.map(text => el("p", { class: "bad" }, text)),
    some.length ? table(["Time", ...Object.keys(columns)], some.map(row)) : el("p", { class: "quiet" }, "No events."));
}

show(main);
const tab = (title, href, isCurrent) => el("a", { href, "aria-current": isCurrent && "page" }, title);
main.append(el("div", { class: "heading title" }, el("h1", {}, "History"), find), tabs, rows);
find.addEventListener("input", () => {
  setUrlParameters({ filter: find.value });
  draw();
});

async function fetchHistory() {
  try {
    if (!denial) events = await (showsAudit ? fetchAudit() : fetchEvents());
  } catch (error) {
    if (!isDenied(error)) throw error;
    denial = error;
  }
}

draw();
live(fetchHistory, 5, draw);
