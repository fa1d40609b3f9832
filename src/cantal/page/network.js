// Interfaces with their curves, and who is connected to whom.
import { el, get, live, show, spark } from "./live.js";
import { plot } from "./plot.js";
import { table } from "./table.js";
import { RATE, ask, curves, during, graph, heading, lately, last, named, pause, recent, span, times, told } from "./numbers.js";

const interfaces = table({
  name: "interfaces",
  key: row => row.name,
  sort: "Received",
  columns: [
    {
      name: "Interface",
      value: row => row.name,
      show: row => el("a", { href: graph("net.interface.[rt]x.bytes", { interface: row.name }) }, row.name),
    },
    { name: "Received", value: row => recent(row.received), unit: "B/s" },
    { name: "", show: row => spark(row.received, { label: `Received by ${row.name}` }), narrow: false },
    { name: "Sent", value: row => recent(row.sent), unit: "B/s" },
    { name: " ", show: row => spark(row.sent, { label: `Sent by ${row.name}` }), narrow: false },
    { name: "Errors", value: row => row.errors, unit: "/s" },
    { name: "Dropped", value: row => row.dropped, unit: "/s", narrow: false },
  ],
});
const PORTS = [
  { name: "Port", value: row => row.port, show: row => row.port, unit: "" },
  { name: "User", value: row => row.user, show: row => row.user, unit: "" },
  { name: "Address", value: row => row.addresses },
  { name: "Established", value: row => row.established, unit: "" },
  { name: "Total", value: row => row.all, unit: "", narrow: false },
  { name: "Send queue", value: row => row.unsent, unit: "B", narrow: false },
  { name: "Receive queue", value: row => row.unread, unit: "B", narrow: false },
];
const key = row => `${row.user} ${row.port}`;
const served = table({ name: "served", key, sort: "Established", columns: PORTS, empty: "No listening ports." });
const used = table({ name: "used", key, sort: "Established", columns: PORTS, empty: "No outgoing connections." });

/** One row for each user and port. */
function ports(users, addresses) {
  return Object.entries(users).flatMap(([user, ports]) =>
    Object.entries(ports).map(([port, one]) => {
      const { by_state: states, tx_queue: unsent, rx_queue: unread } = one.stats;
      return {
        user: Number(user),
        port: Number(port),
        addresses: addresses(one),
        established: states.ESTABLISHED ?? 0,
        all: Object.values(states).reduce((a, b) => a + b, 0),
        unsent,
        unread,
      };
    }),
  );
}

const some = list => [...new Set(list)].slice(0, 3).join(", ") + (new Set(list).size > 3 ? ", …" : "");
const host = address => address.replace(/:\d+$/, "");

function draw([sockets, answers]) {
  const rows = [...told(answers.now, "interface")].map(([name, numbers]) => {
    const rate = metric => numbers[`net.interface.${metric}`] ?? [];
    return {
      name,
      received: rate("rx.bytes"),
      sent: rate("tx.bytes"),
      errors: recent(rate("rx.errs")) + recent(rate("tx.errs")),
      dropped: recent(rate("rx.drop")) + recent(rate("tx.drop")),
    };
  });
  const { times: at, series } = curves(answers.bytes);
  const busy = new Set(series.filter(({ values }) => values.some(value => value > 0)).map(({ key }) => key.interface));
  const curve = (label, metric) => {
    const shown = series.filter(({ key }) => key.metric === metric && busy.has(key.interface)).slice(0, 16);
    return plot({
      label,
      unit: "B/s",
      times: at,
      from: last(at) - span(),
      series: shown.map(({ key, values }) => ({ name: key.interface, values })),
    });
  };
  show(
    document.querySelector("main"),
    heading("Network", times()),
    el("div", { class: "plots" }, curve("Received", "net.interface.rx.bytes"), curve("Sent", "net.interface.tx.bytes")),
    interfaces(rows),
    el("h2", {}, "Listening ports"),
    served(ports(sockets.passive, one => some(one.listeners.map(socket => host(socket.local_address))))),
    el("h2", {}, "Outgoing connections"),
    used(ports(sockets.active, one => some((one.connections ?? []).map(socket => host(socket.remote_address))))),
  );
}

const RULES = () => ({
  now: lately(named("^net\\.interface\\.[rt]x\\.(bytes|errs|drop)$"), RATE),
  bytes: during(span(), named("^net\\.interface\\.[rt]x\\.bytes$"), RATE),
});
live(() => Promise.all([get("/v2/sockets"), ask(RULES())]), Math.min(pause(), 10), draw);
