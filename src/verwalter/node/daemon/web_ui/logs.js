// Deployments of this machine, the newest first, and their logs as they are written.
import { ask } from "./act.js";
import { follow } from "./follow.js";
import { answer, el, link as file, live, post, request, show } from "./live.js";
import { address, clock, table } from "./view.js";

const main = document.querySelector("main");
const list = el("div"), log = el("div");
/** Bytes of the index that are looked at: its end. */
const TAIL = 512 * 1024;
const MOST = 100;

/** Records of the index of today. */
async function records() {
  const response = await request("/v1/log/index/latest", { cache: "no-cache", headers: { Range: `bytes=-${TAIL}` } });
  if (response.status === 404 || response.status === 416) return [];
  if (!response.ok) await answer(response);
  const lines = (await response.text()).split("\n");
  // The first one may be cut, the last one is not written yet.
  return lines.flatMap(line => { try { return [JSON.parse(line)]; } catch { return []; } });
}

/**
 * What happened to which role in each deployment, the newest first: `{id, time, notes, roles}`, with `{state,
 * place}` by role. The state is working, applied or failed; a place is where it says why, or where it begins.
 */
export function deployments(records) {
  const all = new Map();
  for (const [time, id, { variant, fields }, what] of records) {
    if (!all.has(id)) all.set(id, { id, time, notes: null, roles: new Map() });
    const deployment = all.get(id);
    if (what === "DeploymentChanges") deployment.notes = { log: "changes", file: fields[0], from: fields[1] };
    if (variant !== "Role") continue;
    const [role, file, from] = fields, before = deployment.roles.get(role);
    if (what === "RoleStart") deployment.roles.set(role, { state: "working", place: { role, file, from } });
    else if (what === "RoleError") deployment.roles.set(role, { state: "failed", place: { role, file, from } });
    else if (what === "RoleFinish" && before?.state === "working") before.state = "applied";
  }
  return [...all.values()].reverse();
}

const MARKS = { working: ["warn", "applying"], applied: ["", "applied"], failed: ["bad", "failed"] };
const link = place => `#${new URLSearchParams(place)}`;

function row({ id, time, notes, roles }) {
  const chips = [...roles].map(([role, { state, place }]) => {
    const [mark, sign] = MARKS[state];
    return el("a", { class: `place ${mark}`, href: link(place), title: state }, `${role} ${sign}`);
  });
  return el("tr", {}, el("td", {}, el("time", { datetime: time, title: id }, clock(time))),
    el("td", {}, chips.length ? chips : el("span", { class: "quiet" }, "no role")),
    el("td", {}, notes ? el("a", { href: link(notes) }, "changes") : null));
}

async function draw(status) {
  // Before the first schedule there is no log.
  const all = deployments(status.own_roles.length ? await records() : []);
  // Most schedules change nothing here.
  const some = all.filter(({ notes, roles }) => notes || roles.size).slice(0, MOST);
  const reapply = () => ask(`Reapply all roles on ${status.hostname}`, "", () => post("/v1/force_render_all", null));
  show(list, el("div", { class: "heading" }, el("h1", {}, `Apply log of ${status.hostname}`), el("button", { onclick: reapply }, "Reapply all roles")),
    el("p", { class: "quiet" }, "The configuration changes on this node today. An applied change does not mean that the release is healthy."),
    some.length ? table(["Time", "Roles", ""], some.map(row)) : el("p", { class: "quiet" }, "No roles were applied today."));
}

/** The log that the address names: `#role=web&file=20310405060708&from=1402`. */
function open() {
  const place = new URLSearchParams(location.hash.slice(1)), role = place.get("role"), from = Number(place.get("from"));
  if (!place.has("file")) return show(log);
  const parts = [...role === null ? [place.get("log")] : ["role", role], place.get("file")];
  const url = `/v1/log/${parts.map(encodeURIComponent).join("/")}`;
  const title = role === null ? "Scheduler changes" : ["Log of ", el("a", { href: address(role) }, role)];
  log.replaceChildren(el("h2", {}, title),
    el("p", { class: "quiet" }, file(url, "Full log"), " · ", el("a", { href: "#" }, "Close")), follow(url, from));
  log.scrollIntoView({ block: "start" });
}

show(main);
main.append(log, list);
addEventListener("hashchange", open);
open();
live("/v1/status", 3, draw);
