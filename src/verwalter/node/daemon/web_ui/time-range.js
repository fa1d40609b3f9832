// The time range of an application's charts and pages, which the URL selects.
import { el } from "./live.js";
import { setUrlParameters, urlParameter } from "./url-state.js";

const SECOND = 1000, MINUTE = 60 * SECOND, HOUR = 60 * MINUTE, DAY = 24 * HOUR;
/** cantal's source `Day` has one value for each 30 seconds, and `Month` one for each hour. */
const RANGES = {
  "10m": { span: 10 * MINUTE, source: "Fine", step: 5 * SECOND },
  "1h": { span: HOUR, source: "Day", step: 30 * SECOND },
  "6h": { span: 6 * HOUR, source: "Day", step: MINUTE },
  "1d": { span: DAY, source: "Day", step: 4 * MINUTE },
  "7d": { span: 7 * DAY, source: "Month", step: HOUR },
  "30d": { span: 30 * DAY, source: "Month", step: HOUR },
};

export function selectedRange() {
  const name = Object.hasOwn(RANGES, urlParameter("range")) ? urlParameter("range") : "10m";
  return { name, ...RANGES[name] };
}

/** @param {() => void} listener */
export const onRangeChange = listener => document.addEventListener("range-change", listener);

export function rangeButtons() {
  /** @param {string} name */
  const button = name => el("button", {
    "aria-pressed": String(name === selectedRange().name),
    onclick: () => {
      setUrlParameters({ range: name });
      document.dispatchEvent(new Event("range-change"));
    },
  }, name);
  return el("div", { class: "ranges" }, Object.keys(RANGES).map(button));
}
