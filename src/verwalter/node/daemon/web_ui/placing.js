// The buttons that drain a node and rebalance the instances.
import { press } from "./act.js";
import { el } from "./live.js";

/** Returns a button that drains `host`, or undoes its drain. */
export function drainButton(host, isDrained) {
  const drain = () => press(`Drain ${host}`, { action: "drain", host },
    `The instances of all applications move off ${host}, except those with a volume. No new ones are scheduled there until you undo the drain.`);
  const undo = () => press(`Undo drain of ${host}`, { action: "drain", host, undo: true }, `${host} becomes available for scheduling again.`);
  return el("button", { class: "needs-operator", onclick: isDrained ? undo : drain }, isDrained ? "Undo drain" : "Drain");
}

export function rebalanceButton() {
  const onclick = () => press("Rebalance instances", { action: "balance" }, "Instances move so that they are spread evenly across the nodes.");
  return el("button", { class: "needs-operator", onclick }, "Rebalance instances");
}
