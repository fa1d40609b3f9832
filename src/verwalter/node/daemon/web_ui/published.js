// The states and metrics that an application's services publish through shared memory.
import { duration, el, live, post, spark } from "./live.js";
import { table } from "./table.js";

const STATES_REFRESH_SECONDS = 2, METRICS_REFRESH_SECONDS = 5;
const HISTORY_MS = 60_000;
/** cantal keeps the values of an exited process. They are hidden when they are this much older than the latest scan. */
const MAX_SAMPLE_AGE_MS = 3000;
/** The labels that identify the metric, its process or a bucket of a histogram. */
const HIDDEN_LABELS = ["group", "metric", "pid", "cgroup", "appname", "le"];

/** A program can publish any `application` label, but cannot choose its `owner`. */
const belongsTo = (application, { owner }) => owner?.application === application && owner.instance;

/** Returns the current states. Ages use each node's own clock. */
export function stateRows(machines, application) {
  return Object.values(machines).flatMap(({ name: node, values }) => {
    const states = values?.published?.states ?? [];
    const scannedAt = Math.max(...states.map(({ time }) => time));
    const isFromLithos = ({ key, owner }) => key.state === `${application}/${owner.instance}`;
    return states
      .filter(state => belongsTo(application, state) && !isFromLithos(state))
      .filter(({ since, text, time }) => since && text && scannedAt - time <= MAX_SAMPLE_AGE_MS)
      .map(({ key, owner, text, since, time }) => ({ node, instance: owner.instance, name: key.state, text, seconds: (time - since) / 1000 }));
  }).sort((a, b) => b.seconds - a.seconds);
}

function metricName(key) {
  const histogramPart = key.le && (key.le === "sum" ? "sum" : "count");
  const labels = Object.entries(key).filter(([label]) => !HIDDEN_LABELS.includes(label)).map(pair => pair.join("="));
  return [[key.group, key.metric, histogramPart].filter(Boolean).join("."), ...labels].join(" ");
}

/** Returns a row for each metric of each process, with its `samples`, newest first. A histogram has rows for its count and its sum. */
export function metricRows(machines, application) {
  const rows = new Map();
  for (const { name: node, values } of Object.values(machines)) {
    const { times, series = [] } = values?.published ?? {};
    const isCurrent = item => times[0] - times[item.values.findIndex(Number.isFinite)] <= MAX_SAMPLE_AGE_MS;
    for (const { key, owner, values } of series.filter(item => belongsTo(application, item) && isCurrent(item))) {
      const name = metricName(key), id = `${node} ${key.pid} ${name}`;
      const samples = values.filter(Number.isFinite).map((value, index) => value + (rows.get(id)?.samples[index] ?? 0));
      rows.set(id, { id, name, node, instance: owner.instance, pid: key.pid, samples });
    }
  }
  return [...rows.values()].sort((a, b) => a.id.localeCompare(b.id));
}

const metricTable = table({
  name: "published",
  key: row => row.id,
  sort: "Service metric",
  columns: [
    { name: "Service metric", value: row => row.name, show: row => el("span", { class: "name" }, row.name) },
    { name: "Instance", value: row => row.instance },
    { name: "Node", value: row => row.node },
    { name: "PID", value: row => row.pid, narrow: false },
    { name: "Value", value: row => row.samples[0], unit: "" },
    { name: "Change in 1m", value: row => row.samples[0] - row.samples.at(-1), unit: "", narrow: false },
    { name: "Last minute", show: row => spark([...row.samples].reverse(), { label: row.name }), narrow: false },
  ],
});

export class PublishedValues {
  #states = {};
  #metrics = {};

  constructor(application, onChange) {
    // Separate requests keep the states visible if the metrics exceed the limits of a query.
    const watch = (result, seconds, toRows, source, filter, extract) => {
      const condition = ["And", ["Eq", "application", application], ["And", ["Has", "instance"], filter]];
      const rules = { published: { series: { source, condition }, extract, functions: [] } };
      const query = () => post("/v1/cantal/v2/cluster/query", { rules }).catch(error => ({ machines: {}, error }));
      live(query, seconds, ({ machines, error }) => {
        const failed = Object.values(machines).filter(machine => machine.error ?? machine.values?.published?.error);
        result.rows = toRows(machines, application);
        result.error = error?.message ?? (failed.length ? `no data from ${failed.map(({ name }) => name).join(", ")}` : null);
        onChange();
      });
    };
    watch(this.#states, STATES_REFRESH_SECONDS, stateRows, "Tip", ["Has", "pid"], ["Tip"]);
    watch(this.#metrics, METRICS_REFRESH_SECONDS, metricRows, "Fine", ["Has", "group"], ["HistoryByTime", HISTORY_MS]);
  }

  /** Returns a line for each state of an instance, oldest first. */
  states(node, instance) {
    return this.#states.rows?.filter(row => row.node === node && row.instance === instance).map(({ name, text, seconds }) =>
      el("div", { class: "published-state" }, name ? el("span", { class: "quiet" }, `${name}: `) : null, `${text}, `, el("b", {}, duration(seconds))));
  }

  metrics() {
    const error = this.#states.error ?? this.#metrics.error;
    return el("div", { class: "stacked" }, this.#metrics.rows?.length ? metricTable(this.#metrics.rows) : null,
      error ? el("p", { class: "quiet" }, `Cannot load all published states and metrics: ${error}`) : null);
  }
}
