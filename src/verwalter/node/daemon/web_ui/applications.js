// Fetches and interprets `/v1/applications`, and renders the application cards.
import { el, get } from "./live.js";
import { applicationUrl } from "./view.js";
import { instanceBar, pill } from "./widgets.js";

/** Only the leader has the instances of all nodes. Without it, `isComplete` is false and the rest comes from this node. */
export async function fetchApplications(status, query = "") {
  const path = `/v1/applications${query}`;
  const fromLeader = status.leader && await get(`/v1/leader${path}`).catch(() => null);
  return { applications: fromLeader || await get(path), isComplete: Boolean(fromLeader) };
}

/** Returns the services as `[name, process]` pairs. */
export const servicesOf = application => Object.entries(application.processes).filter(([, process]) => process.kind === "service");

/** Returns the release whose jobs or rollout are in progress, or null. */
export const incomingVersion = ({ status, rollout }) => status.preparing ?? (rollout.to !== rollout.from ? rollout.to : null);

/** Returns whether a job of the release that is being prepared is running. A scheduled command has a `next_run_at`. */
export const isRunningJobs = ({ preparing, jobs }) =>
  Object.values(jobs ?? {}).some(run => run.version === preparing && run.state === "running" && !run.next_run_at);

export const copyBadge = ({ copy }) => copy ? el("span", { class: "badge copy" }, `Copy of ${copy.parent}`) : null;

export const isOutage = problem => problem.severity === "error" || Boolean(problem.broken_domain || problem.has_server_errors);

/** Describes the last backup in an application's `status.data`. Lua may encode an empty list as an object. */
export function backupSummary({ last_backup_at: time, backup_copies, is_backed_up }, copy) {
  if (copy && !time) return { mark: null, text: `A copy has no backups, because each deployment refills it from ${copy.parent}` };
  if (!time) return { mark: "warn", text: is_backed_up ? "No backup yet" : "Backups are off" };
  const destinations = Object.values(backup_copies ?? {});
  const copies = destinations.length ? `Copies: ${destinations.join(", ")}` : "No copy is stored yet";
  return { mark: is_backed_up ? null : "warn", text: is_backed_up ? "Last backup" : "Backups are off; last backup", time, copies };
}

/** Describes PostgreSQL's log in `status.data`, and a server whose backups would be lost with it. */
export function riskFacts({ log, last_backup_at, off_site_release }, isSingleServer) {
  const current = Object.values(log?.current ?? {}), delayed = Object.entries(log?.delayed ?? {});
  return [
    current.length && { text: `PostgreSQL log: under a minute old on ${current.join(", ")}` },
    ...delayed.map(([name, time]) => ({ mark: "warn", text: `PostgreSQL log on ${name}:`, time })),
    log?.volumes && !current.length && !delayed.length && { mark: "warn", text: "PostgreSQL log: waiting for a new backup" },
    ...Object.entries(log?.excluded ?? {}).map(([name, reason]) => ({ mark: "warn", text: `No PostgreSQL log of ${name}: ${reason}` })),
    isSingleServer && last_backup_at && !off_site_release && { mark: "warn", text: "All copies are on this server" },
  ].filter(Boolean);
}

const DATA_OPERATIONS = {
  move: "Moving the data to",
  recovery: "Recovering the data on",
  restore: "Restoring the data on",
};

export const dataOperationTitle = ({ kind, target }) => `${DATA_OPERATIONS[kind] ?? `Running ${kind} on`} ${target}`;

const STATES = {
  stopped: { mark: "warn", text: "Stopped" },
  failing: { mark: "bad", text: "Failing" },
  maintenance: { mark: "warn", text: "Maintenance" },
  deploying: { mark: "busy", text: "Deploying" },
  degraded: { mark: "warn", text: "Degraded" },
  release_failed: { mark: "warn", text: "Release failed" },
  not_deployed: { mark: "quiet", text: "Not deployed" },
  healthy: { mark: "good", text: "Healthy" },
};

/** Only a leader keeps the state up to date. */
export const healthOf = (application, isComplete) => isComplete && STATES[application.status.state] || { mark: "quiet", text: "Unknown" };

const MARK_ORDER = ["bad", "warn", "busy", "good", "quiet"];

/** Renders a card for each application, the unhealthy ones first. Copies come last, because they serve no visitors. */
export function applicationCards({ applications, isComplete }) {
  const all = Object.entries(applications).map(([name, application]) => ({ name, application, health: healthOf(application, isComplete) }));
  const isCopy = ({ application }) => Boolean(application.status.copy);
  all.sort((a, b) => isCopy(a) - isCopy(b) || MARK_ORDER.indexOf(a.health.mark) - MARK_ORDER.indexOf(b.health.mark));
  const serviceRow = ([name, service]) => [
    el("span", { class: "line" }, name),
    instanceBar(service),
    el("span", { class: service.state === "failing" ? "number bad" : "number quiet" },
      service.state === "stopped" ? "stopped" : `${isComplete ? service.ready : "?"}/${service.instances} ready`),
  ];
  return el("div", { class: "applications" }, all.map(({ name, application, health }) =>
    el("a", { class: `tile application is-${application.status.copy ? "copy" : health.mark}`, href: applicationUrl(name) },
      el("div", { class: "heading" }, el("b", {}, name), pill(health.mark, health.text)),
      el("div", { class: "quiet line" }, copyBadge(application.status), application.domains.join(", ") || "No domain"),
      el("div", { class: "services" }, servicesOf(application).map(serviceRow)),
      el("code", { class: "quiet line" }, application.rollout.from || "No release"))));
}
