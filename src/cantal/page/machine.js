// The machine at a glance: whether all is well, figures, curves of the last minutes, the busiest processes, and how full its
// disks are.
import { amount, bytes, duration, el, live, show, spark } from "./live.js";
import { plot } from "./plot.js";
import {
  MEMORY,
  RATE,
  SUM,
  ask,
  both,
  by,
  curves,
  drawn,
  during,
  equal,
  free,
  heading,
  last,
  lately,
  mean,
  named,
  newest,
  pause,
  percent,
  recent,
  scaled,
  span,
  speed,
  times,
  told,
  values,
} from "./numbers.js";
import { PAUSE, others, verdict } from "./verdict.js";

// Partitions and what lies on disks or cables that are counted already are left out: by their names, where the agent cannot tell.
const DISKS = ["RegexLike", "device", "^([svh]d[a-z]+|xvd[a-z]+|nvme[0-9]+n[0-9]+|mmcblk[0-9]+|dasd[a-z]+)$"];
const CABLES = ["Not", ["RegexLike", "interface", "^(lo$|veth|br-|docker|virbr|vnet|tun|tap|cni|flannel|bond|team|ifb)"]];
const CPU = named("^cpu\\.(user|nice|system|idle|iowait|irq|softirq|steal)$");

const PHYSICAL = { physical: newest(named("^(disk|link)\\.physical$")) };

/** A condition for the disks or interfaces that the agent has found to lie on no others. */
function among({ series }, name, otherwise) {
  const found = series.filter(({ key }) => key[name]).map(({ key }) => key[name].replace(/[^\w-]/g, sign => `\\u{${sign.codePointAt(0).toString(16)}}`));
  return found.length ? ["RegexLike", name, `^(${found.join("|")})$`] : otherwise;
}

/** What the plots show. */
const CURVES = ({ physical }) => ({
  cpu: during(span(), CPU, RATE, by("metric")),
  memory: during(span(), named(`^memory\\.(${MEMORY}|SwapTotal|SwapFree)$`), by("metric")),
  pressure: during(span(), named("^pressure\\.(cpu|memory|io)\\.some$"), RATE, by("metric")),
  disk: during(span(), both(named("^disk\\.(read|write)\\.bytes$"), among(physical, "device", DISKS)), RATE, by("metric")),
  net: during(span(), both(named("^net\\.interface\\.[rt]x\\.bytes$"), among(physical, "interface", CABLES)), RATE, by("metric")),
  load: during(span(), named("^load_avg_(1|15)min$"), by("metric")),
});
/** What the lists show. */
const LISTS = {
  ticks: lately(CPU, RATE, SUM),
  processes: lately(both(["Has", "pid"], named("^(user|system)_time$")), RATE, by("pid")),
  groups: lately(equal("metric", "cgroup.cpu.usage"), RATE, by("cgroup")),
  sizes: newest(equal("metric", "cgroup.memory.working_set")),
  systems: newest(named("^filesystem\\.(size|free|available)$")),
};

const state = { status: null, curves: null, lists: null, alerts: null, others: null, processes: new Map(), ended: null };

const tile = (name, value, detail, mark) =>
  el(
    "div",
    { class: "tile" },
    el("span", { class: "quiet" }, name),
    el("b", { class: mark }, value),
    el("span", { class: "quiet" }, detail),
  );

/** Shares of all processors, in percent: busy is what neither idles nor waits. */
function processors({ cpu }) {
  const { times, series } = curves(cpu);
  const total = times.map((_, at) => series.reduce((sum, { values }) => sum + (values[at] ?? 0), 0));
  const share = (...modes) =>
    total.map((all, at) =>
      !all
        ? null
        : (100 / all) *
          series.reduce((sum, { key, values }) => sum + (modes.includes(key.metric.slice(4)) ? (values[at] ?? 0) : 0), 0),
    );
  return {
    times,
    user: share("user", "nice"),
    system: share("system", "irq", "softirq"),
    waiting: share("iowait"),
    stolen: share("steal"),
  };
}

function memory({ memory }) {
  const get = name => values(memory, { metric: `memory.${name}` });
  const minus = (a, b) => a.map((value, at) => (value === null || b[at] === null ? null : value - b[at]));
  const plus = (a, b) => a.map((value, at) => (value === null ? null : value + (b[at] ?? 0)));
  const total = last(get("MemTotal")) ?? 0,
    available = free(memory);
  return {
    total,
    used: minus(get("MemTotal"), available),
    cached: plus(get("Cached"), get("Buffers")),
    swapped: minus(get("SwapTotal"), get("SwapFree")),
  };
}

