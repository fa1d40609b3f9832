// The page of one application: its header, its tabs, and the problems, services and jobs in the tab Overview.
import { ApplicationCharts } from "./application-charts.js";
import { ApplicationLogView } from "./application-logs.js";
import { backupSummary, copyBadge, dataOperationTitle, fetchApplications, healthOf, incomingVersion, isOutage, isRunningJobs, riskFacts, servicesOf } from "./applications.js";
import { BackupList } from "./backups.js";
import { InstanceTable } from "./instance-table.js";
import { troubles, withoutCommand } from "./instances.js";
import { el, get, live, show, withCode } from "./live.js";
import { PageList } from "./page-list.js";
import { PublishedValues } from "./published.js";
import { ReleaseHistory } from "./releases.js";
import { ApplicationSettings } from "./settings.js";
import { Tabs } from "./tabs.js";
import { address, applicationUrl, count, domainLink, home, notReadyText, some, table } from "./view.js";
import { InstanceWaits } from "./waits.js";
import { fact, instanceBar, loading, pill, relativeTime, sectionHeading } from "./widgets.js";

const REFRESH_SECONDS = 2;
const MAX_VISIBLE_PROBLEMS = 3;
const REQUEST_LOG = { process: "@requests" };

const name = decodeURIComponent(location.pathname.replace(/^.*\/application\//, ""));
const tabs = new Tabs(["Overview", "Logs", "Releases", "Backups", "Settings"], { requests: "Logs" }, openTab);
const summary = el("div", {}, loading()), progress = el("div"), problemList = el("div", { class: "problems" });
const body = el("div", { hidden: true }, tabs.bar, progress, Object.values(tabs.panels));
const servicesContainer = el("div"), chartsContainer = el("section", { id: "metrics" }), publishedContainer = el("div"), jobsSection = el("section", { id: "jobs" });
const published = new PublishedValues(name, render), pages = new PageList(name);
const instances = new InstanceTable(name, {
  statesOf: row => [waits.lines(row.node, row.name), published.states(row.node, row.name)],
  actionsOf: row => logsButton({ node: row.node, process: row.service }),
  onChange: render,
});
const releases = new ReleaseHistory(name, render), charts = new ApplicationCharts(name, chartsContainer);
const logs = new ApplicationLogView(name, tabs.panels.Logs), backups = new BackupList(name, render), settings = new ApplicationSettings(name, render);
/** The latest `{status, application, isComplete, isSingleServer}`. */
let state = null;
/** The last output of a failing instance, by node. */
const failureOutput = new Map();
const waits = new InstanceWaits(name, () => state?.application && tabs.current === "Overview" ? reachableNodes() : [], render);

const instanceProblems = () => troubles(state.status).filter(problem => problem.role === name);

function logsButton(filter, title = "View logs") {
  const onclick = () => {
    // The filter belongs to the new entry of the browser's history.
    location.hash = "logs";
    logs.setFilter(filter);
  };
  return el("button", { onclick }, title);
}

function header() {
  const { application, isComplete } = state, health = healthOf(application, isComplete);
  // A rollback does not repair a node or its network.
  const isReleaseSuspect = health.mark === "bad" && (instanceProblems().length > 0 || application.status.problems.some(problem => problem.has_server_errors));
  return [
    el("div", { class: "heading title" },
      el("h1", {}, el("a", { href: "/" }, "Applications"), name, pill(health.mark, health.text), copyBadge(application.status)),
      el("div", { class: "actions" }, releases.restartButton(application), releases.rollbackButton(null, isReleaseSuspect))),
    el("p", { class: "facts" }, releases.describe(application.rollout.from), application.domains.map(domainLink)),
    application.status.copy ? copyFacts(application.status.copy) : null,
  ];
}

const copyFacts = ({ parent }) => el("p", { class: "quiet", id: "copy" }, "This copy gets the data and secrets of ",
  el("a", { href: applicationUrl(parent) }, parent), ". It is sealed: its services reach only each other, and it raises no alerts.");

function dataFacts({ data, copy }) {
  if (!data) return null;
  const backup = backupSummary(data, copy);
  return el("p", { class: "facts", id: "data" },
    state.isSingleServer ? null : el("span", {}, "Data on ", el("code", {}, data.node)),
    fact(backup),
    backup.copies ? el("span", {}, backup.copies) : null,
    riskFacts(data, state.isSingleServer).map(fact));
}

function dataOperation() {
  const operation = state.application.status.data?.operation;
  return operation ? notice("busy", dataOperationTitle(operation)) : null;
}

const notice = (mark, text, action, details) =>
  el("div", { class: `verdict ${mark}` }, el("div", { class: "heading" }, el("b", {}, withCode(text)), action), details);

/** Shows each problem of an instance with the output that preceded it. */
function instanceNotices() {
  // A node provides the output of only its first failing service.
  const nodesWithOutput = new Set();
  return instanceProblems().map(({ node, daemon, text }) => {
    const lines = nodesWithOutput.has(node) ? [] : failureOutput.get(node) ?? [];
    nodesWithOutput.add(node);
    const output = lines.length ? el("pre", { "aria-label": "Last output" }, lines.join("\n")) : null;
    return notice("bad", `${daemon} on ${node} ${text}`, logsButton({ node, process: daemon }), output);
  });
}

function stopNotice([service]) {
  const stop = releases.stopOf(service);
  return notice("warn", stop ? `${service} was stopped by ${stop.key}` : `${service} is stopped`, stop && relativeTime(stop.time),
    el("p", {}, withCode(`To start it, run \`vagga start --on ${name} ${service}\`.`)));
}

function problems() {
  const { status, application: { rollout, nodes, status: { problems } } } = state;
  const nodeProblems = troubles(status).filter(({ role, daemon, node }) => !role && !daemon && Object.keys(nodes[node]?.scheduled ?? {}).length);
  const nodeLink = node => el("a", { href: home(node, address(name)) }, "Details");
  return [
    status.leader ? null : notice("bad", state.isSingleServer ? notReadyText(status) : "The cluster has no leader, so the state of other nodes is unknown and rollouts are paused."),
    some(instanceNotices(), MAX_VISIBLE_PROBLEMS, notices => notices),
    some(nodeProblems, MAX_VISIBLE_PROBLEMS, part => part.map(({ node, kind, text }) =>
      kind === "silent" ? notice("bad", `${node} is unreachable`) : notice("warn", `${node} ${text}`, nodeLink(node)))),
    problems.map(problem => problem.has_server_errors
      ? notice("bad", withoutCommand(problem.message), logsButton(REQUEST_LOG, "View requests"))
      : notice(isOutage(problem) ? "bad" : "warn", problem.message)),
    rollout.failed ? notice("warn", `Release ${rollout.failed} failed: ${rollout.why}`, logsButton({})) : null,
    some(servicesOf(state.application).filter(([, process]) => process.state === "stopped").map(stopNotice), MAX_VISIBLE_PROBLEMS, notices => notices),
    state.application.status.state === "not_deployed"
      ? notice("quiet", `${name} has no release yet. To deploy it, run \`vagga deploy --on ${name}\` in the project's directory.`) : null,
  ];
}

function rolloutProgress() {
  const { application } = state, { rollout } = application, version = incomingVersion(application);
  const waitingFor = application.status.newest?.waiting_for, waiting = waitingFor ? el("p", {}, withCode(`Waiting for ${waitingFor}`)) : null;
  if (application.status.newest?.phase === "stabilizing") return notice("busy", `Checking that ${rollout.to} stays ready`, null, waiting);
  if (!version) return null;
  if (application.status.preparing) {
    return notice("busy", isRunningJobs(application.status) ? `Preparing ${version}: its jobs run before the rollout` : releases.rolloutTitle(version), null, waiting);
  }
  const obstacle = rollout.waits ? el("p", {}, withCode(`Waiting: ${rollout.waits}`)) : waiting;
  if (state.isSingleServer) return notice("busy", releases.rolloutTitle(version), null, obstacle);
  const nodes = Object.keys(application.nodes).filter(node => Object.keys(application.nodes[node].scheduled).length);
  const stages = [["failing", "bad", "failing"], ["well", "good", "updated"], ["done", "busy", "updating"]];
  const chip = node => {
    const [, mark, text] = stages.find(([field]) => Object.hasOwn(rollout[field] ?? {}, node)) ?? [null, "quiet", "waiting"];
    return pill(mark, `${node} ${text}`);
  };
  const updated = Object.keys(rollout.well ?? {}).length;
  return notice("busy", releases.rolloutTitle(version), el("span", {}, `${updated} of ${count(nodes.length, "node")} updated`), [
    el("progress", { max: nodes.length, value: updated, "aria-label": "Rollout progress" }),
    el("div", { class: "actions" }, nodes.map(chip)),
    obstacle,
  ]);
}

function serviceTile([service, process]) {
  const readiness = process.state === "stopped" ? "Stopped" : `${state.isComplete ? process.ready : "?"} of ${process.instances} ready`;
  const hasFailingRequests = state.application.status.services?.[service]?.has_failing_requests;
  return el("div", { class: process.state === "failing" ? "tile is-bad" : "tile" },
    el("div", { class: "heading" }, el("b", {}, service), releases.restartButton(state.application, service)),
    instanceBar(process),
    el("span", { class: "quiet" }, readiness, hasFailingRequests ? " · requests fail" : null, process.has_volume ? " · volume" : null));
}

const JOB_MARKS = { done: "good", running: "busy", failed: "bad", interrupted: "bad" };

function jobRow([job, run]) {
  const schedule = state.application.processes[job]?.schedule;
  return el("tr", {},
    el("td", { class: "name" }, job),
    el("td", {}, pill(JOB_MARKS[run.state] ?? "quiet", run.exit_code ? `${run.state}: exit code ${run.exit_code}` : run.state)),
    el("td", {}, run.since ? relativeTime(run.since) : "Not run yet", run.node && !state.isSingleServer ? ` on ${run.node}` : null),
    el("td", { class: "quiet" }, run.next_run_at ? [`${schedule}, next run `, relativeTime(run.next_run_at)] : "Before each release"),
    el("td", {}, el("div", { class: "actions" }, logsButton({ process: job }))));
}

/** Returns the application's reachable nodes, those with instances first. */
function reachableNodes() {
  const { nodes } = state.application, unreachable = troubles(state.status).filter(({ kind }) => kind === "silent").map(({ node }) => node);
  const isIdle = node => !Object.keys(nodes[node].scheduled).length;
  return Object.keys(nodes).filter(node => !unreachable.includes(node)).sort((a, b) => isIdle(a) - isIdle(b));
}

function renderOverview(application) {
  const services = servicesOf(application), jobs = Object.entries(application.status.jobs);
  show(problemList, problems());
  pages.update(application.domains.length && !releases.needsLogin ? reachableNodes() : [], releases.chartMarks());
  show(servicesContainer, sectionHeading("Services", dataFacts(application.status)), el("div", { class: "tiles service-tiles" }, services.map(serviceTile)));
  show(instances.element, instances.table(application, state.isSingleServer), waits.problem());
  charts.update(services.map(([service]) => service), releases.chartMarks());
  show(publishedContainer, published.metrics());
  show(jobsSection, jobs.length ? [sectionHeading("Jobs"), el("div", { class: "stacked" }, table(["Job", "Result", "Last run", "Runs", ""], jobs.map(jobRow)))] : null);
}

function render() {
  if (!state) return;
  const { application } = state, { current, panels } = tabs;
  body.hidden = !application;
  if (!application) {
    return show(summary, el("h1", {}, name), el("p", {}, "There is no application with this name. ", el("a", { href: "/" }, "All applications"),
      // An alert cannot distinguish an application from the role of a custom scheduler, and links here for both.
      state.status.roles ? [" · ", el("a", { href: address(name) }, "The role with this name")] : null));
  }
  show(summary, header());
  show(progress, dataOperation(), rolloutProgress());
  // The buttons of other tabs set the log's filter, so its choices are always kept current.
  logs.update(application, reachableNodes(), state.isSingleServer);
  if (current === "Overview") renderOverview(application);
  if (current === "Releases") show(panels.Releases, el("div", { class: "stacked" }, releases.table(application)));
  if (current === "Backups") show(panels.Backups, el("div", { class: "stacked" }, backups.table(application.status, state.isSingleServer)));
  if (current === "Settings") show(panels.Settings, settings.sections(application));
}

/** Shows what the URL's fragment selects: a tab, the request log, or a section of the overview such as `#jobs`. */
function openTab() {
  render();
  if (!state?.application) return;
  if (location.hash === "#requests") {
    // With this fragment, a reload would undo later changes of the filter.
    history.replaceState(null, "", "#logs");
    logs.setFilter(REQUEST_LOG);
  }
  if (tabs.current === "Logs") logs.resume();
  if (tabs.current === "Overview") instances.refresh();
  document.getElementById(location.hash.slice(1))?.scrollIntoView();
}

/** Updates `failureOutput` in the background. The problems are shown without it if a request fails. */
function fetchFailureOutput() {
  const nodes = [...new Set(instanceProblems().map(({ node }) => node))].slice(0, MAX_VISIBLE_PROBLEMS + 1);
  for (const node of releases.needsLogin ? [] : nodes) {
    get(home(node, `/v1/applications/${encodeURIComponent(name)}/failure`)).then(lines => {
      failureOutput.set(node, lines);
      render();
    }, () => failureOutput.delete(node));
  }
}

document.title = `${name} · verwalter`;
tabs.panels.Overview.append(problemList, el("section", { id: "services" }, servicesContainer, instances.element),
  pages.element, chartsContainer, publishedContainer, jobsSection);
document.querySelector("main").replaceChildren(summary, body);
document.addEventListener("acted", live("/v1/status", REFRESH_SECONDS, async status => {
  const { applications, isComplete } = await fetchApplications(status, `?name=${encodeURIComponent(name)}`);
  const [application] = Object.values(applications), isFirstResponse = !state;
  state = { status, application, isComplete, isSingleServer: !status.peers && Object.keys(application?.nodes ?? {}).length <= 1 };
  if (isFirstResponse) openTab();
  else render();
  fetchFailureOutput();
}));
