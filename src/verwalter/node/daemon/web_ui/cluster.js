// The overview: problems first, then applications, the roles of a custom scheduler, and nodes.
import { applicationCards, fetchApplications } from "./applications.js";
import { images } from "./images.js";
import { subject, trouble, troubles as wrong } from "./instances.js";
import { duration, el, live, show } from "./live.js";
import { nodeTable, watchUsage } from "./nodes.js";
import { rebalanceButton } from "./placing.js";
import { about, byName, daemons, instances, object, places, roleNames, upgrade } from "./schedule.js";
import { address, applicationUrl, count, home, isApplication, more, numbers, since, some, table, templateOf, troubled } from "./view.js";
import { loading, sectionHeading } from "./widgets.js";

const main = el("div", {}, el("h1", {}, "Overview"), loading()), applications = el("section"), roles = el("section"), nodes = el("section"), deployed = el("div");
const imageList = el("details", { class: "images" }, el("summary", {}, "Images"), deployed);
imageList.addEventListener("toggle", () => images(deployed), { once: true });
document.querySelector("main").replaceChildren(main, applications, roles, nodes, imageList);
let latestStatus = null, nodeRows = [], refreshApplications = null;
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
  if (first) return ["bad", `${first.role} ${String(first.text).split(/[:,;]| at /)[0]}`.trim()];
  if (drained) return ["warn", Object.keys(object(drained.left)).length ? "draining" : `drained${since(now, drained.since)}`];
  if (node.alive && !node.applied) return ["warn", "applying changes"];
  if (node.alive) return ["good", "up"];
  const heard = node.last_report_direct;
  return heard ? ["quiet", `last seen ${duration((now - heard) / 1000)} ago`] : ["quiet", "unknown"];
}

function nodeRow(node, data, now) {
  const scheduled = object(object(data.nodes)[node.hostname]), [mark, state] = condition(node, data, now);
  const services = Object.values(object(scheduled.roles)).map(object).flatMap(daemons);
  const instanceCount = services.reduce((sum, [, daemon]) => sum + instances(daemon), 0);
  return { ...node, mark, state, instanceCount, shortinfo: scheduled.shortinfo, isDrained: Object.hasOwn(object(data.drained), node.hostname) };
}

function drawNodes() {
  if (nodeRows.length) show(nodes, sectionHeading("Nodes", rebalanceButton()), el("div", { class: "stacked" }, nodeTable(nodeRows)));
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
    else if (node.ails) add("bad", el("a", { href: home(node.hostname) }, node.hostname), " has errors.");
  }
  const told = all.flatMap(node => node.troubles.map(one => [one, node])).filter(([{ kind }]) => kind !== "errors" && kind !== "silent");
  for (const [[one, node], ...same] of alike(told, ([{ node, role, daemon, text }]) => role ? `${role}/${daemon} ${String(text).split(",")[0]}` : daemon ? text : node)) {
    const likewise = count(same.length, "other node");
    add("bad", trouble(one, node), same.length ? one.role ? `; also on ${likewise}` : ` This also affects ${likewise}.` : null);
  }
  // Only the leader knows a machine by the name that it has from --hostname.
  for (const one of wrong(status).filter(one => !all.some(node => node.hostname === one.node))) add("bad", trouble(one));
  for (const name of Object.keys(object(data.upgrades))) {
    if (object(data.upgrades[name]).failed) add("warn", el("a", { href: isApplication(name) ? applicationUrl(name) : address(name) }, name), `: ${upgrade(data, name)?.[1]}`);
  }
  if (!status.has_key && !["localhost", "127.0.0.1", "[::1]"].includes(location.hostname)) {
    add("warn", "No cluster key is set, so anyone who can open this page can control the cluster.");
  }
  for (const why of Object.values(object(status.warnings))) add("warn", why);
  const both = [...found.bad, ...found.warn];
  const title = found.bad.length ? count(found.bad.length, "problem") : both.length ? count(both.length, "warning") : "Healthy";
  return el("div", { class: `verdict problems ${found.bad.length ? "bad" : both.length ? "warn" : "good"}` },
    el("h2", {}, title), both.length ? some(both, MOST, items => el("ul", {}, items)) : "No node reports a problem.");
}

/** What a machine says is wrong with it. */
function troubles(status, node, add) {
  const first = text => text.split("\n")[0], where = node.hostname;
  const link = ({ role }) => el("a", { href: node.here ? address(role) : home(node.hostname, address(role)) }, role);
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
  const details = await more(status);
  // A node with errors may respond slowly, so the first view does not wait for its status.
  if (!latestStatus) render(status, details, new Map());
  render(status, details, await troubled(details.peers));
}

function render(status, { peers, data, pending }, others) {
  const waiting = pending.length;
  const all = machines(status, peers), names = roleNames(data).filter(name => !String(templateOf(name)).startsWith("builtin/")), now = status.peers_timestamp ?? Date.now();
  const silent = new Set(all.filter(node => node.alive === false).map(node => node.hostname)), statuses = [...others, [status.hostname, status]];
  const hasApplications = roleNames(data).some(isApplication);
  [latestStatus, nodeRows] = [status, all.map(node => nodeRow(node, data, now))];
  show(main,
    el("div", { class: "heading title" }, el("h1", {}, "Overview"),
      el("span", { class: "quiet" }, status.leader ? `${all.length - silent.size} of ${count(all.length, "node")} up · ` : null, `served by ${status.hostname}`)),
    problems(status, others, all, data, now),
    waiting ? el("p", {}, `${count(waiting, "action")} ${waiting === 1 ? "is" : "are"} waiting for the scheduler.`) : null);
  if (names.length) {
    const rows = names.map(name => role(name, data, silent, fares(name, data, status, statuses)));
    show(roles, sectionHeading("Roles"), el("div", { class: "stacked" }, table(["Role", "Version", "State", "Nodes", ""], rows)));
  } else {
    show(roles, hasApplications ? null : el("p", { class: "quiet" }, "Nothing is scheduled yet. Create an application with ", el("code", {}, "verwalter new NAME"), "."));
  }
  drawNodes();
  // The applications have their own loop, so that an unresponsive leader does not delay the rest of the page.
  if (hasApplications) {
    if (!refreshApplications) show(applications, sectionHeading("Applications"), loading());
    refreshApplications ??= live(() => fetchApplications(latestStatus), 2, found => show(applications, sectionHeading("Applications"), applicationCards(found)));
  }
}

document.addEventListener("acted", live("/v1/status", 2, draw));
watchUsage(drawNodes);
