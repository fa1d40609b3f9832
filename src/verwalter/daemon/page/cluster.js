// The cluster at a glance: machines, what is wrong, and which role runs where.
import { ask } from "./act.js";
import { images } from "./images.js";
import { subject, trouble, troubles as wrong } from "./instances.js";
import { duration, el, live, post, show } from "./live.js";
import { orders } from "./placing.js";
import { about, byName, daemons, instances, list, object, places, roleNames, upgrade } from "./schedule.js";
import { address, count, home, measurements, more, numbers, since, some, table, troubled } from "./view.js";

const main = el("div"), deployed = el("div");
show(document.querySelector("main"));
document.querySelector("main").append(main, deployed);
/** In a cluster with more machines those that are well are only named. */
const FEW = 24;
/** Problems, and machines of a role, that are shown at once. */
const MOST = 8;

/** All machines, this one included, as far as this one knows them: only the leader asks all the others. */
function machines(status, peers) {
  const leads = status.election_state.is_leader, applied = status.own_roles.every(role => role.state === "applied");
  const own = Object.keys(status.errors).length - wrong(status).length - Object.keys(object(status.problems)).length + status.failed_roles.length;
  const me = { ...status, alive: true, since: status.started, ails: own > 0, applied, leads, here: true };
  const others = peers.map(peer => ({ ...peer, applied: peer.applied || !leads, leads: status.leader?.id === peer.id }));
  const all = [me, ...others].sort((a, b) => byName(a.hostname, b.hostname));
  return all.map(node => ({ ...node, troubles: wrong(status).filter(one => one.node === node.hostname) }));
}

function condition(node, data, now) {
  const drained = object(data.drained)[node.hostname], [first] = node.troubles;
  if (node.alive === false) return ["bad", `unreachable${since(now, node.since)}`];
  if (node.ails) return ["bad", "has errors"];
  if (first) return ["bad", `${first.role} ${String(first.text).split(/[:,]| at /)[0]}`.trim()];
  if (drained) return ["warn", Object.keys(object(drained.left)).length ? "draining" : `drained${since(now, drained.since)}`];
  if (node.alive && !node.applied) return ["warn", "applying changes"];
  if (node.alive) return ["good", `up${since(now, node.since)}`];
  const heard = node.last_report_direct;
  return heard ? ["quiet", `last seen ${duration((now - heard) / 1000)} ago`] : ["quiet", "see the leader for status"];
}

/** Tiles; of many machines only for those that need a look. */
function tiles(all, data, now) {
  const stands = node => all.length <= FEW || node.here || node.leads || condition(node, data, now)[0] === "bad" || node.hostname in object(data.drained);
  const name = node => el("a", { class: `place ${condition(node, data, now)[0]}`, href: home(node.name) }, node.hostname);
  return [
    some(all.filter(stands), FEW, nodes => el("div", { class: "tiles machines" }, nodes.map(node => machine(node, data, now)))),
    el("p", { class: "names" }, all.filter(node => !stands(node)).map(name)),
  ];
}

function machine(node, data, now) {
  const roles = Object.values(object(object(object(data.nodes)[node.hostname]).roles)).map(object);
  const number = roles.flatMap(daemons).reduce((sum, [, daemon]) => sum + instances(daemon), 0);
  const [mark, state] = condition(node, data, now);
  return el("a", { class: `tile machine ${mark}`, href: node.here ? "/" : home(node.name) },
    el("b", {}, node.hostname, node.leads ? el("span", { class: "leads" }, "leader") : null),
    el("span", { class: mark }, state),
    el("span", { class: "quiet" }, `${count(roles.length, "role")}${number ? `, ${count(number, "instance")}` : ""}${node.zone ? `, ${node.zone}` : ""}`),
    numbers(object(object(data.nodes)[node.hostname]).shortinfo));
}

/** Lists of what has the same key: one cause is one line, however far it reaches. */
function alike(all, key) {
  const groups = new Map();
  for (const one of all) groups.set(key(one), [...groups.get(key(one)) ?? [], one]);
  return groups.values();
}

/** What an operator has to know at once, the worst first. `others`: what machines with errors say. */
function problems(status, others, all, data, now) {
  const found = { bad: [], warn: [] }, add = (mark, ...what) => found[mark].push(el("li", { class: mark }, what));
  const part = status.partition, few = part ? `${part.reachable} of ${part.known} nodes are up` : "most nodes are unreachable";
  if (!status.leader) add("bad", "The cluster has no leader. Scheduling is paused, and running instances continue.");
  if (status.minority) add("bad", `This partition has no quorum: ${few}.`);
  for (const node of all.filter(node => node.alive === false)) add("bad", `${node.hostname} is unreachable${since(now, node.since)}.`);
  for (const [name, why] of Object.entries(object(status.problems))) add("bad", `${name}: ${why}`);
  for (const node of all.filter(node => node.alive !== false)) {
    const said = node.here ? status : others.get(node.hostname);
    if (said) troubles(said, node, add);
    else if (node.ails) add("bad", el("a", { href: home(node.name) }, node.hostname), " has errors.");
  }
  const told = all.flatMap(node => node.troubles.map(one => [one, node])).filter(([{ kind }]) => kind !== "errors" && kind !== "silent");
  for (const [[one, node], ...same] of alike(told, ([{ node, role, daemon, text }]) => role ? `${role}/${daemon} ${String(text).split(",")[0]}` : node)) {
    add("bad", trouble(one, node), same.length ? `; also on ${count(same.length, "other node")}` : null);
  }
  // Only the leader knows a machine by the name that it has from --hostname.
  for (const one of wrong(status).filter(one => !all.some(node => node.hostname === one.node))) add("bad", trouble(one));
  for (const name of Object.keys(object(data.upgrades))) {
    if (object(data.upgrades[name]).failed) add("warn", el("a", { href: address(name) }, name), `: ${upgrade(data, name)?.[1]}`);
  }
  if (!status.has_key && !["localhost", "127.0.0.1", "[::1]"].includes(location.hostname)) {
    add("warn", "No cluster key is set, so anyone who can open this page can control the cluster.");
  }
  for (const why of Object.values(object(status.warnings))) add("warn", why);
  const both = [...found.bad, ...found.warn];
  return [
    found.bad.length ? el("h1", { class: "bad" }, count(found.bad.length, "problem")) : el("h1", { class: "good" }, both.length ? "No errors" : "Healthy"),
    both.length ? el("div", { class: "problems" }, some(both, MOST, items => el("ul", {}, items))) : null,
  ];
}

