// The alerts, silences and delivery failures of the whole cluster, and the recent events of this node.
import { duration, el, get, live, nodeUrl, post, show, verwalterUrl, withCode } from "./live.js";
import { table } from "./table.js";
import { ago, graph, heading, marked } from "./numbers.js";

/** Milliseconds to wait for a node. One that hangs must not delay the alerts of the others for long. */
const NODE_TIMEOUT = 1500;
const MAX_LISTED_NODES = 5;

const names = key =>
  Object.entries(key)
    .map(pair => pair.join("="))
    .join(" ");
/** Where there is more to see of it. */
const more = ({ metric, ...key }) => (metric ? graph(metric, key) : key.machine ? "/cluster" : key.clock ? graph("clock.offset") : "/applications");

/** The tab of the application's page that explains an alert. */
const APPLICATION_TABS = { __proto__: null, "release-rolled-back": "#releases", "backup-failed": "#backups" };

function alertUrl(alert) {
  const { key, node, rule } = alert, application = alert.owner?.application;
  const page = application && !key.metric && verwalterUrl(`/application/${encodeURIComponent(application)}${APPLICATION_TABS[rule] ?? ""}`);
  return page || (node.address && !key.machine ? nodeUrl(node.id, node.address, more(key)) : more(key));
}
const affectedNode = alert => alert.key.machine ?? alert.node.name;
const silenceForm = () => document.getElementById("silence");

/** The result of the latest change of a silence. */
let notice = null, isChanging = false;

/** The second click of a double-click would hit the row that has moved up, or submit the form that was just cleared. */
const isRepeatedClick = event => event.detail > 1;

async function changeSilence(path, body, success) {
  if (isChanging) return;
  isChanging = true;
  try {
    const { warning, unconfirmed } = await post(path, body);
    const problems = [warning, ...unconfirmed.map(({ name, error }) => `${name} has not confirmed the change: ${error}`)].filter(Boolean);
    notice = { mark: problems.length ? "warn" : "good", text: [success, ...problems].join(" ") };
    silenceForm().reset();
  } catch (error) {
    notice = { mark: "bad", text: error.message };
  }
  isChanging = false;
  refresh();
}

function createSilence(event) {
  event.preventDefault();
  const { duration, comment, ...fields } = Object.fromEntries(new FormData(event.target));
  const matchers = Object.fromEntries(Object.entries(fields).map(([name, value]) => [name, value.trim()]).filter(([, value]) => value));
  if (Object.keys(matchers).length || confirm(`Silence all alerts on all nodes for ${duration}?`)) {
    changeSilence("/v2/silences", { duration, comment, matchers }, "The silence was created.");
  }
}

function prefillSilence(alert) {
  const { rule, application, service, node, duration } = silenceForm().elements, owner = alert.owner ?? {};
  // An application's alert moves to another node with its instances, and a scheduling problem with the leader.
  const canMove = owner.application || alert.rule === "scheduling-problem";
  [rule.value, application.value, service.value] = [alert.rule, owner.application ?? "", owner.service ?? ""];
  node.value = canMove ? "" : affectedNode(alert);
  duration.focus();
}

const field = (name, label, attributes) => el("label", {}, label, el("input", { name, ...attributes }));
const newSilence = () =>
  el(
    "form",
    { id: "silence", class: "needs-operator", onsubmit: createSilence },
    el(
      "div",
      { class: "fields" },
      field("rule", "Rule", { placeholder: "all rules" }),
      field("application", "Application", { placeholder: "all applications" }),
      field("service", "Service", { placeholder: "all services" }),
      field("node", "Node", { placeholder: "all nodes" }),
      field("duration", "For", { value: "2h", required: true }),
      field("comment", "Comment", { maxlength: 200 }),
      el("button", { onclick: event => !isRepeatedClick(event) }, "Create silence"),
    ),
    el("p", { class: notice?.mark, role: "status" }, notice?.text),
  );

const silenceTable = table({
  name: "silences",
  empty: "No silences. A silence suppresses the notifications of matching alerts on all nodes.",
  key: row => row.id,
  sort: "-Ends in",
  columns: [
    { name: "Matches", value: row => names(row.matchers) || "all alerts" },
    { name: "Comment", value: row => row.comment },
    { name: "ID", value: row => row.id, narrow: false },
    { name: "Ends in", value: row => row.remaining, unit: "s" },
    {
      name: "",
      show: ({ id }) => {
        const onclick = event => isRepeatedClick(event) || changeSilence("/v2/silences/cancel", { id }, "The silence was ended.");
        return el("button", { class: "needs-operator", onclick }, "End now");
      },
    },
  ],
});

