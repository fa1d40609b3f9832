// All processes, to be sorted and filtered, and with ?pid=N the last hour of one.
import { bytes, el, get, live, show, spark } from "./live.js";
import { table } from "./table.js";
import {
  HOUR,
  RATE,
  ago,
  ask,
  both,
  by,
  drawn,
  during,
  equal,
  heading,
  lately,
  named,
  pause,
  recent,
  span,
  times,
  told,
} from "./numbers.js";

const main = document.querySelector("main"),
  pid = new URLSearchParams(location.search).get("pid");
const words = process => process.cmdline.replaceAll("\0", " ").trim();
const link = process => el("a", { href: `/processes?pid=${process.pid}` }, process.name);

const sheet = table({
  name: "processes",
  key: row => row.pid,
  sort: "CPU",
  find: row => `${row.pid} ${words(row)}`,
  columns: [
    { name: "Name", value: row => row.name, show: link },
    { name: "PID", value: row => row.pid, show: row => row.pid, unit: "", narrow: false },
    { name: "CPU", value: row => row.processor, unit: "%" },
    { name: "Last minute", show: row => spark(row.curve, { max: 100, label: `CPU usage of ${row.name}` }), narrow: false },
    { name: "Memory", value: row => row.rss, unit: "B" },
    { name: "Disk I/O", value: row => row.disks, unit: "B/s", narrow: false },
    { name: "Threads", value: row => row.num_threads, unit: "", narrow: false },
    { name: "Age", value: row => row.age, unit: "s", narrow: false },
    { name: "Cgroup", value: row => row.cgroup, narrow: false },
    {
      name: "Command",
      value: words,
      show: row => el("div", { class: "line quiet", title: words(row) }, words(row)),
      narrow: false,
    },
  ],
});

const RULES = {
  processor: lately(both(["Has", "pid"], named("^(user|system)_time$")), RATE, by("pid")),
  disks: lately(both(["Has", "pid"], named("^(read|write)_bytes$")), RATE, by("pid")),
};

function all([status, { all, hidden }, answers]) {
  const [processor, disks] = [told(answers.processor, "pid"), told(answers.disks, "pid")];
  const find = (map, process) => map.get(String(process.pid))?.[""] ?? [];
  const rows = all.map(process => ({
    ...process,
    curve: find(processor, process),
    processor: recent(find(processor, process)) ?? process.young_percent,
    disks: recent(find(disks, process)),
    age: (status.time - process.start_timestamp) / 1000,
  }));
  show(main, heading("Processes"), hidden && el("p", { class: "quiet" }, hidden), sheet(rows));
}

const ONE = () => ({
  times: during(span(HOUR), both(equal("pid", pid), named("^(user|system)_time$")), RATE),
  sizes: during(span(HOUR), both(equal("pid", pid), named("^(rss|swap)$"))),
  disks: during(span(HOUR), both(equal("pid", pid), named("^(read|write)_bytes$")), RATE),
  threads: during(span(HOUR), both(equal("pid", pid), equal("metric", "num_threads"))),
});

/** What is known of a process that runs. */
function about(process, now) {
  const facts = [
    `PID ${pid}`,
    `UID ${process.uid}`,
    `started ${ago(now, process.start_timestamp)} ago`,
    `parent PID ${process.ppid}`,
    `${bytes(process.rss)} of memory`,
  ];
  const group = process.cgroup && [
    " · ",
    el("a", { href: `/groups?${new URLSearchParams({ name: process.cgroup })}` }, process.cgroup),
  ];
  return [
    el("p", { class: "quiet" }, facts.join(" · "), group),
    words(process) ? el("pre", { class: "wrap" }, words(process)) : null,
  ];
}

function one([status, { all }, answers]) {
  const process = all.find(one => String(one.pid) === pid);
  const draw = (label, unit, answer, ...names) =>
    drawn(
      label,
      unit,
      answer,
      span(HOUR),
      names.map(([metric, name]) => ({ metric, name })),
    );
  show(
    main,
    heading(process ? process.name : `Process ${pid}`, times(HOUR)),
    process ? about(process, status.time) : el("p", { class: "bad" }, "The process has exited. Its metrics are kept for one hour."),
    el(
      "div",
      { class: "plots" },
      draw("CPU usage", "%", answers.times, ["user_time", "user"], ["system_time", "system"]),
      draw("Memory", "B", answers.sizes, ["rss", "resident"], ["swap", "swap"]),
      draw("Disk I/O", "B/s", answers.disks, ["read_bytes", "read"], ["write_bytes", "written"]),
      draw("Threads", "", answers.threads, ["num_threads", "threads"]),
    ),
    el("p", {}, el("a", { href: "/processes" }, "All processes")),
  );
}

const questions = rules => () => Promise.all([get("/v2/status"), get("/v2/processes"), ask(rules())]);
if (pid) live(questions(ONE), pause(), one);
else
  live(
    questions(() => RULES),
    2,
    all,
  );
