// Questions of the pages about the history, and what they have in common to draw the answers.
import { amount, duration, el, nodeUrl, post } from "./live.js";
import { plot } from "./plot.js";

export const named = expression => ["RegexLike", "metric", expression];
export const equal = (name, value) => ["Eq", name, value];
export const both = (...all) => all.reduce((a, b) => ["And", a, b]);
export const RATE = ["NonNegativeDerivative"];
export const SUM = ["Sum", "Ignore"];
export const by = name => ["SumBy", name, "Ignore", false];

export const HOUR = 3600000;
const MINUTE = 60000, DAY = 24 * HOUR;
/** Samples of a small curve: a minute. */
const SHORT = 30;
const SPANS = { "10m": 10 * MINUTE, "1h": HOUR, "6h": 6 * HOUR, "1d": DAY, "7d": 7 * DAY, "30d": 30 * DAY };

/** A rule for the samples of so many milliseconds: each of the last hour, means of half minutes for a day, then hours. */
export const during = (time, condition, ...functions) => ({
  series: { source: time > DAY + HOUR ? "Month" : time > HOUR ? "Day" : "Fine", condition },
  extract: ["HistoryByTime", time],
  functions,
});
/** A rule for the samples of a small curve. */
export const lately = (condition, ...functions) => ({
  series: { source: "Fine", condition },
  extract: ["HistoryByNum", SHORT],
  functions,
});
/** A rule for the newest samples. */
export const newest = condition => ({ series: { source: "Fine", condition }, extract: ["HistoryByNum", 1], functions: [] });

/** Answers to rules by their names. */
export const ask = async rules => (await post("/v2/query", { rules })).values;

/** An answer as plots take it: from old to new, and all series as long as the times. */
export function curves({ times, series }) {
  const missing = count => Array(Math.max(count, 0)).fill(null);
  return {
    times: [...times].reverse(),
    series: series.map(({ key, owner, values }) => ({ key, owner, values: [...values, ...missing(times.length - values.length)].reverse() })),
  };
}

/** Values of the series with such names, from old to new; nothing if there is none. */
export function values({ times, series }, names = {}) {
  const found = series.filter(({ key }) => Object.entries(names).every(([name, value]) => key[name] === value)).slice(0, 1);
  return curves({ times, series: found }).series[0]?.values ?? [];
}
export const MEMORY = "available|MemTotal|Buffers|Cached";
/** Memory that programs can still get. */
export const free = answer => values(answer, { metric: "memory.available" });
/** The newest sample; null: there is none, which is something else than 0. */
export const last = list => list[list.length - 1] ?? null;
export const mean = list => {
  const there = list.filter(Number.isFinite);
  return there.length ? there.reduce((a, b) => a + b, 0) / there.length : null;
};
/** What a rate was in the last ten seconds: single samples jump. */
export const recent = list => mean(list.slice(-5));
export const scaled = (list, factor) => list.map(value => (value === null ? null : value * factor));

/** By a name: a map from its values to the curves that lie in an answer. */
export function told(answer, name) {
  const all = new Map();
  for (const { key, values } of curves(answer).series) {
    const found = all.get(key[name]) ?? {};
    all.set(key[name], { ...found, [key.metric ?? ""]: values });
  }
  return all;
}

/** The time that a page looks at, as chosen in its address. */
export function chosen() {
  const name = new URLSearchParams(location.search).get("last");
  return Object.hasOwn(SPANS, name) ? name : "10m";
}
export const span = (most = Infinity) => Math.min(SPANS[chosen()], most);
/** Seconds between two looks: what is half an hour wide changes no more within two seconds. */
export const pause = () => (span() > HOUR ? 30 : span() > 10 * MINUTE ? 10 : 2);

/** Links to other times. Of single processes an hour is kept. */
export function times(most = DAY) {
  const link = name => {
    const address = new URL(location.href);
    address.searchParams.set("last", name);
    return el("a", { href: address.search, "aria-current": name === chosen() ? "true" : null }, name);
  };
  return el(
    "nav",
    { class: "times", "aria-label": "Time range" },
    Object.keys(SPANS)
      .filter(name => SPANS[name] <= most)
      .map(link),
  );
}

/**
 * A plot of some metrics of an answer: [{metric, name, factor}]. What is not measured is left out, or the
 * plot is.
 */
export function drawn(label, unit, answer, span, lines, top) {
  const times = [...answer.times].reverse(),
    to = last(times);
  const series = lines
    .map(({ metric, name, factor = 1 }) => ({ name, values: scaled(values(answer, { metric }), factor) }))
    .filter(({ values }) => values.length);
  return series.length || !times.length ? plot({ label, unit, times, top, from: to - span, to, series }) : null;
}

/**
 * Where a metric is drawn: the question is METRIC NAME=VALUE …, as for `cantal query`, with quotes where they
 * are needed.
 */
export function graph(metric, key = {}) {
  const words = Object.entries(key).map(([name, value]) => `${name}=${/^[^\s"]+$/.test(value) ? value : JSON.stringify(value)}`);
  return `/graph?${new URLSearchParams({ q: [metric, ...words].join(" ") })}`;
}

/** The words of such a question: the metric, which may be an expression, and names with their values. */
export function understood(text) {
  const words = text.match(/(?:"(?:\\.|[^"\\])*"|[^\s"])+/g) ?? [];
  const pairs = words.slice(1).map(word => {
    const [, name, value] = word.match(/^([^="]+)=(.*)$/) ?? [];
    try {
      return [name.trim(), value.startsWith('"') ? JSON.parse(value) : value];
    } catch {
      throw new SyntaxError(`invalid label filter ${word}: expected LABEL=VALUE after the metric name`);
    }
  });
  return { metric: words[0] ?? "", pairs };
}

/** What a metric is measured in, and by what it is multiplied for that. */
export function measure(metric, isRate) {
  const is = expression => new RegExp(expression).test(metric);
  if (isRate && is("^(cpu|core)\\.|(user|system)_time$")) return { unit: "%", factor: 1 };
  if (isRate && is("^pressure|^cgroup\\.(cpu\\.(usage|user|system|throttled_time)|.*pressure)$"))
    return { unit: "%", factor: 1 / 10000 };
  const sizes =
    "bytes$|^memory\\.(?!HugePages)|^(rss|vsize|swap)$|^zfs\\.arc\\.(size|c_)|^filesystem\\.(size|free|available)$|^cgroup\\.memory\\.(?!faults|killed|pressure)";
  return { unit: (is(sizes) ? "B" : "") + (isRate ? "/s" : ""), factor: 1 };
}

/** A rule for the worst alert of a machine. */
export const WORST = { series: { source: "Tip", condition: both(equal("state", "cantal.alert"), ["Not", ["Has", "pid"]]) }, extract: ["Tip"], functions: [] };
/** Its answer as { mark, text }; null: there is none. */
export function worst(answer) {
  const [, severity, text] = answer?.states.find(({ since }) => since)?.text.match(/^(\w+): (.*)$/s) ?? [];
  return text ? { mark: marked(severity), text } : null;
}
export const marked = severity => (severity === "critical" ? "bad" : "warn");
/** The first page of another agent. */
export const home = (address, id) => (address ? nodeUrl(id, address) : null);

export const percent = value => amount(value, "%");
export const speed = value => amount(value, "B/s");
/** How long ago something was by the clock of the agent. */
export const ago = (now, then) => (then ? duration((now - then) / 1000) : "–");
export const heading = (title, ...more) => el("div", { class: "heading" }, el("h1", {}, title), ...more);
