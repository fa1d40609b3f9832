// What operators do with machines: they drain them, and have the work balanced. Only the leader takes that, so the pages of other machines lead to
// its page, which asks: /?order=drain&host=beta
import { press } from "./act.js";
import { el } from "./live.js";
import { object } from "./schedule.js";
import { home } from "./view.js";

const ORDERS = {
  __proto__: null,
  drain: host => [`Drain ${host}`, { action: "drain", host }, `All instances move off ${host}, and no new ones are scheduled there until you undo the drain.`],
  undrain: host => [`Undo drain of ${host}`, { action: "drain", host, undo: true }, `${host} becomes available for scheduling again.`],
  balance: () => ["Rebalance instances", { action: "balance" }, "Instances move so that they are spread evenly across the nodes."],
};

/** What can be done on the page of a machine. */
export const offers = (host, data) => [host in object(data.drained) ? "undrain" : "drain", "balance"];

/** Buttons for that. */
export function orders(status, data) {
  const { hostname, leader } = status, leads = status.election_state.is_leader;
  if (leads) ask(hostname);
  return offers(hostname, data).map(order => {
    const [title, button, question] = ORDERS[order](hostname);
    const there = () => location.assign(home(leader.name, `/?${new URLSearchParams({ order, host: hostname })}`));
    return el("button", { disabled: !leader, onclick: leads ? () => press(title, button, question) : there }, title);
  });
}

/** Once: what the page of another machine has led to. */
function ask(own) {
  const asked = new URLSearchParams(location.search), order = ORDERS[asked.get("order")];
  if (!order) return;
  history.replaceState(null, "", location.pathname);
  press(...order(asked.get("host") ?? own));
}
