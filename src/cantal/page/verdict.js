// Whether all is well, and if not, where: on this machine, and on all others.
import { el, get, post, withCode } from "./live.js";
import { WORST, home, marked, worst } from "./numbers.js";

/** Lines of what is wrong; the rest is on the pages Alerts and Cluster. */
const LINES = 5;
/** Seconds between two questions. An agent notices within two more what is wrong, and the page has to know within five. */
export const PAUSE = 2;

/** Milliseconds that a round waits for a machine: one that hangs must not keep back what the others say. */
const WAIT = 400;

const round = async query => (await post(`/v2/cluster/query${query}`, { rules: { alert: WORST } })).machines;
/** What the machines have said last, by identities, and the round that waits for the slow ones. */
let said = null, patient = null;

/** What all say. One that is late keeps its last word until a round with all the patience of the agent, beside the quick ones, has another. */
async function askAll() {
  if (!said) return (said = await round(""));
  const quick = Object.entries(await round(`?wait=${WAIT}`));
  const late = quick.filter(([, { error }]) => error).map(([id]) => id);
  said = Object.fromEntries(quick.map(([id, one]) => [id, one.error ? said[id] ?? one : one]));
  const take = slow => late.filter(id => slow[id]).forEach(id => (said[id] = slow[id]));
  // That the agent does not answer is told by the next quick round.
  if (late.length) patient ??= round("").then(take, () => {}).finally(() => (patient = null));
  return said;
}

/** The machines that live, each with the worst that it knows of itself: `[{id, name, mark, text}]`; without a text it is well. */
export async function worstOfAll() {
  return Object.entries(await askAll()).map(([id, { name, values, error }]) => {
    const unknown = { mark: "warn", text: `status unknown (${error ?? "its agent has not reported its alerts"})` };
    return { id, name, ...(values?.alert.states.length ? worst(values.alert) : unknown) };
  });
}

/** Addresses by identities. The list of all machines is long, so it is fetched only while one is to be linked, and then once a minute. */
let addresses = new Map(), fetched = 0;

/** The same without this machine, with a link to those that are not well. */
export async function others() {
  const [machines, { id }] = await Promise.all([worstOfAll(), get("/v2/status")]);
  const all = id ? machines.filter(one => one.id !== id) : [];
  if (all.some(one => one.text && (!addresses.has(one.id) || Date.now() - fetched > 60000))) {
    addresses = new Map((await get("/v2/peers")).peers.map(peer => [peer.id, peer.primary_addr]));
    fetched = Date.now();
  }
  return all.map(one => ({ ...one, href: home(addresses.get(one.id), one.id) }));
}

export const byName = new Intl.Collator(undefined, { numeric: true }).compare;

/** What is wrong, the worst first: lists of what has one cause, however many machines it reaches. */
function troubles({ alerts, unmatched }, others) {
  const own = ({ severity, rule, text, is_built_in: isBuiltIn }) => ({
    mark: marked(severity),
    text: isBuiltIn ? text : `${rule}: ${text}`,
    href: "/alerts",
    cause: isBuiltIn && rule === "machine-silent" ? rule : null,
  });
  const other = ({ name, mark, text, href }) => ({ mark, text: `${name}: ${text}`, href, cause: mark + text.replace(/[\d.]+([KMGTP]iB|[Bsmhd])?/g, "") });
  const all = [
    ...alerts.map(own),
    ...unmatched.filter(({ text }) => text.includes("did you mean")).map(({ rule, text }) => ({ mark: "warn", text: `Rule ${rule}: ${text}`, href: "/alerts" })),
    ...others.filter(({ text }) => text).sort((a, b) => byName(a.name, b.name)).map(other),
  ].sort((a, b) => (b.mark === "bad") - (a.mark === "bad"));
  if (all.length <= LINES) return all.map(one => [one]);
  const alike = new Map();
  for (const one of all) alike.set(one.cause ?? one, [...(alike.get(one.cause ?? one) ?? []), one]);
  return [...alike.values()];
}

/** `others`: null until they have answered. */
export function verdict(alerts, others) {
  const all = troubles(alerts, others ?? []), count = all.flat().length, rest = all.slice(LINES).flat().length;
  const box = (mark, ...children) => el("div", { class: `verdict ${mark}`, role: "status" }, children);
  if (!count && !others) return box("quiet", "This node has no alerts. Checking the other nodes…");
  if (!count) {
    const more = others.length ? ` or ${others.length === 1 ? "the other node" : `the ${others.length} other nodes`}` : "";
    return box("good", el("b", {}, "No alerts"), ` on this node${more}.`);
  }
  const line = ([{ mark, text, href }, ...same]) => [
    el("a", { class: mark, href }, withCode(text)),
    same.length ? el("a", { class: "likewise", href: "/cluster" }, `also on ${same.length} other node${same.length > 1 ? "s" : ""}`) : null,
  ];
  return box(
    all[0][0].mark,
    el("b", {}, count === 1 ? "1 problem" : `${count} problems`),
    all.slice(0, LINES).map(line),
    rest ? el("a", { href: others?.some(({ text }) => text) ? "/cluster" : "/alerts" }, `and ${rest} more`) : null,
  );
}