function figures(cpu, { total, used, swapped }, { disk, net, load }) {
  const busy = recent(cpu.user.map((value, at) => (value === null ? null : value + cpu.system[at] + cpu.stolen[at])));
  const flow = (answer, metric) => recent(values(answer, { metric }));
  const [read, written] = [flow(disk, "disk.read.bytes"), flow(disk, "disk.write.bytes")];
  const [received, sent] = [flow(net, "net.interface.rx.bytes"), flow(net, "net.interface.tx.bytes")];
  const cores = Math.round((mean(values(state.lists.ticks)) ?? 0) / 100),
    now = last(values(load, { metric: "load_avg_1min" }));
  const level = (value, warn, bad) => (value > bad ? "bad" : value > warn ? "warn" : null);
  return el(
    "div",
    { class: "tiles figures" },
    tile("CPU usage", percent(busy), `of ${cores} CPUs; load average ${amount(now)}`, level(busy, 80, 95)),
    tile(
      "Memory",
      bytes(last(used)),
      `of ${bytes(total)}${last(swapped) > 0 ? `; ${bytes(last(swapped))} swapped` : ""}`,
      level((100 * last(used)) / total, 85, 95),
    ),
    tile("Disk I/O", speed(read === null ? null : read + written), `${speed(read)} read, ${speed(written)} written`),
    tile("Network", speed(received === null ? null : received + sent), `${speed(received)} in, ${speed(sent)} out`),
  );
}

function plots(cpu, memory, { memory: sizes, pressure, disk, net, load }) {
  const line = (metric, name, factor) => ({ metric, name, factor }),
    share = 1 / 10000;
  const draw = (label, unit, answer, lines, top) => drawn(label, unit, answer, span(), lines, top);
  const computed = (label, unit, times, top, series, adds = false) =>
    plot({
      label,
      unit,
      times,
      top,
      adds,
      from: last(times) - span(),
      series: series.filter(({ values, least = -1 }) => values.some(value => value > least)),
    });
  return el(
    "div",
    { class: "plots" },
    computed(
      "CPU usage",
      "%",
      cpu.times,
      100,
      [
        { name: "user", values: cpu.user },
        { name: "system", values: cpu.system },
        { name: "steal", values: cpu.stolen, least: 0.5 },
        { name: "iowait", values: cpu.waiting },
      ],
      true,
    ),
    computed("Memory", "B", [...sizes.times].reverse(), memory.total, [
      { name: "used", values: memory.used },
      { name: "cached", values: memory.cached },
      { name: "swap", values: memory.swapped, least: 0 },
    ]),
    draw("Disk I/O", "B/s", disk, [line("disk.read.bytes", "read"), line("disk.write.bytes", "written")]),
    draw("Network", "B/s", net, [line("net.interface.rx.bytes", "received"), line("net.interface.tx.bytes", "sent")]),
    draw(
      "Pressure (PSI)",
      "%",
      pressure,
      [
        line("pressure.cpu.some", "CPU", share),
        line("pressure.memory.some", "memory", share),
        line("pressure.io.some", "I/O", share),
      ],
      10,
    ),
    draw("Load average", "", load, [line("load_avg_1min", "1 min"), line("load_avg_15min", "15 min")]),
  );
}

function list(title, more, heads, rows, empty) {
  // Columns without a head are pictures, for which phones have no room.
  const head = heads.map(name =>
    el("th", { class: name.startsWith(">") ? "number" : name ? null : "wide" }, name.replace(">", "")),
  );
  const body = rows.length
    ? el("div", { class: "scroll" }, el("table", {}, el("tr", {}, head), rows))
    : el("p", { class: "quiet" }, empty);
  return el("section", {}, el("h2", {}, title, " ", more ? el("a", { class: "more", href: more }, "all") : null), body);
}
const number = (...children) => el("td", { class: "number" }, children);
const curve = (list, label) => el("td", { class: "wide" }, spark(list, { max: 100, label }));

