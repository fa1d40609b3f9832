// What the instances of an application are waiting for, according to the sockets and process titles on their nodes.
import { el, get, live } from "./live.js";
import { home } from "./view.js";

const REFRESH_SECONDS = 2;
const MAX_NODES = 20;

export class InstanceWaits {
  /** @type {Map<string, Record<string, string[]>>} The texts by node and instance. */
  #waits = new Map();
  /** @type {string[]} The nodes whose response has failed. */
  #unknown = [];

  /**
   * @param {string} application
   * @param {() => string[]} nodesToPoll
   * @param {() => void} onChange
   */
  constructor(application, nodesToPoll, onChange) {
    const path = `/v1/applications/${encodeURIComponent(application)}/waits`;
    const fetchAll = () => Promise.all(nodesToPoll().slice(0, MAX_NODES).map(async node => [node, await get(home(node, path)).catch(() => null)]));
    live(fetchAll, REFRESH_SECONDS, responses => {
      this.#waits = new Map(responses);
      this.#unknown = responses.filter(([, waits]) => !waits).map(([node]) => node);
      onChange();
    });
  }

  /**
   * @param {string} node
   * @param {string} instance
   */
  lines(node, instance) {
    return this.#waits.get(node)?.[instance]?.map(text => el("div", { class: "instance-wait warn" }, text));
  }

  problem() {
    return this.#unknown.length ? el("p", { class: "quiet" }, `The waits on ${this.#unknown.join(", ")} are unknown.`) : null;
  }
}
