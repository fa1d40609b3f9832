// What is wrong, what may become so, and what has happened.
import { el, get, live, show } from "./live.js";
import { table } from "./table.js";
import { ago, graph, heading, marked } from "./numbers.js";

const names = key =>
  Object.entries(key)
    .map(pair => pair.join("="))
    .join(" ");
/** Where there is more to see of it. */
const more = ({ metric, ...key }) => (metric ? graph(metric, key) : key.machine ? "/cluster" : key.clock ? graph("clock.offset") : "/applications");

const sheet = (name, empty) =>
  table({
    name,
    empty,
    key: row => row.rule + names(row.key),
    sort: "Severity",
    columns: [
      {
        name: "Severity",
        value: row => row.severity,
        show: row => el("span", { class: marked(row.severity) }, row.severity),
      },
      { name: "Alert", value: row => row.text, show: row => el("a", { href: more(row.key) }, row.text) },
      { name: "Rule", value: row => row.rule },
      { name: "Duration", value: row => row.age, unit: "s" },
    ],
  });
const now = sheet("alerts", "No alerts are firing on this node."),
  soon = sheet("waiting", "");

function event({ time, text, is_wrong: isWrong }, clock) {
  const at = new Date(time);
  return el(
    "tr",
    {},
    el("td", { class: "quiet", title: at.toLocaleString() }, `${ago(clock, time)} ago`),
    el("td", { class: isWrong ? "bad" : "good" }, isWrong ? "○" : "●"),
    el("td", {}, text),
  );
}

function draw([{ time }, { rules, alerts, waiting, unmatched }, { events }]) {
  const aged = list => list.map(one => ({ ...one, age: (time - one.since) / 1000 }));
  show(
    document.querySelector("main"),
    heading("Alerts on this node"),
    el("p", { class: "quiet" }, "For the alerts of other nodes, see the ", el("a", { href: "/cluster" }, "Cluster"), " page."),
    now(aged(alerts)),
    el(
      "p",
      { class: "quiet" },
      "Built-in alerts cover crash loops, unreachable nodes, disks, memory, clocks and schedules. ",
      el("code", {}, "alerts.yaml"),
      rules ? ` adds ${rules} custom rule${rules === 1 ? "" : "s"}.` : " can add custom rules and a notification command.",
    ),
    unmatched.length
      ? [el("h2", {}, "Rules that match no series"), unmatched.map(({ rule, text }) => el("p", { class: "warn" }, `${rule}: ${text}`))]
      : null,
    waiting.length ? [el("h2", {}, "Pending alerts"), soon(aged(waiting))] : null,
    el("h2", {}, "Recent events"),
    events.length
      ? el(
          "div",
          { class: "scroll" },
          el(
            "table",
            {},
            events.slice(0, 200).map(one => event(one, time)),
          ),
        )
      : el("p", { class: "quiet" }, "No events since the agent started."),
  );
}

live(() => Promise.all([get("/v2/status"), get("/v2/alerts"), get("/v2/events")]), 2, draw);
