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
      { name: "What", value: row => row.text, show: row => el("a", { href: more(row.key) }, row.text) },
      { name: "Rule", value: row => row.rule },
      { name: "For", value: row => row.age, unit: "s" },
    ],
  });
const now = sheet("alerts", "Nothing is wrong."),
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
    heading("Alerts"),
    now(aged(alerts)),
    el(
      "p",
      { class: "quiet" },
      "Crash loops, silent machines, disks, memory, clocks and schedules are watched without a rule. ",
      el("code", {}, "alerts.yaml"),
      rules ? ` has ${rules} more.` : " can add rules, and a command that tells you.",
    ),
    unmatched.length
      ? [el("h2", {}, "Rules that have nothing to look at"), unmatched.map(({ rule, text }) => el("p", { class: "warn" }, `${rule}: ${text}`))]
      : null,
    waiting.length ? [el("h2", {}, "Wrong, but not yet for long enough"), soon(aged(waiting))] : null,
    el("h2", {}, "What has happened"),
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
      : el("p", { class: "quiet" }, "Nothing since the agent began."),
  );
}

live(() => Promise.all([get("/v2/status"), get("/v2/alerts"), get("/v2/events")]), 2, draw);
