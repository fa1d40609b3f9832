// Small elements that several pages share.
import { amount, duration, el } from "./live.js";

/** A status label. `mark` is good, warn, bad, busy or quiet. */
export const pill = (mark, text) => el("span", { class: `pill ${mark}` }, text);

export const sectionHeading = (title, ...actions) => el("div", { class: "heading" }, el("h2", {}, title), el("div", { class: "actions" }, actions));

/** A time relative to now, with the date as its tooltip. */
export function relativeTime(time) {
  const seconds = (Date.now() - time) / 1000, date = new Date(time);
  const text = seconds < -1 ? `in ${duration(-seconds)}` : `${duration(seconds)} ago`;
  return el("time", { datetime: date.toISOString(), title: date.toLocaleString() }, text);
}

/** One item of a line of facts. `mark` and `time` are optional. */
export const fact = ({ mark, text, time }) => el("span", { class: mark }, text, time ? [" ", relativeTime(time)] : null);

/** A bar for the usage of a resource in percent. `label` is visible only where the table has no column headers. */
export function usageBar(label, percent, title) {
  if (!Number.isFinite(percent)) return el("span", { class: "quiet" }, "–");
  const mark = percent >= 90 ? "bad" : percent >= 80 ? "warn" : "good";
  return el("span", { class: "usage", title },
    el("span", {}, el("span", { class: "narrow quiet" }, `${label} `), amount(percent, "%")),
    el("progress", { role: "meter", class: mark, max: 100, value: percent.toFixed(1), "aria-label": label }));
}

const MAX_SEGMENTS = 20;

/** A bar of a service's ready, failing and missing instances. A single failing instance is always visible. */
export function instanceBar({ instances, ready, failing }) {
  const total = Math.max(instances, ready + failing), length = Math.min(total, MAX_SEGMENTS);
  const failingLength = Math.ceil(failing * length / total);
  const readyLength = Math.min(Math.floor(ready * length / total), length - failingLength);
  const mark = index => index < readyLength ? "good" : index < readyLength + failingLength ? "bad" : null;
  return el("span", { class: "segments", "aria-hidden": "true" }, Array.from({ length }, (_, index) => el("span", { class: mark(index) })));
}

/** Returns the placeholder for content whose first response has not arrived. */
export const loading = () => el("p", { class: "quiet" }, "Loading…");
