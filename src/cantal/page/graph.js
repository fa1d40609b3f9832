// Any series over any time that is kept. The address of the page is the query, so that it can be shared.
import { el, get, live, post, show } from "./live.js";
import { plot } from "./plot.js";
import { table } from "./table.js";
import {
  HOUR,
  RATE,
  SUM,
  both,
  by,
  chosen,
  curves,
  during,
  equal,
  graph,
  heading,
  last,
  mean,
  measure,
  named,
  pause,
  scaled,
  span,
  times,
  understood,
} from "./numbers.js";

/** Most curves that can be told apart, and those of a small plot. */
const MOST = 24,
  FEW = 6;
const address = new URLSearchParams(location.search);
const q = address.get("q") ?? "",
  sum = address.get("sum") ?? "",
  all = address.has("all"),
  as = address.get("as") ?? "";
// A time that does not move on: ?from=2026-01-31T10:00:00Z&to=…
const [from, to] = ["from", "to"].map(name => Date.parse(address.get(name)));
const isFixed = from < to;
const main = document.querySelector("main");

/** What the agent tells of itself, with `group=cantal`. It describes none of them, since programs may have the same names. */
const OWN = new Map([
  ["alerts", "alerts firing on this node"],
  ["history_bytes", "memory used by stored samples"],
  ["num_peers", "known peers"],
  ["num_stale", "peers that no node has reached for ten minutes"],
  ["scan_duration", "duration of the last metric collection, milliseconds"],
  ["series", "stored series"],
].map(([name, text]) => [name, `Agent metric (group=cantal): ${text}`]));

const sheet = table({
  name: "metrics",
  key: row => row.name,
  sort: "Metric",
  columns: [
    {
      name: "Metric",
      value: row => row.name,
      show: row => el("a", { href: graph(row.name.replace(/[^\w.]/g, "\\$&")) }, row.name),
    },
    { name: "Description", value: row => row.about ?? OWN.get(row.name) ?? "" },
    { name: "Series", value: row => row.series, unit: "", narrow: false },
    { name: "Labels", value: row => row.names.join(", "), narrow: false },
  ],
});

/** What the page begins with: a title, and a question with what follows from it. */
const FIRST = [
  ["CPU usage (100 % per CPU)", "cpu.(user|system|iowait|steal)"],
  ["Memory", "memory.(MemAvailable|Cached|Buffers|SwapFree)"],
  ["Disk I/O", "disk.(read|write).bytes", "device"],
  ["Network", "net.interface.[rt]x.bytes", "interface"],
  ["Free disk space", "filesystem.available"],
  ["Memory by cgroup", "cgroup.memory.working_set"],
  ["Processes and threads", "proc_total|processes.count"],
  ["Temperatures", "(sensor|zone).temperature"],
];

/** Goes to another time. */
function go(from, to) {
  const next = new URL(location.href),
    text = at => new Date(at).toISOString().replace(/\.\d+/, "");
  next.searchParams.delete("last");
  next.searchParams.set("from", text(from));
  next.searchParams.set("to", text(Math.max(to, from + 10000)));
  location.assign(next);
}

function form(metrics, names) {
  const select = (name, value, options) =>
    el(
      "select",
      { name, "aria-label": name },
      options.map(([key, text]) => el("option", { value: key, selected: key === value }, text)),
    );
  return el(
    "form",
    { class: "question" },
    el("input", {
      name: "q",
      value: q,
      list: "known",
      size: 50,
      placeholder: "METRIC LABEL=VALUE …",
      "aria-label": "Query",
      autocomplete: "off",
      spellcheck: "false",
    }),
    el(
      "datalist",
      { id: "known" },
      Object.keys(metrics).map(name => el("option", { value: name })),
    ),
    select("as", as, [
      ["", "automatic"],
      ["rate", "rate per second"],
      ["value", "raw value"],
    ]),
    select("sum", sum, [["", "each series"], ["all", "sum of all"], ...names.map(name => [`by ${name}`, `sum by ${name}`])]),
    el("label", {}, el("input", { type: "checkbox", name: "all", value: 1, checked: all }), " all nodes"),
    (isFixed ? ["from", "to"] : ["last"]).map(name =>
      el("input", { type: "hidden", name, value: name === "last" ? chosen() : address.get(name) }),
    ),
    el("button", {}, "Plot"),
  );
}

