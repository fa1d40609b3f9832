// Turns the proxy's metrics of all nodes into the request rate and response time of one application.
import { align } from "./charts.js";

const PERCENTILES = { median: 0.5, "95th percentile": 0.95, "99th percentile": 0.99 };
const SERVER_ERRORS = /^5/;
const STATUS_GROUPS = { all: /./, "client errors (4xx)": /^4/, "server errors (5xx)": SERVER_ERRORS };
/** The label that distinguishes the series of each metric. */
const LABELS = { responses: "status", duration_seconds: "le" };

export function requestRules(application, { span, source }) {
  return Object.fromEntries(Object.entries(LABELS).map(([metric, label]) => {
    const conditions = [["Eq", "group", "proxy"], ["Eq", "metric", metric], ["Eq", "application", application], ["NotEq", label, "sum"]];
    const series = { source, condition: conditions.reduce((all, next) => ["And", all, next]) };
    return [metric, { series, extract: ["HistoryByTime", span], functions: [["NonNegativeDerivative"], ["SumBy", label, "Ignore", false]] }];
  }));
}

/** Replaces each sample with the mean of its step. `align` keeps one sample per step, and would lose short bursts. */
function meansPerStep(times, values, step) {
  const steps = new Map(), stepOf = index => Math.floor(times[index] / step);
  values.forEach((value, index) => {
    if (Number.isFinite(value)) steps.set(stepOf(index), [...steps.get(stepOf(index)) ?? [], value]);
  });
  return values.map((_, index) => steps.get(stepOf(index))?.reduce((mean, value, _, all) => mean + value / all.length, 0) ?? null);
}

/** Returns the `times` and, for each of them, the cluster's `rates` as `[label value, rate]` pairs. */
function clusterRates(machines, metric, step) {
  const { times, series } = align(Object.values(machines).flatMap(machine => {
    const { times, series = [] } = machine.values?.[metric] ?? {};
    return series.map(({ key, values }) =>
      ({ name: key[LABELS[metric]], times: times.slice(0, values.length), values: meansPerStep(times, values, step) }));
  }), step);
  const rates = times.map((_, index) => {
    const sums = new Map();
    for (const { name, values } of series) sums.set(name, (sums.get(name) ?? 0) + (values[index] ?? 0));
    return [...sums];
  });
  return { times, rates };
}

const totalRate = rates => rates.reduce((sum, [, rate]) => sum + rate, 0);

/** Interpolates within a bucket of the histogram. Returns null without requests. */
export function percentile(rates, fraction) {
  const buckets = rates.map(([bound, rate]) => [Number(bound) || Infinity, rate]).sort(([a], [b]) => a - b);
  let remaining = totalRate(buckets) * fraction, lower = 0;
  for (const [upper, rate] of buckets) {
    if (rate > 0 && remaining <= rate) return upper === Infinity ? lower : lower + (upper - lower) * remaining / rate;
    [remaining, lower] = [remaining - rate, upper];
  }
  return null;
}

/** Returns the models of both plots, or none for an application without a domain. */
export function requestPlots(machines, step) {
  const model = (metric, curves, valueOf) => {
    const { times, rates } = clusterRates(machines, metric, step);
    const series = Object.entries(curves).map(([name, curve]) =>
      ({ name, isBad: curve === SERVER_ERRORS, values: rates.map(sample => valueOf(sample, curve)) }));
    return { times, series };
  };
  const groupRate = (rates, pattern) => totalRate(rates.filter(([status]) => pattern.test(status)));
  return [
    { label: "Requests", unit: "/s", ...model("responses", STATUS_GROUPS, groupRate) },
    { label: "Response time", unit: "s", ...model("duration_seconds", PERCENTILES, percentile) },
  ].filter(({ times }) => times.length);
}
