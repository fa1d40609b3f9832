// The list of an application's backups, which only its data node has.
import { backupSummary, riskFacts } from "./applications.js";
import { amount, el, get, isDenied, live, loginPrompt } from "./live.js";
import { home, table } from "./view.js";
import { fact, loading, relativeTime } from "./widgets.js";

const REFRESH_SECONDS = 10;
const MAX_VISIBLE_BACKUPS = 20;

export class BackupList {
  /** The backups, newest first, or null before the first response. */
  #backups = null;
  #error = null;
  #showsAll = false;
  #dataNode = null;
  #isRefreshing = false;
  #name;
  #onChange;

  constructor(name, onChange) {
    this.#name = name;
    this.#onChange = onChange;
  }

  async #fetch() {
    if (isDenied(this.#error)) return;
    try {
      const response = await get(home(this.#dataNode, `/v1/applications/${encodeURIComponent(this.#name)}/backups`));
      [this.#backups, this.#error] = [response.backups, null];
    } catch (error) {
      this.#error = error;
    }
  }

  #row(backup) {
    return el("tr", {},
      el("td", {}, el("code", { class: "name" }, backup.id)),
      el("td", { class: "quiet" }, relativeTime(backup.time)),
      el("td", {}, backup.reason),
      el("td", {}, el("code", {}, backup.release || "–")),
      el("td", {}, amount(backup.bytes, "B")),
      el("td", {}, backup.copies.join(", ")));
  }

  /** The first argument is the application's `status`. */
  table({ data, copy }, isSingleServer) {
    if (!data?.node) return el("p", { class: "quiet" }, "This application has no volumes.");
    this.#dataNode = data.node;
    if (!this.#isRefreshing) {
      this.#isRefreshing = true;
      live(() => this.#fetch(), REFRESH_SECONDS, this.#onChange);
    }
    if (isDenied(this.#error)) return loginPrompt("The backups", this.#error);
    if (this.#error) {
      return el("p", { class: "bad" }, `Cannot load the backups from ${data.node}: ${this.#error.message} `,
        el("code", {}, `vagga backups --on ${this.#name}`), " also works without that node.");
    }
    if (!this.#backups) return loading();
    if (!this.#backups.length) return el("p", { class: "quiet" }, `${backupSummary(data, copy).text}.`);
    const visible = this.#showsAll ? this.#backups : this.#backups.slice(0, MAX_VISIBLE_BACKUPS);
    const showAll = () => {
      this.#showsAll = true;
      this.#onChange();
    };
    return [
      el("p", { class: "facts" }, riskFacts(data, isSingleServer).map(fact)),
      table(["Backup", "Time", "Reason", "Release", "Size", "Copies"], visible.map(backup => this.#row(backup))),
      visible.length < this.#backups.length ? el("button", { onclick: showAll }, `Show all ${this.#backups.length}`) : null,
      el("p", { class: "quiet" }, "To restore a backup, run ", el("code", {}, `vagga restore --on ${this.#name} ID`), "."),
    ];
  }
}