/** Buttons for a time that does not move on. */
function moves() {
  const wide = to - from,
    button = (text, from, to) => el("button", { type: "button", onclick: () => go(from, to) }, text);
  const next = new URL(location.href);
  ["from", "to"].forEach(name => next.searchParams.delete(name));
  return el(
    "p",
    { class: "filter" },
    button("← Earlier", from - wide / 2, to - wide / 2),
    button("Later →", from + wide / 2, to + wide / 2),
    button("Zoom out", from - wide / 2, to + wide / 2),
    el("a", { href: next.search }, "Now"),
  );
}

/** What tells a series from the others that are drawn. */
function label(key, keys) {
  const differing = Object.entries(key).filter(([name, value]) => keys.some(other => other[name] !== value));
  return (
    differing.map(([name, value]) => (name === "metric" || name === "machine" ? value : `${name}=${value}`)).join(" ") ||
    key.metric ||
    "all"
  );
}

/** Answers of one machine or of all, as one list of series at the times of the first. */
function together(answer) {
  if (!all) return curves(answer.values.it);
  const machines = Object.values(answer.machines)
    .filter(({ values }) => values)
    .map(({ name, values }) => ({ name, ...curves(values.it) }));
  const longest = machines.reduce((a, b) => (b.times.length > a.times.length ? b : a), { times: [] }).times;
  // Agents measure at moments of their own: each sample belongs to the nearest of them.
  const fit = (times, values) => {
    let at = 0;
    return longest.map(time => {
      while (at + 1 < times.length && Math.abs(times[at + 1] - time) <= Math.abs(times[at] - time)) at++;
      return Math.abs(times[at] - time) < 60000 ? values[at] : null;
    });
  };
  return {
    times: longest,
    series: machines.flatMap(({ name, times, series }) =>
      series.map(({ key, values }) => ({ key: { machine: name, ...key }, values: fit(times, values) })),
    ),
  };
}

/** Processes by name, since nobody knows their numbers by heart. */
async function withNames({ times, series }) {
  if (all || !series.some(({ key }) => key.pid)) return { times, series };
  const names = new Map((await get("/v2/processes")).all.map(({ pid, name }) => [String(pid), `${pid} ${name}`]));
  return {
    times,
    series: series.map(({ key, values }) => ({
      key: key.pid ? { ...key, pid: names.get(key.pid) ?? `${key.pid} exited` } : key,
      values,
    })),
  };
}

/** Metrics whose names an expression describes; none if it is not finished. */
function fitting(metrics, expression) {
  try {
    const whole = new RegExp(`^(?:${expression})$`);
    return Object.entries(metrics).filter(([name]) => whole.test(name));
  } catch {
    return [];
  }
}
const isCounted = found => found.length > 0 && found.every(([, one]) => one.is_counted);

/** The plots of the beginning, of what this machine has. */
async function first(metrics) {
  const all = FIRST.map(([title, metric, name]) => ({ title, metric, name, found: fitting(metrics, metric) })).filter(({ found }) => found.length);
  const rule = ({ metric, name, found }) =>
    during(span(), named(`^(?:${metric})$`), ...(isCounted(found) ? [RATE] : []), ...(name ? [by(name)] : []));
  const { values } = await post("/v2/query", { rules: Object.fromEntries(all.map(one => [one.title, rule(one)])) });
  return all.map(({ title, metric, name, found }) => {
    const { times, series } = curves(values[title]);
    const { unit, factor } = measure(found[0][0], isCounted(found));
    return { title, metric, name, unit, times, series: series.map(({ key, values }) => ({ key, values: scaled(values, factor) })) };
  });
}

async function ask() {
  const [{ metrics }, { time }] = await Promise.all([get("/v2/names"), get("/v2/status")]);
  if (!q.trim()) return { metrics, plots: await first(metrics) };
  try {
    return await query(metrics, time);
  } catch (error) {
    if (!(error instanceof SyntaxError) && error.status !== 400) throw error;
    // The agent's message has the rule's name and the anchored expression, which the user has not typed.
    return { metrics, error: error.message.replace(/^it: /, "").replace(/"\^\(\?:(.*)\)\$"/, '"$1"') };
  }
}

