// What programs publish about themselves: numbers, and what they are doing.
import { amount, el, get, live, show, spark } from "./live.js";
import { table } from "./table.js";
import { RATE, ask, both, curves, graph, heading, last, lately, measure, recent } from "./numbers.js";

// The agent's own figures have no process.
const PUBLISHED = both(["Has", "group"], ["Not", ["Eq", "group", "cantal"]]);
const owner = (key, processes) => key.appname ?? key.cgroup ?? processes.get(key.pid)?.name ?? `process ${key.pid}`;
const id = key => JSON.stringify(Object.entries(key).sort());

const sheet = table({
  name: "numbers",
  key: row => id(row.key),
  sort: "Application",
  find: row => Object.values(row.key).join(" "),
  empty: "No application publishes metrics. To publish some, see Application metrics in the manual.",
  columns: [
    { name: "Application", value: row => row.owner },
    {
      name: "Metric",
      value: row => `${row.key.group}.${row.key.metric}`,
      show: row => el("a", { href: row.href }, `${row.key.group}.${row.key.metric}`),
    },
    { name: "Value", value: row => row.value, show: row => amount(row.value, row.unit), unit: "" },
    { name: "Last minute", show: row => spark(row.curve, { label: `${row.key.metric} of ${row.owner}` }) },
    { name: "Total", value: row => row.total, unit: "", narrow: false },
    { name: "PID", value: row => row.key.pid, narrow: false },
  ],
});
const states = table({
  name: "states",
  key: row => id(row.key),
  sort: "Application",
  find: row => row.text,
  columns: [
    { name: "Application", value: row => row.owner },
    { name: "Component or instance", value: row => row.key.state ?? row.key.metric },
    { name: "State", value: row => row.text },
    { name: "Duration", value: row => row.age, unit: "s" },
  ],
});

function draw([{ all }, { metrics }, { time }, answers]) {
  const processes = new Map(all.map(process => [String(process.pid), process]));
  const rates = new Map(curves(answers.rates).series.map(({ key, values }) => [id(key), values]));
  // Numbers of programs that have ended are kept for an hour.
  const rows = curves(answers.levels)
    .series.filter(({ values }) => recent(values) !== null)
    .map(({ key, values }) => {
      const counted = metrics[key.metric]?.is_counted,
        curve = counted ? (rates.get(id(key)) ?? []) : values;
      return {
        key,
        curve,
        owner: owner(key, processes),
        value: counted ? recent(curve) : last(values),
        total: counted ? last(values) : null,
        unit: measure(key.metric, counted).unit,
        href: graph(key.metric, { group: key.group, pid: key.pid }),
      };
    });
  const doing = answers.states.states
    // Those of a program that has ended are kept for a minute.
    .filter(({ since, key }) => since && processes.has(key.pid))
    .map(one => ({ ...one, owner: owner(one.key, processes), age: (time - one.since) / 1000 }));
  show(
    document.querySelector("main"),
    heading("Applications"),
    el("p", { class: "quiet" }, "Metrics published by applications on this node. Counters are shown as rates per second."),
    doing.length ? [el("h2", {}, "States"), states(doing), el("h2", {}, "Metrics")] : null,
    sheet(rows),
  );
}

const RULES = {
  levels: lately(PUBLISHED),
  rates: lately(PUBLISHED, RATE),
  states: { series: { source: "Tip", condition: ["Has", "pid"] }, extract: ["Tip"], functions: [] },
};
live(() => Promise.all([get("/v2/processes"), get("/v2/names"), get("/v2/status"), ask(RULES)]), 2, draw);
