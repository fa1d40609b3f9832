// Control groups, which containers and services are, to be sorted and filtered; with ?name=GROUP one of them.
import { bytes, el, get, live, show, spark } from "./live.js";
import { table } from "./table.js";
import {
  RATE,
  ask,
  both,
  by,
  drawn,
  during,
  equal,
  heading,
  lately,
  last,
  named,
  pause,
  recent,
  scaled,
  span,
  times,
  told,
} from "./numbers.js";

const main = document.querySelector("main"),
  name = new URLSearchParams(location.search).get("name");
/** Groups count in microseconds. */
const SHARE = 1 / 10000;

const sheet = (name, title, empty) => table({
  name,
  key: row => row.name,
  sort: "CPU",
  empty,
  find: row => row.name,
  columns: [
    {
      name: title,
      value: row => row.container ?? row.name,
      show: row => el("a", { href: `/groups?${new URLSearchParams({ name: row.name })}` }, row.container ?? row.name),
    },
    { name: "CPU", value: row => row.processor, unit: "%" },
    { name: "Last minute", show: row => spark(row.curve, { max: 100, label: `CPU usage of ${row.name}` }), narrow: false },
    { name: "Memory", value: row => row.memory, unit: "B" },
    { name: "Limit", value: row => row.limit, unit: "B", narrow: false },
    { name: "Disk I/O", value: row => row.disks, unit: "B/s", narrow: false },
    { name: "Processes and threads", value: row => row.pids, unit: "", narrow: false },
  ],
});
const containerTable = sheet("containers", "Container", "No lithos containers are running on this node."),
  otherTable = sheet("groups", "Cgroup", "No other cgroups contain processes.");

const RULES = () => ({
  used: lately(equal("metric", "cgroup.cpu.usage"), RATE, by("cgroup")),
  disks: lately(named("^cgroup\\.io\\.(read|write)_bytes$"), RATE, by("cgroup")),
  sizes: lately(named("^cgroup\\.(memory\\.(current|limit|working_set)|pids\\.current)$")),
});

function all({ used, disks, sizes }) {
  const [times, flows, levels] = [used, disks, sizes].map(answer => told(answer, "cgroup"));
  const owned = sizes.series.filter(({ owner }) => owner?.instance);
  const containers = new Map(owned.map(({ key, owner }) => [key.cgroup, `${owner.application}/${owner.instance}`]));
  const rows = [...new Set([...times.keys(), ...levels.keys()])].map(name => {
    const curve = scaled(times.get(name)?.[""] ?? [], SHARE),
      level = metric => last(levels.get(name)?.[`cgroup.${metric}`] ?? []);
    return {
      name,
      container: containers.get(name),
      curve,
      processor: recent(curve),
      disks: recent(flows.get(name)?.[""] ?? []),
      memory: level("memory.working_set") ?? level("memory.current"),
      limit: level("memory.limit"),
      pids: level("pids.current"),
    };
  });
  show(main, heading("Containers"), containerTable(rows.filter(row => row.container)),
    el("h2", {}, "Other cgroups"),
    el("p", { class: "quiet" }, "System services usually have one cgroup each. A parent's usage includes that of its children."),
    otherTable(rows.filter(row => !row.container)));
}

const ONE = () => {
  const mine = (expression, ...functions) => during(span(), both(equal("cgroup", name), named(expression)), ...functions);
  return {
    times: mine("^cgroup\\.cpu\\.(user|system|throttled_time)$", RATE),
    sizes: mine("^cgroup\\.memory\\.(current|anonymous|file|swap|limit)$"),
    disks: mine("^cgroup\\.io\\.(read|write)_bytes$", RATE),
    waits: mine("^cgroup\\.(cpu|memory|io)\\.pressure$", RATE),
    pids: mine("^cgroup\\.pids\\.current$"),
  };
};

function one([{ all }, { times: used, sizes, disks, waits, pids }]) {
  const draw = (label, unit, answer, prefix, factor, ...lines) =>
    drawn(
      label,
      unit,
      answer,
      span(),
      lines.map(([metric, name]) => ({ metric: `cgroup.${prefix}${metric}`, name, factor })),
    );
  const inside = all.filter(process => process.cgroup === name).sort((a, b) => b.rss - a.rss);
  const row = process =>
    el(
      "tr",
      {},
      el(
        "td",
        {},
        el("a", { href: `/processes?pid=${process.pid}` }, process.name),
        el("span", { class: "quiet" }, ` ${process.pid}`),
      ),
      el("td", { class: "number" }, bytes(process.rss)),
      el("td", { class: "wide" }, el("div", { class: "line quiet" }, process.cmdline.replaceAll("\0", " "))),
    );
  show(
    main,
    heading(name, times()),
    el(
      "div",
      { class: "plots" },
      draw(
        "CPU usage",
        "%",
        used,
        "cpu.",
        SHARE,
        ["user", "user"],
        ["system", "system"],
        ["throttled_time", "throttled"],
      ),
      draw(
        "Memory",
        "B",
        sizes,
        "memory.",
        1,
        ["current", "total"],
        ["anonymous", "anonymous"],
        ["file", "page cache"],
        ["swap", "swap"],
        ["limit", "limit"],
      ),
      draw("Disk I/O", "B/s", disks, "io.", 1, ["read_bytes", "read"], ["write_bytes", "written"]),
      draw(
        "Pressure (PSI)",
        "%",
        waits,
        "",
        SHARE,
        ["cpu.pressure", "CPU"],
        ["memory.pressure", "memory"],
        ["io.pressure", "I/O"],
      ),
      draw("Processes and threads", "", pids, "pids.", 1, ["current", "current"]),
    ),
    el("h2", {}, `Processes: ${inside.length}`),
    el("div", { class: "scroll" }, el("table", {}, inside.slice(0, 100).map(row))),
    el("p", {}, el("a", { href: "/groups" }, "All containers and cgroups")),
  );
}

if (name) live(() => Promise.all([get("/v2/processes"), ask(ONE())]), pause(), one);
else live(() => ask(RULES()), 2, all);
