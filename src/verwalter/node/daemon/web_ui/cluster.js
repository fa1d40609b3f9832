// The state and the problems of the cluster, for the pages Applications and Servers.
import { ALERTS_URL, watchAlerts } from "./alert-summary.js";
import { subject, trouble, troubles as wrong } from "./instances.js";
import { el, live, withCode } from "./live.js";
import { byName, object, upgrade } from "./schedule.js";
import { address, applicationUrl, count, home, isApplication, more, notReadyText, since, some, troubled } from "./view.js";
import { pill } from "./widgets.js";

/** Problems that are shown at once. */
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

const isCopy = (status, name) => Boolean(object(status.applications)[name]?.copy_of);

/** A failing copy is no problem of the cluster. Its own card and page show its state. */
export function withoutCopies(status) {
  const applicationOf = ({ role, daemon, kind }) => kind === "responses" ? String(daemon).replace("requests to ", "") : role;
  return {
    ...status,
    troubles: wrong(status).filter(problem => !isCopy(status, applicationOf(problem))),
    problems: Object.fromEntries(Object.entries(object(status.problems)).filter(([name]) => !isCopy(status, name.split("/")[0]))),
  };
}

/** Lists of what has the same key: one cause is one line, however far it reaches. */
function alike(all, key) {
  const groups = new Map();
  for (const one of all) groups.set(key(one), [...groups.get(key(one)) ?? [], one]);
  return groups.values();
}

/** What an operator has to know at once, the worst first. `others`: what machines with errors say. */
function problems({ status, otherStatuses: others, nodes: all, data, now, isSingleServer, alerts }) {
  const found = { bad: [], warn: [] }, format = part => typeof part === "string" ? withCode(part) : part;
  const add = (mark, ...what) => found[mark].push(el("li", { class: mark }, what.map(format)));
  const part = status.partition, few = part ? `${part.reachable} of ${part.known} nodes are up` : "most nodes are unreachable";
  if (!status.leader) add("bad", isSingleServer ? notReadyText(status) : "The cluster has no leader. Scheduling is paused, and running instances continue.");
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
  const failedReleases = Object.keys(object(data.upgrades)).filter(name => object(data.upgrades[name]).failed && !isCopy(status, name));
  for (const name of failedReleases) {
    add("warn", el("a", { href: isApplication(name) ? applicationUrl(name) : address(name) }, name), `: ${upgrade(data, name)?.[1]}`);
  }
  for (const { mark, title, text, rule, application } of alerts) {
    if (rule !== "release-rolled-back" || !failedReleases.includes(application)) add(mark, el("a", { href: ALERTS_URL }, title), text && `: ${text}`);
  }
  for (const why of Object.values(object(status.warnings))) add("warn", why);
  const both = [...found.bad, ...found.warn];
  if (!both.length) return null;
  return el("div", { class: `verdict problems ${found.bad.length ? "bad" : "warn"}` },
    el("h2", {}, found.bad.length ? count(found.bad.length, "problem") : count(both.length, "warning")), some(both, MOST, items => el("ul", {}, items)));
}

/** What a machine says is wrong with it. */
function troubles(status, node, add) {
  const first = text => text.split("\n")[0], where = node.hostname;
  const link = ({ role }) => el("a", { href: node.here ? address(role) : home(node.hostname, address(role)) }, role);
  const known = new Set([...wrong(status).map(subject), ...Object.keys(object(status.problems))]);
  for (const [name, text] of Object.entries(status.errors).filter(([name]) => !known.has(name))) {
    add("bad", el("details", {}, el("summary", {}, withCode(`${name} on ${where}: ${first(text)}`)), el("pre", {}, text)));
  }
  for (const [role, ...same] of alike(status.own_roles.filter(role => role.error), role => first(role.error))) {
    add("bad", link(role), `${same.length ? ` and ${count(same.length, "other role")}` : ""} failed on ${where}: ${first(role.error)}`);
  }
  for (const role of status.own_roles) {
    if (role.drift.length) add("warn", link(role), `: files were modified outside verwalter on ${where}: ${role.drift.join(", ")}`);
    if (role.is_held) add("warn", link(role), `: restored to an earlier state on ${where}.`);
  }
}

/** Returns the title of a page, with the cluster's problems below it. */
export function clusterSummary(title, cluster, action) {
  const { status, nodes, pending, isSingleServer } = cluster, verdict = problems(cluster);
  const nodesUp = `${nodes.filter(node => node.alive !== false).length} of ${count(nodes.length, "server")} up`;
  return [
    el("div", { class: "heading title" }, el("h1", {}, title),
      el("div", { class: "actions" }, status.leader && !isSingleServer ? el("span", { class: "quiet" }, nodesUp) : null,
        verdict ? null : pill("good", "Healthy"), action)),
    verdict,
    pending.length ? el("p", {}, `${count(pending.length, "action")} ${pending.length === 1 ? "is" : "are"} pending.`) : null,
  ];
}

/** Calls `render` with `{status, data, pending, nodes, otherStatuses, now, isSingleServer, alerts}` after each poll. */
export function watchCluster(onChange) {
  let isFirstPoll = true, latest = null, alerts = [];
  const render = cluster => {
    latest = cluster;
    onChange({ ...cluster, alerts });
  };
  // The alerts have their own loop, because their request waits for all nodes.
  watchAlerts(lines => {
    alerts = lines;
    if (latest) render(latest);
  });
  document.addEventListener("acted", live("/v1/status", 2, async fullStatus => {
    const status = withoutCopies(fullStatus);
    const { peers, data, pending } = await more(status);
    const isSingleServer = !peers.length && Object.keys(object(data.nodes)).length <= 1;
    const cluster = { status, data, pending, nodes: machines(status, peers), now: status.peers_timestamp ?? Date.now(), isSingleServer };
    // A node with errors may respond slowly, so the first view does not wait for its status.
    if (isFirstPoll) render({ ...cluster, otherStatuses: new Map() });
    isFirstPoll = false;
    render({ ...cluster, otherStatuses: await troubled(peers) });
  }));
}
