// The history of the cluster, the newest event first.
import { el, live, show } from "./live.js";
import { list } from "./schedule.js";
import { table } from "./view.js";

const main = document.querySelector("main");
const MOST = 500;
const find = el("input", { type: "search", placeholder: "Filter by role or node", "aria-label": "Search" });
const rows = el("div");
let events = [];

/** Those with all words, the newest first. */
export function found(events, words) {
  const all = words.toLowerCase().split(/\s+/).filter(Boolean);
  return list(events).filter(({ text }) => all.every(word => String(text).toLowerCase().includes(word))).reverse();
}

function draw() {
  const some = found(events, find.value).slice(0, MOST);
  show(rows, some.length ? table(["Time", "Event"], some.map(({ time, text }) => {
    const date = new Date(Number(time) || 0);
    return el("tr", {}, el("td", {}, el("time", { datetime: date.toISOString() }, date.toLocaleString())), el("td", {}, text));
  })) : el("p", { class: "quiet" }, "No events."));
}

show(main);
main.append(el("h1", {}, "Cluster history"), el("p", {}, find), rows);
find.addEventListener("input", draw);
live("/v1/events", 5, said => { events = said; draw(); });