const sheet = (name, empty) =>
  table({
    name,
    empty,
    key: row => row.id,
    sort: "Severity",
    columns: [
      {
        name: "Severity",
        value: row => row.severity,
        show: row => el("span", { class: marked(row.severity) }, row.severity),
      },
      { name: "Node", value: affectedNode },
      { name: "Alert", value: row => row.text, show: row => el("a", { href: alertUrl(row) }, withCode(row.text)) },
      { name: "Rule", value: row => row.rule, narrow: false },
      { name: "Duration", value: row => row.age, unit: "s", narrow: false },
      {
        name: "",
        show: row =>
          row.silenced_until
            ? el("span", { class: "quiet" }, `silenced for ${duration((row.silenced_until - row.node.values.time) / 1000)}`)
            : el("button", { class: "needs-operator", onclick: () => prefillSilence(row) }, "Silence"),
      },
    ],
  });
const now = sheet("alerts", "No alerts are firing."),
  soon = sheet("waiting", "");

function event({ time, text, is_wrong: isWrong }, clock) {
  const at = new Date(time);
  return el(
    "tr",
    {},
    el("td", { class: "quiet number", title: at.toLocaleString() }, `${ago(clock, time)} ago`),
    el("td", { class: isWrong ? "bad" : "good" }, isWrong ? "○" : "●"),
    el("td", {}, withCode(text)),
  );
}

/** Collects the firing or pending alerts of all nodes. Every node reports an unreachable node, which is listed once. */
function collectAlerts(nodes, list, localTime) {
  const rows = nodes.flatMap(node =>
    node.values[list].map(alert => {
      const isShared = alert.is_built_in && alert.rule === "machine-silent";
      const id = `${isShared ? "" : node.id} ${alert.rule} ${names(alert.key)}`;
      return { ...alert, id, node, age: ((node.values.time ?? localTime) - alert.since) / 1000 };
    }),
  );
  return [...new Map(rows.map(row => [row.id, row])).values()];
}

/** Returns one paragraph for each distinct text that `describe` returns, with the nodes that it applies to. */
function byNodes(nodes, mark, describe) {
  const groups = new Map();
  for (const node of nodes) for (const text of describe(node)) groups.set(text, [...(groups.get(text) ?? []), node.name]);
  return [...groups].map(([text, all]) =>
    el("p", { class: mark }, `${all.length > MAX_LISTED_NODES ? `${all.length} nodes` : all.sort().join(", ")}: `, withCode(text)),
  );
}

function receiverStatus({ values: { receivers } }) {
  if (!receivers.length) return ["no receiver is configured. Run `verwalter setup --webhook`."];
  return receivers.map(({ name, pending }) => `alerts go to the ${name}${pending ? ` (${pending} pending)` : ""}.`);
}

const deliveryFailures = ({ values: { receivers = [] } }) =>
  receivers.filter(({ error }) => error).map(({ name, error }) => `cannot deliver alerts to the ${name}: ${error}`);

async function load() {
  const [status, { machines }, { events }] = await Promise.all([get("/v2/status"), get(`/v2/cluster/alerts?wait=${NODE_TIMEOUT}`), get("/v2/events")]);
  const nodes = Object.entries(machines).map(([id, node]) => ({ ...node, id }));
  // The peer list is long, so it is fetched only for links to the alerts of other nodes.
  const needsLink = ({ id, values }) => status.id && id !== status.id && values && values.alerts.length + values.waiting.length > 0;
  for (const peer of nodes.some(needsLink) ? (await get("/v2/peers")).peers : []) {
    Object.assign(nodes.find(({ id }) => id === peer.id) ?? {}, { address: peer.primary_addr });
  }
  return { status, nodes, events };
}

function draw({ status: { time, name }, nodes: all, events }) {
  const nodes = all.filter(node => node.values);
  const waiting = collectAlerts(nodes, "waiting", time);
  const silences = new Map(nodes.flatMap(node => node.values.silences ?? []).map(silence => [silence.id, silence]));
  const unmatched = byNodes(nodes, "warn", node => node.values.unmatched.map(({ rule, text }) => `${rule}: ${text}`));
  // Optional parts have their own containers, so that the form keeps its position, and with it the user's input.
  show(
    document.querySelector("main"),
    heading(all.length > 1 ? `Alerts on ${all.length} nodes` : "Alerts"),
    el(
      "div",
      {},
      byNodes(nodes, "bad", deliveryFailures),
      byNodes(all, "warn", ({ error }) => (error ? [`its alerts are unknown (${error})`] : [])),
    ),
    now(collectAlerts(nodes, "alerts", time)),
    el("div", {}, waiting.length ? [el("h2", {}, "Pending alerts"), soon(waiting)] : null),
    el("h2", {}, "Silences"),
    silenceTable([...silences.values()].map(silence => ({ ...silence, remaining: (silence.until - time) / 1000 }))),
    newSilence(),
    el("h2", {}, "Notifications"),
    byNodes(nodes, "quiet", receiverStatus),
    unmatched.length ? [el("h2", {}, "Rules that match no series"), unmatched] : null,
    el("h2", {}, `Recent events on ${name}`),
    events.length
      ? el(
          "div",
          { class: "scroll" },
          el(
            "table",
            {},
            events.slice(0, 200).map(one => event(one, time)),
          ),
        )
      : el("p", { class: "quiet" }, "No events since the agent started."),
  );
}

const refresh = live(load, 2, draw);
