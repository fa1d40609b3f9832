// The page of one application: its problems, rollout, services, instances, charts, releases, jobs, backups and logs.
import { ApplicationCharts } from "./application-charts.js";
import { ApplicationLogView } from "./application-logs.js";
import { backupSummary, dataOperationTitle, fetchApplications, healthOf, incomingVersion, isOutage, servicesOf } from "./applications.js";
import { BackupList } from "./backups.js";
import { fares, troubles, withoutCommand } from "./instances.js";
import { el, get, live, show } from "./live.js";
import { drainButton } from "./placing.js";
import { PublishedValues } from "./published.js";
import { ReleaseHistory } from "./releases.js";
import { table as sortableTable } from "./table.js";
import { address, count, home, some, table } from "./view.js";
import { instanceBar, loading, pill, relativeTime, sectionHeading } from "./widgets.js";

const REFRESH_SECONDS = 2;
const MAX_VISIBLE_PROBLEMS = 3;
const REQUEST_LOG = { process: "@requests" };
const SECTION_TITLES = ["Services", "Metrics", "Releases", "Jobs", "Backups", "Logs"];

const name = decodeURIComponent(location.pathname.replace(/^.*\/application\//, ""));
const summary = el("div", {}, loading());
const tabs = el("nav", { class: "tabs" }, SECTION_TITLES.map(title => el("a", { href: `#${title.toLowerCase()}` }, title)));
const sections = Object.fromEntries(SECTION_TITLES.map(title => [title, el("section", { id: title.toLowerCase() })]));
const chartsContainer = el("section"), publishedContainer = el("div");
sections.Metrics.append(chartsContainer, publishedContainer);
const published = new PublishedValues(name, render);
const releases = new ReleaseHistory(name, render), charts = new ApplicationCharts(name, chartsContainer);
const logs = new ApplicationLogView(name, sections.Logs), backups = new BackupList(name, render);
/** The latest `{status, application, isComplete}`. */
let state = null;
/** The last output of a failing instance, by node. */
const failureOutput = new Map();

const instanceProblems = () => troubles(state.status).filter(problem => problem.role === name);
const logsButton = filter => el("button", { onclick: () => logs.reveal(filter) }, "View logs");

function header() {
  const { application, isComplete } = state, health = healthOf(application, isComplete);
  const domains = application.domains.map(domain => el("a", { href: `https://${domain}/`, rel: "noreferrer" }, domain));
  return [
    el("div", { class: "heading title" },
      el("h1", {}, el("a", { href: "/" }, "Applications"), name, pill(health.mark, health.text)),
      el("div", { class: "actions" }, releases.restartButton(application), releases.rollbackButton())),
    el("p", { class: "facts" }, releases.describe(application.rollout.from), domains),
    dataFacts(application.status.data),
  ];
}

function dataFacts(data) {
  if (!data) return null;
  const { mark, text, time, copies } = backupSummary(data);
  return el("p", { class: "facts", id: "data" },
    el("span", {}, "Data on ", el("code", {}, data.node)),
    el("span", { class: mark }, text, time ? [" ", relativeTime(time)] : null),
    copies ? el("span", {}, copies) : null);
}

function dataOperation() {
  const operation = state.application.status.data?.operation;
  return operation ? notice("busy", dataOperationTitle(operation)) : null;
}

const notice = (mark, text, action, details) =>
  el("div", { class: `verdict ${mark}` }, el("div", { class: "heading" }, el("b", {}, text), action), details);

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

function problems() {
  const { status, application: { rollout, nodes, status: { problems } } } = state;
  const nodeProblems = troubles(status).filter(({ role, daemon, node }) => !role && !daemon && Object.keys(nodes[node]?.scheduled ?? {}).length);
  const nodeLink = node => el("a", { href: home(node, address(name)) }, "Details");
  return [
    status.leader ? null : notice("bad", "The cluster has no leader, so the state of other nodes is unknown and rollouts are paused."),
    some(instanceNotices(), MAX_VISIBLE_PROBLEMS, notices => notices),
    some(nodeProblems, MAX_VISIBLE_PROBLEMS, part => part.map(({ node, kind, text }) =>
      kind === "silent" ? notice("bad", `${node} is unreachable`) : notice("warn", `${node} ${text}`, nodeLink(node)))),
    problems.map(problem => problem.has_server_errors
      ? notice("bad", withoutCommand(problem.message), el("button", { onclick: () => logs.reveal(REQUEST_LOG) }, "View requests"))
      : notice(isOutage(problem) ? "bad" : "warn", problem.message)),
    rollout.failed ? notice("warn", `Release ${rollout.failed} failed: ${rollout.why}`, logsButton({})) : null,
  ];
}

function rolloutProgress() {
  const { application } = state, { rollout } = application, version = incomingVersion(application);
  const waitingFor = application.status.newest?.waiting_for, waiting = waitingFor ? el("p", {}, `Waiting for ${waitingFor}`) : null;
  if (application.status.newest?.phase === "stabilizing") return notice("busy", `Checking that ${rollout.to} stays ready`, null, waiting);
  if (!version) return null;
  if (application.status.preparing) return notice("busy", `Preparing ${version}: its jobs run before the rollout`, null, waiting);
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
    rollout.waits ? el("p", {}, `Waiting: ${rollout.waits}`) : waiting,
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

/** Returns a row for each reported instance, and for each scheduled service whose node reports none. */
function instanceRows() {
  const services = servicesOf(state.application).map(([service]) => service);
  return Object.entries(state.application.nodes).flatMap(([node, { version, scheduled, instances, is_drained }]) => services.flatMap(service => {
    const row = { node, service, version, isDrained: is_drained }, reported = instances?.[service] ?? [];
    if (!reported.length && scheduled[service]) return { ...row, name: service, mark: "warn", text: instances ? "not started" : "unknown" };
    return reported.map(instance => {
      const [mark, text, history] = fares(instance, Date.now());
      return { ...row, name: `${service}.${instance.number}`, mark, text, history };
    });
  }));
}

const instanceTable = sortableTable({
  name: "instances",
  key: row => `${row.node}/${row.name}`,
  sort: "Status",
  find: row => row.text,
  empty: "No instances are scheduled.",
  columns: [
    { name: "Instance", value: row => row.name, show: row => el("span", { class: "name" }, row.name) },
    { name: "Node", value: row => row.node, show: row => [row.node, row.isDrained ? el("span", { class: "badge" }, "drained") : null] },
    {
      name: "Status",
      value: row => `${["bad", "warn", "good"].indexOf(row.mark)} ${row.name}`,
      show: row => [
        pill(row.mark, row.text), row.history ? el("span", { class: "quiet" }, ` ${row.history}`) : null, published.states(row.node, row.name),
      ],
    },
    { name: "Release", value: row => row.version, show: row => el("code", {}, row.version), narrow: false },
    {
      name: "",
      show: row => el("div", { class: "actions" }, logsButton({ node: row.node, process: row.service }), drainButton(row.node, row.isDrained, "Drain node")),
    },
  ],
});

const JOB_MARKS = { done: "good", running: "busy", failed: "bad", interrupted: "bad" };

function jobRow([job, run]) {
  const schedule = state.application.processes[job]?.schedule;
  return el("tr", {},
    el("td", { class: "name" }, job),
    el("td", {}, pill(JOB_MARKS[run.state] ?? "quiet", run.exit_code ? `${run.state}: exit code ${run.exit_code}` : run.state)),
    el("td", {}, run.since ? relativeTime(run.since) : "Not run yet", run.node ? ` on ${run.node}` : null),
    el("td", { class: "quiet" }, run.next_run_at ? [`${schedule}, next run `, relativeTime(run.next_run_at)] : "Before each rollout"),
    el("td", {}, el("div", { class: "actions" }, logsButton({ process: job }))));
}

function render() {
  if (!state) return;
  const { status, application } = state;
  [tabs, ...Object.values(sections)].forEach(section => { section.hidden = !application; });
  if (!application) {
    return show(summary, el("h1", {}, name), el("p", {}, "The schedule has no application with this name. ", el("a", { href: "/" }, "Back to the overview")));
  }
  show(summary, header(), el("div", { class: "problems" }, problems()), el("div", {}, dataOperation(), rolloutProgress()));
  show(sections.Services, sectionHeading("Services"), el("div", { class: "tiles service-tiles" }, servicesOf(application).map(serviceTile)),
    el("div", { class: "stacked" }, instanceTable(instanceRows())));
  show(sections.Releases, sectionHeading("Releases"), el("div", { class: "stacked" }, releases.table(application)));
  const jobs = Object.entries(application.status.jobs);
  show(sections.Jobs, sectionHeading("Jobs"), el("div", { class: "stacked" },
    jobs.length ? table(["Job", "Result", "Last run", "Runs", ""], jobs.map(jobRow)) : el("p", { class: "quiet" }, "This application has no jobs.")));
  show(sections.Backups, sectionHeading("Backups"), el("div", { class: "stacked" }, backups.table(application.status.data)));
  show(publishedContainer, published.metrics());
  charts.update(servicesOf(application).map(([service]) => service), releases.chartMarks());
  logs.update(application, troubles(status).filter(({ kind }) => kind === "silent").map(({ node }) => node));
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
document.querySelector("main").replaceChildren(summary, tabs, ...Object.values(sections));
document.addEventListener("acted", live("/v1/status", REFRESH_SECONDS, async status => {
  const { applications, isComplete } = await fetchApplications(status, `?name=${encodeURIComponent(name)}`);
  const opensRequestLog = !state && location.hash === "#requests";
  state = { status, application: Object.values(applications)[0], isComplete };
  render();
  if (opensRequestLog) logs.reveal(REQUEST_LOG);
  fetchFailureOutput();
}));
