// What cantal knows about a role: a plot for each number, with a curve for each machine.
import { el, get, live, show } from "./live.js";
import { plot } from "./plot.js";
import { list, object } from "./schedule.js";

/** Units of what is always asked for, and their names. All else is named by the schedule. */
const KNOWN = { cpu: { label: "CPU usage", unit: "%", scale: 1e-4 }, memory: { label: "Memory", unit: "B", scale: 1 } };
/** Curves in a plot; those with the greatest values stay. */
const MOST = 16;
const STEP = 5000;

/**
 * Machines measure at times of their own. Makes curves with common times, from old to new, of `{name, times,
 * values}` from new to old. Left out is the newest time, which not all have reached.
 */
export function align(curves, step = STEP) {
  const at = time => Math.floor(time / step) * step;
  const times = [...new Set(curves.flatMap(curve => curve.times.map(at)))].sort((a, b) => a - b).slice(0, -1);
  const series = curves.map(({ name, times: own, values }) => {
    const known = new Map(own.map((time, index) => [at(time), values[index]]).reverse());
    return { name, values: times.map(time => known.get(time) ?? null) };
  });
  return { times, series };
}

/** `{rule: [{name, times, values}]}` from the answer of `/v1/role_metrics/ROLE`. */
export function curves({ machines }) {
  const rules = new Map();
  for (const { name, values } of Object.values(object(machines))) {
    for (const [rule, { times, series }] of Object.entries(object(values))) {
      const found = list(series).map(({ key, values }) => {
        const about = Object.entries(object(key)).filter(([part]) => part !== "metric").map(([, value]) => value);
        return { name: [name, ...about].join(" "), times: times.slice(0, values.length), values };
      });
      if (found.length) rules.set(rule, [...rules.get(rule) ?? [], ...found]);
    }
  }
  return rules;
}

function draw(place, role, answer) {
  const plots = [...curves(answer)].map(([rule, all]) => {
    const { label, unit, scale } = Object.hasOwn(KNOWN, rule) ? KNOWN[rule] : { label: rule.replace(`${role}.`, ""), unit: "", scale: 1 };
    const newest = curve => curve.values.find(Number.isFinite) ?? 0;
    const most = all.sort((a, b) => newest(b) - newest(a)).slice(0, MOST).sort((a, b) => a.name.localeCompare(b.name));
    const { times, series } = align(most);
    const scaled = series.map(({ name, values }) => ({ name, values: values.map(value => value === null ? null : value * scale) }));
    return plot({ label, unit, times, series: scaled });
  });
  show(place, plots.length ? [el("h2", {}, "Metrics of the last 10 minutes"), el("div", { class: "plots" }, plots)] : null);
}

/** Draws into an element, again and again. */
export function charts(place, role) {
  // Without cantal the rest of the page is as true as before.
  const ask = () => get(`/v1/role_metrics/${encodeURIComponent(role)}`).catch(error => ({ error }));
  live(ask, 10, answer => answer.error ? show(place, el("p", { class: "quiet" }, `Cannot load metrics: ${answer.error.message}`)) : draw(place, role, answer));
}