/** Who uses the processors, and who the memory. */
function processes({ processes }) {
  const used = told(processes, "pid");
  const all = [...state.processes]
    .map(([pid, process]) => ({ ...process, used: used.get(pid)?.[""] ?? [] }))
    .map(one => ({ ...one, now: recent(one.used) ?? one.young_percent }));
  // Short ones, such as compilers, take the machine together.
  const young = new Map();
  for (const one of all.filter(one => one.young_percent)) {
    const known = young.get(one.name);
    young.set(one.name, known ? { ...known, now: known.now + one.now, rss: known.rss + one.rss, count: known.count + 1 } : { ...one, count: 1 });
  }
  const busy = [...young.values(), ...all.filter(one => !one.young_percent)];
  if (state.ended) busy.push({ name: state.ended.names.join(", ") || "short-lived processes", now: state.ended.percent, used: [], rss: null });
  const who = ({ pid, name, count }) => [
    pid ? el("a", { href: `/processes?pid=${pid}` }, name) : name,
    el("span", { class: "quiet" }, !pid ? " exited" : count > 1 ? ` × ${count}` : ` ${pid}`),
  ];
  const row = one =>
    el(
      "tr",
      {},
      el("td", {}, who(one)),
      number(percent(one.now)),
      curve(one.used, `CPU usage of ${one.name}`),
      number(bytes(one.rss)),
    );
  const top = (title, sort, those, order) =>
    list(
      title,
      `/processes?processes.sort=${sort}`,
      ["Process", ">CPU", "", ">Memory"],
      those.sort(order).slice(0, 8).map(row),
      "",
    );
  return [
    top("Busiest processes", "CPU", busy, (a, b) => (b.now ?? 0) - (a.now ?? 0) || b.rss - a.rss),
    top("Largest processes", "Memory", all, (a, b) => b.rss - a.rss),
  ];
}

function groups({ groups, sizes }) {
  const size = new Map(sizes.series.map(({ key, values }) => [key.cgroup, values[0]]));
  const used = told(groups, "cgroup");
  const all = [...new Set([...used.keys(), ...size.keys()])].map(name => {
    const list = scaled(used.get(name)?.[""] ?? [], 1 / 10000);
    return { name, list, now: recent(list) ?? 0, size: size.get(name) };
  });
  all.sort((a, b) => b.now - a.now || (b.size ?? 0) - (a.size ?? 0));
  const row = one =>
    el(
      "tr",
      {},
      el("td", {}, el("a", { href: `/groups?${new URLSearchParams({ name: one.name })}` }, one.name)),
      number(percent(one.now)),
      curve(one.list, `CPU usage of ${one.name}`),
      number(bytes(one.size)),
    );
  return list(
    "Busiest cgroups",
    "/groups",
    ["Cgroup", ">CPU", "", ">Memory"],
    all.slice(0, 8).map(row),
    "No cgroups contain processes.",
  );
}

function fileSystems({ systems }) {
  const rows = [...told(systems, "mountpoint")].sort().map(([mount, numbers]) => {
    const get = name => last(numbers[`filesystem.${name}`] ?? []),
      [size, free, available] = ["size", "free", "available"].map(get);
    // As df computes it: what is kept for root is neither used nor available.
    const used = size - free,
      share = (100 * used) / (used + available || 1);
    return el(
      "tr",
      {},
      el("td", {}, mount),
      el(
        "td",
        { class: "wide" },
        el("meter", { value: share.toFixed(1), max: 100, low: 80, high: 90, optimum: 0 }, percent(share)),
      ),
      number(percent(share)),
      number(bytes(available)),
      number(bytes(size)),
    );
  });
  return list("File systems", null, ["Mount point", "", ">Used", ">Available", ">Size"], rows, "No file systems are monitored.");
}

// The verdict waits for no curve, and none is drawn again for it.
const above = el("div"), below = el("div");

function drawVerdict() {
  const { status, alerts } = state;
  if (!status || !alerts) return;
  const facts = [
    `up ${duration(status.time / 1000 - status.boot_time)}`,
    `${status.processes} processes`,
    `Linux ${status.kernel}`,
  ];
  show(
    above,
    heading(document.querySelector(".server-header") ? "Overview" : status.name, times(Infinity)),
    el("p", { class: "quiet" }, facts.join(" · ")),
    verdict(alerts, status.num_peers ? state.others : []),
  );
  if (above.isConnected) return;
  document.querySelector("main").replaceChildren(above, below);
  draw();
}

function draw() {
  const { curves, lists } = state;
  if (!curves || !lists || !above.isConnected) return;
  const cpu = processors(curves),
    sizes = memory(curves);
  show(
    below,
    figures(cpu, sizes, curves),
    plots(cpu, sizes, curves),
    el("div", { class: "columns" }, processes(lists), groups(lists)),
    fileSystems(lists),
  );
}

// Before all else: it takes longest, and browsers have few connections.
live(others, PAUSE, found => {
  state.others = found;
  drawVerdict();
});
live("/v2/processes", 5, ({ all, ended }) => {
  state.ended = ended;
  state.processes = new Map(all.map(process => [String(process.pid), process]));
});
live("/v2/alerts", PAUSE, alerts => {
  state.alerts = alerts;
  drawVerdict();
});
live("/v2/status", 2, status => {
  state.status = status;
  drawVerdict();
});
live(
  async () => ask(CURVES(await ask(PHYSICAL))),
  pause(),
  answers => {
    state.curves = answers;
    draw();
  },
);
live(
  () => ask(LISTS),
  2,
  answers => {
    state.lists = answers;
    draw();
  },
);