/** What a machine says is wrong with it. */
function troubles(status, node, add) {
  const first = text => text.split("\n")[0], where = node.hostname;
  const link = ({ role }) => el("a", { href: node.here ? address(role) : home(node.name, address(role)) }, role);
  const known = new Set([...wrong(status).map(subject), ...Object.keys(object(status.problems))]);
  for (const [name, text] of Object.entries(status.errors).filter(([name]) => !known.has(name))) {
    add("bad", el("details", {}, el("summary", {}, `${name} on ${where}: ${first(text)}`), el("pre", {}, text)));
  }
  for (const [role, ...same] of alike(status.own_roles.filter(role => role.error), role => first(role.error))) {
    add("bad", link(role), `${same.length ? ` and ${count(same.length, "other role")}` : ""} failed on ${where}: ${first(role.error)}`);
  }
  for (const role of status.own_roles) {
    if (role.drift.length) add("warn", link(role), `: files were modified outside verwalter on ${where}: ${role.drift.join(", ")}`);
    if (role.is_held) add("warn", link(role), `: restored to an earlier state on ${where}.`);
  }
}

/** How a role fares, `[mark, text]`, and the machines on which something is wrong with it. */
function fares(name, data, status, statuses) {
  const sick = wrong(status).filter(one => one.role === name);
  const failed = statuses.filter(([, said]) => said.failed_roles.includes(name)).map(([host]) => host);
  const hosts = new Set([...sick.map(one => one.node), ...failed]), where = hosts.size > 1 ? count(hosts.size, "node") : [...hosts][0];
  const problem = Object.entries(object(status.problems)).find(([about]) => about.split("/")[0] === name);
  if (hosts.size) return [["bad", `${sick.length ? String(sick[0].text).split(":")[0] : "failed"} on ${where}`], hosts];
  return [problem ? ["bad", String(problem[1]).split(":")[0]] : upgrade(data, name) ?? (status.leader ? ["good", "healthy"] : ["quiet", "unknown"]), hosts];
}

function role(name, data, silent, [[mark, state], sick]) {
  const { title, version, badge, shortinfo } = about(data, name), all = places(data, name);
  const isBad = ([host]) => silent.has(host) || sick.has(host), number = running => running.reduce((sum, [, daemon]) => sum + instances(daemon), 0);
  const place = ([host, running]) =>
    el("span", { class: `place ${isBad([host]) ? "bad" : ""}` }, host, running.length ? el("b", {}, ` ${number(running)}`) : null);
  const where = all.length <= MOST ? all.map(place) : [`${count(all.length, "node")} `, all.filter(isBad).slice(0, MOST).map(place)];
  return el("tr", {}, el("td", {}, el("a", { href: address(name) }, title), badge ? el("span", { class: "badge" }, badge) : null),
    el("td", {}, version ?? "–"), el("td", { class: mark }, state), el("td", {}, all.length ? where : el("span", { class: "quiet" }, "not scheduled")),
    el("td", { class: "wide" }, numbers(shortinfo)));
}

async function draw(status) {
  const { peers, data, pending } = await more(status), others = await troubled(peers), waiting = pending.length;
  const all = machines(status, peers), names = roleNames(data), now = status.peers_timestamp ?? Date.now();
  const silent = new Set(all.filter(node => node.alive === false).map(node => node.hostname)), statuses = [...others, [status.hostname, status]];
  const again = () => ask("Reapply all roles on this node", "", () => post("/v1/force_render_all", null));
  show(main,
    problems(status, others, all, data, now),
    waiting ? el("p", {}, `${count(waiting, "action")} ${waiting === 1 ? "is" : "are"} waiting for the scheduler.`) : null,
    el("h2", {}, count(names.length, "role")),
    names.length ? table(["Role", "Version", "State", "Nodes", ""], names.map(name => role(name, data, silent, fares(name, data, status, statuses))))
      : el("p", { class: "quiet" }, "The schedule has no roles yet."),
    el("h2", {}, `${count(all.length, "node")}${silent.size ? `, ${silent.size} unreachable` : ""}`),
    tiles(all, data, now),
    el("h2", {}, `This node: ${status.hostname}`),
    el("p", { class: "buttons" }, orders(status, data), el("button", { onclick: again }, "Reapply all roles on this node"), measurements(status, "/")));
}

document.addEventListener("acted", live("/v1/status", 2, draw));
images(deployed);
