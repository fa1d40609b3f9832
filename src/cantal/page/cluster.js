// All machines of the cluster: a tile for each, and how they reach one another.
import { amount, bytes, el, get, live, post, show, spark, withCode } from "./live.js";
import { table } from "./table.js";
import { MEMORY, RATE, SUM, ago, by, free, heading, home, lately, last, named, newest, percent, recent, values } from "./numbers.js";
import { PAUSE, byName, worstOfAll } from "./verdict.js";

const RULES = {
  busy: lately(named("^cpu\\.(user|nice|system|irq|softirq|steal)$"), RATE, SUM),
  all: lately(named("^cpu\\.(user|nice|system|idle|iowait|irq|softirq|steal)$"), RATE, SUM),
  memory: lately(named(`^memory\\.(${MEMORY})$`), by("metric")),
  load: newest(named("^load_avg_1min$")),
};
/** So many tiles are seen at a glance. */
const FEW = 12;
const main = document.querySelector("main");
let said = "";
/** The last answers, and the worst alerts by the identities of machines, which are asked for more often. */
let answers = null, alerts = new Map();

const link = (name, address, id) => (address ? el("a", { href: address === "/" ? address : home(address, id) }, name) : name);

function tile(machine) {
  const head = el("b", {}, link(machine.name, machine.address, machine.id));
  if (!machine.values) return el("div", { class: "tile silent" }, head, el("span", { class: "bad" }, machine.error));
  const { busy, all, memory, load } = machine.values,
    total = values(all),
    { alert } = machine;
  const used = values(busy).map((value, at) => (total[at] ? (100 * value) / total[at] : null));
  const size = last(values(memory, { metric: "memory.MemTotal" })),
    taken = free(memory).map(free => (free === null ? null : size - free));
  const level = (value, warn, bad) => (value > bad ? "bad" : value > warn ? "warn" : null);
  return el(
    "div",
    { class: "tile" },
    head,
    alert ? el("div", { class: alert.mark }, withCode(alert.text)) : null,
    el("div", { class: level(recent(used), 80, 95) }, `CPU ${percent(recent(used))}`),
    spark(used, { max: 100, label: "CPU usage" }),
    el("div", { class: level((100 * last(taken)) / size, 85, 95) }, `Memory ${bytes(last(taken))} of ${bytes(size)}`),
    spark(taken, { max: size, label: "Memory" }),
    el("span", { class: "quiet" }, `load average ${amount(last(values(load)))}, ${Math.round(recent(total) / 100)} CPUs`),
  );
}

function standing(row) {
  if (row.is_alive) return el("span", { class: "good" }, "● alive");
  const state = row.has_left
    ? el("span", { class: "quiet" }, `○ left, unreachable ${row.silent}`)
    : el("span", { class: "bad" }, `○ unreachable ${row.silent}`);
  return el(
    "span",
    {},
    state,
    " ",
    el("button", { onclick: () => ask("/v2/peers/remove", { host: row.id }, `${row.name} was removed.`) }, "Remove"),
  );
}

const sheet = table({
  name: "machines",
  key: row => row.id,
  sort: "Node",
  find: row => `${row.id} ${row.hostname} ${row.addresses.join(" ")}`,
  empty: "No other nodes are known yet.",
  columns: [
    { name: "Node", value: row => row.name, show: row => link(row.name, row.primary_addr, row.id) },
    { name: "State", value: row => (row.is_alive ? "alive" : row.has_left ? "left" : "unreachable"), show: standing },
    { name: "Address", value: row => row.primary_addr },
    { name: "Round trip", value: row => row.last_roundtrip?.[2] ?? null, unit: "ms" },
    { name: "Peers", value: row => row.report?.[1].peers ?? null, unit: "", narrow: false },
    { name: "Known for", value: row => row.age, unit: "s", narrow: false },
    { name: "Pings sent", value: row => row.probes_sent, unit: "", narrow: false },
    { name: "Replies", value: row => row.pongs_received, unit: "", narrow: false },
  ],
});

function ask(url, value, done) {
  post(url, value)
    .then(
      () => done,
      error => error.message,
    )
    .then(text => {
      said = text;
      refresh();
    });
}

function add(event) {
  event.preventDefault();
  ask("/v2/peers", { addr: event.target.elements.addr.value }, "Contacting the node.");
}

function draw() {
  const [status, { peers, pending }, { machines }] = answers;
  if (!status.cluster_name) {
    return show(
      main,
      heading("Cluster"),
      el("p", {}, "This agent is not in a cluster because it was started without ", el("code", {}, "--cluster-name"), "."),
      el("div", { class: "tiles" }, Object.entries(machines).map(([id, machine]) => tile({ ...machine, alert: alerts.get(id) }))),
    );
  }
  const known = new Map(peers.map(peer => [peer.id, peer]));
  const answered = Object.entries(machines).map(([id, machine]) => ({
    ...machine,
    id,
    alert: alerts.get(id),
    address: id === status.id ? "/" : known.get(id)?.primary_addr,
  }));
  const silent = peers
    .filter(peer => !machines[peer.id] && !peer.has_left)
    .map(peer => ({ id: peer.id, name: peer.name, address: peer.primary_addr, error: "unreachable" }));
  const rows = peers.map(peer => ({
    ...peer,
    silent: peer.last_report_direct ? `for ${ago(status.time, peer.last_report_direct)}` : "(never reached)",
    age: (status.time - peer.known_since) / 1000,
  }));
  const alive = peers.filter(peer => peer.is_alive).length + 1,
    all = peers.filter(peer => !peer.has_left).length + 1;
  // Among many machines those come first that need a look.
  const need = ({ values, alert }) => (all <= FEW ? 0 : !values || alert?.mark === "bad" ? 2 : alert ? 1 : 0);
  const order = (a, b) => need(b) - need(a) || byName(a.name, b.name);
  show(
    main,
    heading(status.cluster_name === "cluster" ? "Cluster" : `Cluster: ${status.cluster_name}`),
    el("p", { class: alive === all ? "quiet" : "bad" }, `${alive} of ${all} nodes are alive`),
    el("div", { class: "tiles" }, [...answered, ...silent].sort(order).map(tile)),
    el("h2", {}, "Peers, as seen from this node"),
    sheet(rows),
    el(
      "form",
      { onsubmit: add },
      el(
        "p",
        {},
        el("input", { name: "addr", placeholder: "10.1.0.2:22682", "aria-label": "Address of another agent" }),
        " ",
        el("button", {}, "Add node"),
        " ",
        el(
          "span",
          { class: "quiet" },
          pending.map(host => `${host.addr} has not responded yet. `),
          said,
        ),
      ),
    ),
  );
}

const refresh = live(
  () => Promise.all([get("/v2/status"), get("/v2/peers"), post("/v2/cluster/query", { rules: RULES })]),
  5,
  all => {
    answers = all;
    draw();
  },
);
live(worstOfAll, PAUSE, all => {
  const before = alerts;
  alerts = new Map(all.filter(({ text }) => text).map(one => [one.id, one]));
  // Hundreds of tiles are not drawn again for a number in a text.
  const kinds = found => [...found.values()].map(({ id, mark }) => id + mark).join();
  if (answers && kinds(alerts) !== kinds(before)) draw();
});
