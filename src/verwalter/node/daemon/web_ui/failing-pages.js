// The pages of an application that have recently returned server errors, according to the request log of each node.
import { el, get, live, show } from "./live.js";
import { home, isShown, some, table } from "./view.js";
import { relativeTime, sectionHeading } from "./widgets.js";

const REFRESH_SECONDS = 5;
const MAX_AGE_MS = 3600_000;
const MAX_NODES = 20;
const MAX_ERRORS_PER_NODE = 5000;
/** A request reads one MiB of the log, which holds about 4,000 lines. */
const MAX_REQUESTS_PER_POLL = 4;
const MAX_VISIBLE_PAGES = 5;
/** Matches `CLIENT METHOD HOST/PATH STATUS`. */
const SERVER_ERROR_PATTERN = /^\S+ (\S+) [^\s/]*(\/\S*) (5\d\d) /;

/** Replaces IDs and tokens by the rules of probes/failing_pages.rs, so that a page has the same name as in alerts. */
function pageName(method, path) {
  const isWord = text => /^[\w.-]{0,24}$/.test(text) && !(/\d/.test(text) && (text.length >= 7 || !/^[a-z]/i.test(text)));
  const segments = path.split("/").slice(1, 7).map(segment => isWord(segment) ? segment : ":id");
  return `${isWord(method) ? method : "?"} /${segments.join("/")}`;
}

/** Groups the server errors among the log's `lines` by page. The page with the most errors comes first. */
export function failingPages(lines) {
  const pages = new Map();
  for (const { time, text } of lines) {
    const [, method, path, status] = SERVER_ERROR_PATTERN.exec(text) ?? [];
    if (!status) continue;
    const name = pageName(method, path), page = pages.get(name) ?? { name, statuses: new Set(), errors: 0, lastTime: 0 };
    pages.set(name, { name, statuses: page.statuses.add(status), errors: page.errors + 1, lastTime: Math.max(page.lastTime, time) });
  }
  return [...pages.values()].sort((a, b) => b.errors - a.errors || b.lastTime - a.lastTime);
}

const pageRow = ({ name, statuses, errors, lastTime }) => el("tr", {},
  el("td", {}, el("code", { class: "name wrap" }, name)),
  el("td", { class: "bad" }, [...statuses].sort().join(", ")),
  el("td", {}, errors, el("span", { class: "narrow" }, errors === 1 ? " error" : " errors")),
  el("td", { class: "quiet" }, relativeTime(lastTime)));

export class FailingPageList {
  element = el("section", { id: "failing-pages" });
  /** The `{cursor, lines, error}` of each node. */
  #readers = new Map();
  #nodes = [];
  #isPolling = false;
  #application;

  constructor(application) {
    this.#application = application;
  }

  /** Sets the nodes to poll. */
  update(nodes) {
    this.#nodes = nodes.slice(0, MAX_NODES);
    if (this.#isPolling || !nodes.length) return;
    this.#isPolling = true;
    live(() => this.#poll(), REFRESH_SECONDS, () => this.#render());
  }

  #poll() {
    return Promise.all(isShown(this.element) ? this.#nodes.map(node => this.#read(node)) : []);
  }

  /** The first poll of a node reads backwards from the end of its log. Later polls read the new lines. */
  async #read(node) {
    const path = home(node, `/v1/applications/${encodeURIComponent(this.#application)}/log?process=@requests&status=5xx`);
    let { cursor, lines = [] } = this.#readers.get(node) ?? {};
    const isFirstPoll = !cursor;
    let position = isFirstPoll ? "" : `&after=${cursor}`, error = null;
    try {
      for (let requests = 0; requests < MAX_REQUESTS_PER_POLL && position !== null; requests++) {
        const page = await get(path + position);
        lines = isFirstPoll ? [...page.lines, ...lines] : [...lines, ...page.lines];
        cursor = isFirstPoll ? cursor ?? page.cursor : page.cursor;
        position = isFirstPoll ? page.older ? `&before=${page.older}` : null : page.has_more ? `&after=${cursor}` : null;
      }
    } catch (failure) {
      error = failure;
    }
    lines = lines.filter(({ time }) => Date.now() - time < MAX_AGE_MS).slice(-MAX_ERRORS_PER_NODE);
    this.#readers.set(node, { cursor, lines, error });
  }

  #render() {
    const readers = this.#nodes.map(node => ({ node, lines: [], ...this.#readers.get(node) }));
    const pages = failingPages(readers.flatMap(({ lines }) => lines));
    const unread = readers.filter(({ error }) => error && error.status !== 401).map(({ node }) => node);
    show(this.element,
      pages.length ? [
        sectionHeading("Failing pages", el("span", { class: "quiet" }, "Recent server errors"),
          el("a", { href: "#requests" }, "Request log")),
        el("div", { class: "stacked" }, some(pages, MAX_VISIBLE_PAGES, part => table(["Page", "Status", "Errors", "Last error"], part.map(pageRow)))),
      ] : null,
      unread.length ? el("p", { class: "quiet" }, `Cannot read the failing pages on ${unread.join(", ")}.`) : null);
  }
}