async function query(metrics, time) {
  const { metric, pairs } = understood(q),
    matching = fitting(metrics, metric);
  const isRate = as === "rate" || (as === "" && isCounted(matching));
  const functions = [...(isRate ? [RATE] : []), ...(sum === "all" ? [SUM] : sum ? [by(sum.slice(3))] : [])];
  const rule = during(
    isFixed ? time - from + 60000 : span(),
    both(named(`^(?:${metric})$`), ...pairs.map(pair => equal(...pair))),
    ...functions,
  );
  const answer = await post(all ? "/v2/cluster/query" : "/v2/query", { rules: { it: rule } });
  return { metrics, matching, answer: await withNames(together(answer)), measure: measure(matching[0]?.[0] ?? metric, isRate) };
}

/** What processors spend their time on, from the bottom of a plot to its top. */
const MODES = ["user", "nice", "system", "irq", "softirq", "steal", "iowait", "idle"].map(mode => `cpu.${mode}`);
/** Whether series are parts of a whole, which are drawn as areas on top of each other. */
const areParts = series => series.length > 1 && series.every(({ key }) => MODES.includes(key.metric));

/** The greatest series with names that tell them apart, and how many there are. */
function greatest(series, most) {
  const weight = ({ values }) => mean(values) ?? -Infinity,
    found = [...series].sort((a, b) => weight(b) - weight(a)),
    keys = found.map(({ key }) => key);
  // Areas keep their places.
  const shown = areParts(series) ? found.slice(0, most).sort((a, b) => MODES.indexOf(a.key.metric) - MODES.indexOf(b.key.metric)) : found.slice(0, most);
  return shown.map(({ key, values }) => ({ name: label(key, keys), values }));
}

/** A plot whose title leads to the same one alone. */
function small({ title, metric, name, unit, times, series }) {
  const to = last(times),
    question = new URLSearchParams({ q: metric, ...(name ? { sum: `by ${name}` } : {}), last: chosen() });
  return el(
    "section",
    {},
    plot({ label: title, unit, times, series: greatest(series, FEW), adds: areParts(series), from: to - span(), to }),
    el("a", { class: "more", href: `/graph?${question}` }, metric),
  );
}

function draw({ metrics, plots = [], matching = [], answer, measure, error }) {
  const names = [...new Set(matching.flatMap(([, one]) => one.names))].sort();
  const list = () => sheet(Object.entries(metrics).map(([name, one]) => ({ name, ...one })));
  if (!answer)
    return show(
      main,
      heading("Graph", times()),
      form(metrics, names),
      error ? el("p", { class: "bad", role: "alert" }, `Cannot plot the query: ${error}`) : el("div", { class: "plots" }, plots.map(small)),
      el("h2", {}, "All metrics"),
      el("p", { class: "quiet" }, "The metric name may be a regular expression, such as net.interface.[rt]x.bytes"),
      list(),
    );
  const found = answer.series,
    series = greatest(found, MOST).map(({ name, values }) => ({ name, values: scaled(values, measure.factor) }));
  const end = isFixed ? to : last(answer.times);
  show(
    main,
    heading("Graph", isFixed ? null : times()),
    form(metrics, names),
    isFixed ? moves() : null,
    el("p", { class: "quiet" }, matching.slice(0, FEW).map(([name, { about }]) => about && [el("b", {}, name), `: ${about}. `])),
    series.length
      ? el(
          "div",
          { class: "large" },
          plot({
            label: q,
            unit: measure.unit,
            times: answer.times,
            series,
            adds: areParts(found),
            from: isFixed ? from : end - span(),
            to: end,
            choose: go,
          }),
        )
      : [el("p", { class: "bad" }, "No series match the query in this time range. These metrics are available:"), list()],
    found.length > MOST ? el("p", { class: "quiet" }, `Showing the top ${MOST} of ${found.length} series.`) : null,
    series.length
      ? el(
          "p",
          { class: "quiet" },
          "Drag across the chart to zoom in. Share the URL of this page to share the chart.",
          (isFixed ? Date.now() - from : span()) > HOUR
            ? " Each point covers 30 seconds. Raw samples and per-process metrics are kept for only one hour."
            : null,
        )
      : null,
  );
}

live(ask, isFixed ? 3600 : pause(), draw);
