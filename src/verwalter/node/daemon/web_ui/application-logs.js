// The live logs of an application. The view polls each node and merges the lines by time.
// The URL has its filter as `?service=NAME&node=NAME&filter=TEXT`.
import { el, get, isDenied, loginPrompt, show } from "./live.js";
import { textFilter } from "./search.js";
import { setUrlParameters, urlParameter } from "./url-state.js";
import { clock, count, home, isShown } from "./view.js";

const POLL_INTERVAL_MS = 800;
const MAX_LINES = 2000;
/** The search for a service's older lines on a node ends when it has found this many. */
const MIN_OLD_LINES = 1000;
/** A browser sends only six requests at a time, so more nodes would delay the lines. */
const MAX_FOLLOWED_NODES = 20;
/** Matches the text of an error, or lithos's record of an abnormal exit. */
const ERROR_PATTERN = /\b(error|fatal|panic|exception|traceback)\b|exited with code [1-9]|out of memory|^Cannot start /i;
// eslint-disable-next-line no-control-regex
const TERMINAL_COLOR_PATTERN = /\x1b\[[\d;]*[A-Za-z]/g;

/** lithos quotes each name and argument in its own lines. Only those with spaces or special characters need that. */
export const withoutQuotes = text => text.replace(/"((?:[^"\\]|\\.)*)"/g, (quoted, word) => /^[\w./:=@,+-]+$/.test(word) ? word : quoted);

const visibleText = ({ is_marker, text }) => is_marker ? withoutQuotes(text) : text.replace(TERMINAL_COLOR_PATTERN, "");

function lineElement(source, line) {
  const { time, is_marker, text } = line;
  const element = el("div", { class: ERROR_PATTERN.test(text) ? "bad" : is_marker ? "quiet" : null },
    el("time", { title: time ? new Date(time).toLocaleString() : null }, time ? clock(time) : ""), " ",
    el("span", { class: "source" }, source), " ",
    el("span", { class: "text" }, visibleText(line)));
  return Object.assign(element, { time });
}

export class ApplicationLogView {
  #search = el("input", { type: "search", placeholder: "Filter lines", "aria-label": "Filter lines", oninput: () => this.#applyFilter() });
  #process = el("select", { "aria-label": "Service or job", onchange: () => this.#applyFilter() });
  #node = el("select", { "aria-label": "Node", onchange: () => this.#applyFilter() });
  #lines = el("div", { class: "output", tabindex: 0, role: "log", "aria-live": "off", "aria-label": "Log" });
  #footer = el("div", { class: "quiet" });
  /** The `{cursor, older, lineCount, error, isBusy}` of each node that was polled with the current filter. */
  #readers = new Map();
  /** The reachable nodes, those with instances first. */
  #nodes = [];
  /** The error with which a node has denied access. */
  #denial = null;
  #application;
  #container;

