// The request, CPU and memory charts of an application, with a mark for each release.
import { align } from "./charts.js";
import { el, live, post, show, withCode } from "./live.js";
import { plot } from "./plot.js";
import { requestPlots, requestRules } from "./request-charts.js";
import { onRangeChange, rangeButtons, selectedRange } from "./time-range.js";
import { escapeRegex, isShown } from "./view.js";
import { sectionHeading } from "./widgets.js";

/** A longer step would hide a new hour for too long. */
const MAX_REFRESH_MS = 240_000;
const CHARTS = [
  { label: "CPU (100 % is one core)", unit: "%", metric: "cgroup.cpu.usage", scale: 1e-4, functions: [["NonNegativeDerivative"]] },
  { label: "Memory", unit: "B", metric: "cgroup.memory.working_set", scale: 1, functions: [] },
];
const NO_DATA_HINT = "The CPU and memory charts need running instances with cgroups. Check that `cgroup-name` is not null in /etc/lithos/master.yaml.";

/** Returns one cantal rule for each chart and service. A rule sums the service's instances on a node. */
function queryRules(application, services, { span, source }) {
  return Object.fromEntries(CHARTS.flatMap(({ metric, functions }) => services.map(service => {
    // The label `service` would also select one-off commands.
    const cgroup = `(^|\\.)lithos\\.${escapeRegex(application)}:${escapeRegex(service)}\\.\\d+$`;
    const owner = source === "Month" ? ["And", ["Eq", "application", application], ["Eq", "service", service]] : ["RegexLike", "cgroup", cgroup];
    const series = { source, condition: ["And", ["Eq", "metric", metric], owner] };
    return [`${metric} ${service}`, { series, extract: ["HistoryByTime", span], functions: [...functions, ["Sum", "Ignore"]] }];
  })));
}

/** Sums the responses of all nodes into the `times` and `series` of a plot. */
export function sumOverNodes(machines, services, { metric, scale }, step) {
  const curves = services.flatMap(service => Object.values(machines).flatMap(({ values }) => {
    const { times, series = [] } = values?.[`${metric} ${service}`] ?? {};
    return series.map(({ values }) => ({ name: service, times: times.slice(0, values.length), values }));
  }));
  const aligned = align(curves, step);
  const total = (parts, index) => {
    const samples = parts.map(({ values }) => values[index]).filter(Number.isFinite);
    return samples.length ? samples.reduce((a, b) => a + b) * scale : null;
  };
  const series = services.map(name => {
    const parts = aligned.series.filter(part => part.name === name);
    return { name, values: aligned.times.map((_, index) => total(parts, index)) };
  });
  return { times: aligned.times, series };
}

export class ApplicationCharts {
  #services = [];
  #marks = [];
  /** The data of each chart, or null before the first response. */
  #curves = null;
  #requestPlots = [];
  #error = null;
  #fetchedAt = 0;
  #refresh = null;
  #application;
  #container;

  constructor(application, container) {
    this.#application = application;
    this.#container = container;
    onRangeChange(() => {
      this.#fetchedAt = 0;
      this.#refresh?.();
    });
  }

  update(services, marks) {
    [this.#services, this.#marks] = [services, marks];
    this.#refresh ??= live(() => this.#fetch(), 1, () => this.#render());
    this.#render();
  }

  /** Queries all nodes, at most once for each step of the time range. */
  async #fetch() {
    const range = selectedRange(), services = this.#services;
    if (!services.length || !isShown(this.#container) || Date.now() - this.#fetchedAt < Math.min(range.step, MAX_REFRESH_MS)) return;
    this.#fetchedAt = Date.now();
    try {
      const rules = { ...queryRules(this.#application, services, range), ...requestRules(this.#application, range) };
      const { machines } = await post("/v1/cantal/v2/cluster/query", { rules });
      this.#requestPlots = requestPlots(machines, range.step);
      const missing = Object.values(machines).filter(machine => machine.error).map(machine => machine.name);
      this.#curves = CHARTS.map(chart => sumOverNodes(machines, services, chart, range.step));
      this.#error = missing.length ? `The charts lack the data of ${missing.join(", ")}.` : null;
      if (this.#curves.every(({ times }) => !times.length)) this.#error ??= range.source === "Month" ? "This range has one value per hour, and starts after three hours." : NO_DATA_HINT;
    } catch (error) {
      this.#error = `Cannot load the metrics: ${error.message}`;
    }
  }

  #render() {
    const to = Date.now(), from = to - selectedRange().span;
    const resourcePlots = CHARTS.map(({ label, unit }, index) => ({ label, unit, times: [], series: [], ...this.#curves?.[index] }));
    const plots = [...this.#requestPlots, ...resourcePlots].map(model => plot({ ...model, from, to, marks: this.#marks }));
    show(this.#container, sectionHeading("Metrics", rangeButtons()),
      el("div", { class: "plots" }, plots), this.#error ? el("p", { class: "quiet" }, withCode(this.#error)) : null);
  }
}
