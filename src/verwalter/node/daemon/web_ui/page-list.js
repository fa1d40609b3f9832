// The failing, slowest and busiest pages of an application, summed over its nodes.
import { amount, el, get, live, show } from "./live.js";
import { onRangeChange, rangeButtons, selectedRange } from "./time-range.js";
import { setUrlParameters, urlParameter } from "./url-state.js";
import { count, home, isShown, some, table } from "./view.js";
import { sectionHeading } from "./widgets.js";

const REFRESH_SECONDS = 5;
const MAX_NODES = 20;
const MAX_VISIBLE_PAGES = 5;
/** The field by which each ranking sorts. */
const RANKINGS = { Failing: "errors", Slowest: "slow", Busiest: "requests" };
const NO_RESPONSE_STATUSES = [0, 499];

/**
 * @typedef {{time: number, path: string, status: number, duration_ms: number}} Sample
 * @typedef {{requests: number, errors: number, slow: number, total_ms: number}} Totals
 * @typedef {{pages: Record<string, Totals & {last_errors?: Sample[], slowest?: Sample[]}>}} PageReport
 * @typedef {Totals & {name: string, samples: Sample[]}} Page
 * @typedef {{at: number, label: string}} ReleaseMark
 */

/** @param {number} value */
const milliseconds = value => value < 1000 ? `${Math.round(value)}ms` : amount(value / 1000, "s");

/**
 * Returns each page once, with its failed requests, newest first, and then its slowest ones.
 * @param {PageReport[]} reports
 * @returns {Page[]}
 */
export function sumPages(reports) {
  const byName = Map.groupBy(reports.flatMap(({ pages }) => Object.entries(pages)), ([name]) => name);
  return [...byName].map(([name, parts]) => {
    const [requests, errors, slow, total_ms] = ["requests", "errors", "slow", "total_ms"]
      .map(field => parts.reduce((sum, [, totals]) => sum + totals[field], 0));
    const samples = [
      ...parts.flatMap(([, totals]) => totals.last_errors ?? []).sort((a, b) => b.time - a.time),
      ...parts.flatMap(([, totals]) => totals.slowest ?? []).sort((a, b) => b.duration_ms - a.duration_ms),
    ];
    // A request can be both failed and slow.
    const unique = new Map(samples.map(sample => [JSON.stringify(sample), sample]));
    return { name, requests, errors, slow, total_ms, samples: [...unique.values()] };
  });
}

/**
 * @param {Sample} sample
 * @param {ReleaseMark[]} marks
 */
function sampleLine({ time, path, status, duration_ms }, marks) {
  const release = marks.find(({ at }) => at <= time), hasResponse = !NO_RESPONSE_STATUSES.includes(status);
  return el("li", {},
    el("b", { class: status >= 500 || !hasResponse ? "bad" : null }, hasResponse ? status : "no response"),
    ` after ${milliseconds(duration_ms)} `, el("code", { class: "wrap" }, path),
    el("span", { class: "quiet" }, ` ${new Date(time).toLocaleString()}`, release ? `, release ${release.label}` : null));
}

/**
 * @param {Page} page
 * @param {ReleaseMark[]} marks
 */
function pageRow({ name, requests, errors, slow, total_ms, samples }, marks) {
  const title = el("code", { class: "name wrap" }, name);
  /** @type {(value: number | string, unit: string, mark?: string) => HTMLElement} */
  const cell = (value, unit, mark) => el("td", { class: value ? mark : "quiet" }, value, el("span", { class: "narrow" }, ` ${unit}`));
  return el("tr", {},
    el("td", {}, samples.length ? el("details", {}, el("summary", {}, title), el("ul", {}, samples.map(sample => sampleLine(sample, marks)))) : title),
    cell(requests, requests === 1 ? "request" : "requests"), cell(errors, errors === 1 ? "error" : "errors", "bad"), cell(slow, "slow", "warn"),
    cell(milliseconds(total_ms / requests), "mean"));
}

export class PageList {
  element = el("section", { id: "pages" });
  /** @type {{node: string, report?: PageReport}[]} */
  #responses = [];
  /** @type {string[]} */
  #nodes = [];
  /** @type {ReleaseMark[]} */
  #marks = [];
  #isPolling = false;
  #application;

  /** @param {string} application */
  constructor(application) {
    this.#application = application;
  }

  /**
   * @param {string[]} nodes
   * @param {ReleaseMark[]} marks The releases, newest first.
   */
  update(nodes, marks) {
    [this.#nodes, this.#marks] = [nodes.slice(0, MAX_NODES), marks];
    if (this.#isPolling || !nodes.length) return;
    this.#isPolling = true;
    onRangeChange(live(() => this.#fetch(), REFRESH_SECONDS, () => this.#render()));
  }

  async #fetch() {
    if (!isShown(this.element)) return;
    const since = Math.floor((Date.now() - selectedRange().span) / 1000);
    const path = `/v1/applications/${encodeURIComponent(this.#application)}/pages?since=${since}`;
    this.#responses = await Promise.all(this.#nodes.map(node => get(home(node, path)).then(report => ({ node, report }), () => ({ node }))));
  }

  #render() {
    if (!this.#nodes.length) return show(this.element);
    const pages = sumPages(this.#responses.flatMap(({ report }) => report ?? []));
    const rankings = Object.entries(RANKINGS).map(([title, field]) =>
      ({ title, id: title.toLowerCase(), rows: pages.filter(page => page[field]).sort((a, b) => b[field] - a[field]) }));
    const current = rankings.find(({ id }) => id === urlParameter("pages")) ?? rankings.find(({ rows }) => rows.length) ?? rankings[2];
    const buttons = rankings.map(({ title, id, rows }) => el("button", {
      "aria-pressed": String(id === current.id),
      onclick: () => {
        setUrlParameters({ pages: id });
        this.#render();
      },
    }, id === "busiest" ? title : `${title} (${rows.length})`));
    const missing = this.#responses.filter(({ report }) => !report).map(({ node }) => node);
    const titles = ["Page", "Finished requests", "Errors", "Over 1 s", "Mean"];
    show(this.element, sectionHeading("Pages", el("div", { class: "ranges" }, buttons), rangeButtons()),
      current.rows.length
        ? el("div", { class: "stacked" }, some(current.rows, MAX_VISIBLE_PAGES, part => table(titles, part.map(page => pageRow(page, this.#marks)))))
        : el("p", { class: "quiet" }, pages.length ? `None of ${count(pages.length, "page")}.` : "No requests in this period."),
      missing.length ? el("p", { class: "quiet" }, `The requests on ${missing.join(", ")} are missing.`) : null);
  }
}