  constructor(application, container) {
    this.#application = application;
    this.#container = container;
    container.append(el("div", { class: "actions" }, this.#search, this.#process, this.#node), this.#lines, this.#footer);
    setInterval(() => this.#poll(), POLL_INTERVAL_MS);
    this.#readUrl();
  }

  /** Updates the choices of the filter, and the nodes to poll. */
  update({ domains, nodes, processes, status }, reachableNodes, isSingleServer) {
    this.#nodes = reachableNodes;
    this.#node.hidden = isSingleServer;
    const setChoices = (select, title, names) => {
      const chosen = select.value, all = [...new Set([...names, chosen])].filter(Boolean).sort();
      show(select, el("option", { value: "" }, title), all.map(name => el("option", { value: name }, name)));
      if (select.value !== chosen) select.value = chosen;
    };
    setChoices(this.#process, "All services", [...Object.keys({ ...processes, ...status.jobs }), domains.length ? "@requests" : ""]);
    setChoices(this.#node, "All nodes", Object.keys(nodes));
    if (!this.#readers.size) this.#poll();
  }

  setFilter({ node = "", process = "", search = "" }) {
    this.#setFields(this.#node.hidden ? "" : node, process, search);
    this.#applyFilter();
  }

  #setFields(node, process, search) {
    for (const [select, value] of [[this.#node, node], [this.#process, process]]) {
      // The URL is read before the choices have arrived, and may name a service that no longer exists.
      if (![...select.options].some(option => option.value === value)) select.append(el("option", { value }, value));
      select.value = value;
    }
    this.#search.value = search;
  }

  #readUrl() {
    const values = ["node", "service", "filter"].map(urlParameter);
    if ([this.#node, this.#process, this.#search].every((field, index) => field.value === values[index])) return;
    this.#setFields(...values);
    this.#restart();
  }

  #applyFilter() {
    setUrlParameters({ service: this.#process.value, node: this.#node.value, filter: this.#search.value });
    this.#restart();
  }

  /** A hidden element loses its scroll position, so the view returns to the newest line when its tab opens. */
  resume() {
    this.#readUrl();
    this.#lines.scrollTop = this.#lines.scrollHeight;
    this.#poll();
  }

  #restart() {
    this.#readers = new Map();
    this.#lines.replaceChildren();
    this.#poll();
  }

  #followedNodes() {
    return this.#node.value ? [this.#node.value] : this.#nodes.slice(0, MAX_FOLLOWED_NODES);
  }

  #poll() {
    if (document.hidden || !isShown(this.#container) || this.#denial) return;
    for (const node of this.#followedNodes()) {
      if (!this.#readers.has(node)) this.#readers.set(node, { lineCount: 0 });
      if (!this.#readers.get(node).isBusy) this.#read(node, this.#readers.get(node));
    }
  }

  /** A node reads one part of its log per request, so the lines of a quiet service can be many requests away. */
  #isSearching(reader) {
    return Boolean(this.#process.value && reader.older) && reader.lineCount < MIN_OLD_LINES;
  }

  async #read(node, reader) {
    const isSearching = this.#isSearching(reader), position = isSearching ? { before: reader.older } : { after: reader.cursor };
    const query = new URLSearchParams(Object.entries({ process: this.#process.value, ...position }).filter(([, value]) => value));
    // The node does not percent-decode the query, and the request log's name starts with "@".
    const path = `/v1/applications/${encodeURIComponent(this.#application)}/log?${String(query).replaceAll("%40", "@")}`;
    let hasMore = false;
    reader.isBusy = true;
    try {
      const page = await get(home(node, path));
      // The filter may have changed during the request.
      if (this.#readers.get(node) !== reader) return;
      this.#add(node, page.lines, isSearching);
      if (isSearching || !reader.cursor) Object.assign(reader, { older: page.older, lineCount: reader.lineCount + page.lines.length });
      if (!isSearching) reader.cursor = page.cursor;
      reader.error = null;
      hasMore = page.has_more || this.#isSearching(reader);
    } catch (error) {
      // A rotation has deleted the file that the search had reached.
      if (isSearching && error.status === 404 && this.#readers.get(node) === reader) return this.#restart();
      if (isDenied(error)) this.#denial = error;
      reader.error = error.message;
    }
    reader.isBusy = false;
    this.#renderFooter();
    if (hasMore && !document.hidden) this.#read(node, reader);
  }

  #add(node, lines, areOlder) {
    const view = this.#lines, isAtEnd = view.scrollHeight - view.scrollTop - view.clientHeight < 40;
    const sourceOf = line => this.#node.hidden ? line.instance : `${node} ${line.instance}`, matches = textFilter(this.#search.value);
    const matching = lines.filter(line => matches(`${sourceOf(line)} ${visibleText(line)}`));
    // Both lists are sorted by time, so they are merged from their ends. Existing lines stay in place, with their selection.
    let next = null;
    for (const line of matching.slice(-MAX_LINES).reverse()) {
      const previous = () => next ? next.previousSibling : view.lastChild;
      const isLater = other => other?.time > line.time || areOlder && other?.time === line.time;
      while (line.time && isLater(previous())) next = previous();
      next = view.insertBefore(lineElement(sourceOf(line), line), next);
    }
    for (let excess = view.childElementCount - MAX_LINES; excess > 0; excess--) view.firstChild.remove();
    if (isAtEnd) view.scrollTop = view.scrollHeight;
  }

  #renderFooter() {
    this.#lines.hidden = Boolean(this.#denial);
    if (this.#denial) return show(this.#footer, loginPrompt("The logs", this.#denial));
    const followed = this.#followedNodes(), failed = followed.filter(node => this.#readers.get(node)?.error);
    const omitted = this.#node.value ? 0 : this.#nodes.length - followed.length;
    const readers = followed.map(node => this.#readers.get(node) ?? {});
    const hasOlderLines = readers.some(reader => reader.older) || this.#lines.childElementCount === MAX_LINES;
    const olderLinesNote = readers.some(reader => this.#isSearching(reader)) ? " Searching older lines…"
      : hasOlderLines ? [" For older lines, run ", el("code", {}, `vagga logs --on ${this.#application} --since TIME`), "."] : null;
    show(this.#footer,
      el("p", {}, `${count(this.#lines.childElementCount, "line")}, live${this.#node.hidden ? "" : ` from ${count(followed.length - failed.length, "node")}`}.`,
        omitted ? ` To see one of the other ${omitted}, select it.` : null, olderLinesNote),
      failed.map(node => el("p", { class: "bad" }, `Cannot read the log on ${node}: ${this.#readers.get(node).error}`)));
  }
}
