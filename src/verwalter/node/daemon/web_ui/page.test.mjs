// Tests of what the scripts compute, without a browser: node page.test.mjs
import assert from "node:assert/strict";
import { register } from "node:module";
import test from "node:test";

// The daemon serves the files of two folders below /.
const resolve = `import { existsSync } from "node:fs";
export function resolve(name, context, next) {
  if (!name.startsWith("/") && !name.startsWith("./")) return next(name, context);
  const found = ["./", "../../../../cluster/http/page/"].map(folder => new URL(folder + name.replace(/^\\.?\\//, ""), ${JSON.stringify(import.meta.url)}));
  return next(found.find(existsSync).href, context);
}`;
register(`data:text/javascript,${encodeURIComponent(resolve)}`);
const nothing = new Proxy(() => nothing, { get: (_, key) => key === Symbol.toPrimitive ? () => "" : nothing, set: () => true });
globalThis.document = globalThis.location = nothing;
globalThis.addEventListener = () => {};
globalThis.fetch = () => new Promise(() => {});
globalThis.setTimeout = () => {};
const { about, places, roleNames } = await import("/schedule.js");

test("schedules are read whatever Lua makes of empty tables", () => {
  const data = { roles: [], nodes: { beta: { roles: { shop: { daemons: { web: { instances: 2 } } }, cron: [] } }, alpha: { roles: [] }, gamma: 5 } };
  assert.deepEqual(roleNames(data), ["cron", "shop"]);
  assert.deepEqual(places(data, "shop"), [["beta", [["web", { instances: 2 }]]]]);
  assert.deepEqual(places(data, "cron"), [["beta", []]]);
  assert.deepEqual(places(data, "constructor"), []);
  const { title, badge, kind, version, versions } = about({ roles: { shop: { versions: ["v2", {}], version: "v1", frontend: { title: "Shop" } } }, state: { shop: { version: "v2", frontend: { badge: "5" } } } }, "shop");
  assert.deepEqual([title, badge, kind, version, versions], ["Shop", "5", "example", "v2", ["v2"]]);
});

test("instances tell how they fare, and what the errors of a machine repeat is known", async () => {
  const { fares, subject } = await import("/instances.js");
  assert.deepEqual(fares({ state: "ready", since: 1000, restarts: 0 }, 61000), ["good", "ready", "up 1m"]);
  assert.deepEqual(fares({ state: "stopping", since: 1000, restarts: 0 }, 61000), ["warn", "stopping", ""]);
  assert.deepEqual(fares({ state: "ready", since: 1000, restarts: 27, cause: "exit code 1", crashes: true }, 2000), ["bad", "crash loop", "exit code 1, 27 restarts"]);
  assert.deepEqual([subject({ node: "beta", role: "shop", daemon: "web" }), subject({ node: "beta" })], ["shop/web on beta", "beta"]);
});

test("images are listed by application, the newest first, with those on their way", async () => {
  const { rows } = await import("/images.js");
  const answer = { "shop.aa": { version: "v9", by: "ci", machines: { alpha: 1 } }, "shop.bb": { version: "v10", machines: { alpha: 1, beta: 0.6 } }, "x.c": {} };
  assert.deepEqual(rows(answer), [["shop.bb", "v10", "–", "alpha, beta (60 %)"], ["shop.aa", "v9", "ci", "alpha"]]);
});

test("the history is searched by words, the newest event first", async () => {
  const { found } = await import("/events.js");
  const events = [{ text: "Shop: v1 on beta" }, { text: "alpha leads" }, { text: "shop: v2 on beta" }];
  assert.deepEqual(found(events, "BETA shop").map(({ text }) => text), ["shop: v2 on beta", "Shop: v1 on beta"]);
});

test("machines with the same change are named together", async () => {
  const { together } = await import("/act.js");
  const change = (node, after) => ({ node, role: "shop", what: "changed", variables: [{ name: "image", before: "v1", after }] });
  const groups = together([change("alpha", "v2"), change("beta", "v3"), change("gamma", "v2")]);
  assert.deepEqual(groups.map(({ nodes }) => nodes), [["alpha", "gamma"], ["beta"]]);
  assert.equal(groups[0].node, undefined);
});

test("an application shows the leader's state, which is unknown without a current leader", async () => {
  const { healthOf } = await import("/applications.js");
  const health = (state, isComplete = true) => Object.values(healthOf({ status: { state } }, isComplete)).join(" ");
  assert.deepEqual([health("healthy"), health("stopped"), health("failing"), health("release_failed"), health("healthy", false), health(undefined)],
    ["good Healthy", "warn Stopped", "bad Failing", "warn Release failed", "quiet Unknown", "quiet Unknown"]);
});

test("the current release is green only if it is stable and the application is not failing", async () => {
  const { resultOf } = await import("/releases.js");
  const current = (result, status) => resultOf({ version: "v5", result }, { rollout: { from: "v5", to: "v5" }, status });
  const results = [current("deployed", { state: "healthy" }), current("deployed", { state: "failing" }), current("unstable", {}),
    current(null, { newest: { version: "v5", phase: "stabilizing" } }), current("deployed", { state: "stopped" })];
  assert.deepEqual(results.map(({ mark, text }) => `${mark} ${text}`),
    ["good current", "bad current, failing", "bad current, unstable", "busy stabilizing", "quiet current, stopped"]);
});

test("a message with a link omits its shell command", async () => {
  const { withoutCommand } = await import("/instances.js");
  assert.equal(withoutCommand("returns server errors (5xx); see `vagga logs --on shop @requests`"), "returns server errors (5xx)");
});

test("a release looks failed after an automatic or manual rollback", async () => {
  const { resultOf } = await import("/releases.js");
  const application = { rollout: { from: "v5", to: "v6" }, status: {}, processes: {} };
  const releases = [{ version: "v6" }, { version: "v5", result: "deployed" }, { result: "deployed", undone_by: "v5" }, { result: "rolled back" },
    { result: "job failed" }, { result: "deployed" }];
  assert.deepEqual(releases.map(release => resultOf(release, application)).map(({ mark, text }) => `${mark} ${text}`),
    ["busy rolling out", "good current", "bad rolled back", "bad rolled back", "bad job failed", "quiet replaced"]);
});

test("a release that waits mentions jobs only while one of its own is running", async () => {
  const { resultOf } = await import("/releases.js");
  const text = job => resultOf({ version: "v6" }, { rollout: {}, status: { preparing: "v6", jobs: { job } } }).text;
  const run = { version: "v6", state: "running" };
  assert.deepEqual([run, { ...run, version: "v5" }, { ...run, state: "waiting" }, { ...run, next_run_at: 9 }].map(text),
    ["running jobs", "preparing", "preparing", "preparing"]);
});

test("a release is named after its action and its services", async () => {
  const { kindOf } = await import("/releases.js");
  const change = (action, ...services) => ({ service_change: { action, services } });
  const releases = [change("stop", "worker"), change("start", "db", "web"), change("restart"), { is_cancellation: true }, { rollback_of: "v1" }, { version: "v2" }];
  assert.deepEqual(releases.map(release => Object.values(kindOf(release)).join("; ")), ["Stop of worker; Stopping worker",
    "Start of db, web; Starting db, web", "Restart; Restarting", "Cancellation; Cancelling", "Rollback to v1; Rolling back to v1", "Deployment; Rolling out v2"]);
});

test("a copy's failures are no problems of the cluster", async () => {
  const { withoutCopies } = await import("/cluster.js");
  const kept = [{ role: "shop", daemon: "web" }, { kind: "silent", node: "preview" }];
  const { troubles, problems } = withoutCopies({
    applications: { shop: {}, preview: { copy_of: "shop" } },
    troubles: [{ role: "preview", daemon: "web" }, { kind: "responses", daemon: "requests to preview" }, ...kept],
    problems: { "preview": "a", "preview/web": "b", "shop/web": "c" },
  });
  assert.deepEqual([troubles, problems], [kept, { "shop/web": "c" }]);
});

test("the list of problems gets a silence of all alerts, and the alerts that the status lacks", async () => {
  const { alertLines } = await import("/alert-summary.js");
  const silences = [{ matchers: {}, until: 61000, comment: "move" }, { matchers: { rule: "x" }, until: 99000 }];
  const alert = (rule, more) => ({ rule, text: "text", severity: "critical", is_built_in: true, ...more });
  const node = (name, ...alerts) => ({ name, values: { time: 1000, silences, alerts } });
  const lines = alertLines({ a: node("alpha", alert("crash-loop"), alert("disk-full")), b: node("beta", alert("memory-low", { silenced_until: 5 })), c: { error: "timeout" } });
  assert.deepEqual(lines.map(({ mark, title, text }) => `${mark} ${title}: ${text}`),
    ["warn All alerts are silenced for 1m: move", "bad Alert disk-full on alpha: text", "warn Alert memory-low on beta (silenced): text"]);
});

test("a filter has words and quoted phrases", async () => {
  const { textFilter } = await import("/search.js");
  const matches = query => textFilter(query)("Payment 4711 failed");
  assert.deepEqual(["", "FAILED pay", '"4711 failed" pay', '"4711 fa', '"payment failed"', "pay x"].map(matches), [true, true, true, true, false, false]);
});

test("the pages of all nodes are summed, and a failed slow request is listed once", async () => {
  const { sumPages } = await import("/page-list.js");
  const [early, late] = [1, 2].map(time => ({ time, path: "/pay", status: 504, duration_ms: 9000 }));
  const node = sample => ({ pages: { "POST /pay": { requests: 3, errors: 1, slow: 1, total_ms: 9100, last_errors: [sample], slowest: [sample] } } });
  assert.deepEqual(sumPages([node(early), node(late)]),
    [{ name: "POST /pay", requests: 6, errors: 2, slow: 2, total_ms: 18200, samples: [late, early] }]);
});

test("an instance has the usage of its cgroup on its own node, and none after it has exited", async () => {
  const { usageByInstance } = await import("/instance-table.js");
  const series = (instance, ...values) => ({ key: { cgroup: `system.lithos.shop:${instance}` }, values });
  const values = { cpu: { series: [series("web.0", 1e5, null, 3e5), series("web.1", null)] }, memory: { series: [series("web.0", 64)] }, limit: { error: "" } };
  assert.deepEqual([...usageByInstance({ a: { name: "alpha", values }, b: { name: "beta", error: "timeout" } })], [["alpha/web.0", { cpu: 20, memory: 64 }]]);
});

test("a start marker keeps only the quotes that an argument needs", async () => {
  const { withoutQuotes } = await import("/application-logs.js");
  assert.equal(withoutQuotes(String.raw`Starting "shop/web.0": "sh" "-c" "echo \"a\"" ""`), String.raw`Starting shop/web.0: sh -c "echo \"a\"" ""`);
});

test("a percentile is interpolated within its bucket", async () => {
  const { percentile } = await import("/request-charts.js");
  const rates = [["+Inf", 1], ["10", 0], ["2", 4], ["1", 3]];
  assert.deepEqual([percentile(rates, 0.5), percentile(rates, 0.99), percentile([["1", 0]], 0.5)], [1.25, 10, null]);
});

test("a service's curve is the sum over its nodes", async () => {
  const { sumOverNodes } = await import("/application-charts.js");
  const node = (times, values) => ({ values: { "m web": { times, series: [{ values }] }, "m db": { times: [], series: [] } } });
  const machines = { a: node([21, 11, 1], [9, 2, 1]), b: node([24, 14], [9, 5]), c: { error: "timeout" } };
  assert.deepEqual(sumOverNodes(machines, ["web", "db"], { metric: "m", scale: 2 }, 10),
    { times: [0, 10], series: [{ name: "web", values: [2, 14] }, { name: "db", values: [null, null] }] });
});

test("a node's disk usage is that of its fullest file system", async () => {
  const { usageOf } = await import("/nodes.js");
  const series = (metric, value, mountpoint) => ({ key: { metric, mountpoint }, values: [value] });
  const disk = (path, ...sizes) => ["size", "free", "available"].map((name, index) => series(`filesystem.${name}`, sizes[index], path));
  const { CPU, Memory, Disk } = usageOf({
    busy: { series: [{ values: [40, 60] }] }, idle: { series: [{ values: [160, 140] }] },
    memory: { series: [series("memory.MemTotal", 800), series("memory.available", 200)] },
    disks: { series: [...disk("/", 100, 90, 90), ...disk("/empty", 0, 0, 0), ...disk("/var", 110, 20, 10)] },
  });
  assert.deepEqual([CPU.percent, Memory.percent, Disk], [25, 75, { percent: 90, title: "/var: 90B of 100B" }]);
});

test("deployments tell what has become of each role", async () => {
  const { deployments } = await import("/logs.js");
  const role = (name, from) => ({ variant: "Role", fields: [name, "1", from] });
  const all = deployments([
    ["t1", "a", { variant: "Global", fields: ["1", 0] }, "DeploymentStart"],
    ["t1", "a", { variant: "Changes", fields: ["1", 7] }, "DeploymentChanges"],
    ["t1", "a", role("shop", 0), "RoleStart"],
    ["t1", "a", role("cron", 0), "RoleStart"],
    ["t1", "a", role("cron", 5), "RoleError"],
    ["t1", "a", role("cron", 9), "RoleFinish"],
    ["t1", "a", role("shop", 9), "RoleFinish"],
    ["t2", "b", role("shop", 10), "RoleStart"],
  ]);
  assert.deepEqual(all.map(({ id, roles }) => [id, [...roles].map(([name, { state, place }]) => [name, state, place.from])]),
    [["b", [["shop", "working", 10]]], ["a", [["shop", "applied", 0], ["cron", "failed", 5]]]]);
  assert.equal(all[1].notes.from, 7);
});

test("curves of machines have common times", async () => {
  const { align, curves } = await import("/charts.js");
  const answer = times => ({ "shop.rps": { times, series: [{ key: { metric: "rps", zone: "a" }, values: [2, 1] }] } });
  const found = curves({ machines: { x: { name: "alpha", values: answer([9000, 4000]) }, y: { name: "beta", values: answer([14000, 6000, 1000]) }, z: { name: "gamma", error: "silent" } } });
  const all = found.get("shop.rps");
  assert.deepEqual(all.map(({ name }) => name), ["alpha a", "beta a"]);
  assert.deepEqual(align(all), { times: [0, 5000], series: [{ name: "alpha a", values: [1, 2] }, { name: "beta a", values: [null, 1] }] });
});

test("an error is marked up to the next mark", async () => {
  const made = [];
  globalThis.document = { createElement: () => ({ attributes: {}, setAttribute(name, value) { made.push(value); }, append() {} }) };
  const paint = (await import("/follow.js")).painter();
  ["plain", "T id ------------ web: RoleError ----------- ", "ERROR: web", "why", "T id ------------ web: RoleFinish ----------- ", "plain"].forEach(paint);
  assert.deepEqual(made, ["bad", "bad", "bad", "quiet"]);
});

test("the page shows the age of each copy of PostgreSQL's log, and a server that has the only copies", async () => {
  const { riskFacts } = await import("/applications.js");
  const texts = (data, isSingleServer) => riskFacts(data, isSingleServer).map(fact => fact.text);
  assert.deepEqual(texts({ log: { volumes: ["db"], current: ["beta"], delayed: { gamma: 5 } } }, false),
    ["PostgreSQL log: under a minute old on beta", "PostgreSQL log on gamma:"]);
  assert.deepEqual(texts({ last_backup_at: 5 }, true), ["All copies are on this server"]);
  assert.deepEqual(texts({ last_backup_at: 5, off_site_release: {} }, true), []);
});

test("the backup summary distinguishes a missing backup from disabled backups", async () => {
  const { backupSummary, dataOperationTitle } = await import("/applications.js");
  assert.equal(backupSummary({ is_backed_up: true, backup_copies: {} }).text, "No backup yet");
  assert.equal(backupSummary({ is_backed_up: false }).text, "Backups are off");
  assert.deepEqual(backupSummary({ is_backed_up: true, last_backup_at: 5, backup_copies: ["alpha", "off-site"] }),
    { mark: null, text: "Last backup", time: 5, copies: "Copies: alpha, off-site" });
  assert.equal(dataOperationTitle({ kind: "move", target: "gamma" }), "Moving the data to gamma");
});

test("published values omit exited processes, lithos and other applications, and sum the buckets of a histogram", async () => {
  const { metricRows, stateRows } = await import("/published.js");
  const owner = { application: "shop", instance: "web.0" }, foreign = { owner: { ...owner, application: "blog" } };
  const machines = published => ({ a: { name: "alpha", values: { published } }, b: { error: "timeout" } });
  const states = [{}, foreign, { owner: undefined }, { since: 0 }, { time: 2000 }, { key: { state: "shop/web.0" } }]
    .map(change => ({ owner, key: { state: "job" }, text: "paying", since: 1000, time: 42000, ...change }));
  assert.deepEqual(stateRows(machines({ states }), "shop"), [{ node: "alpha", instance: "web.0", name: "job", text: "paying", seconds: 41 }]);
  const bucket = (le, values) => ({ owner, key: { group: "web", metric: "latency", path: "/", pid: "7", le }, values });
  const series = [bucket("1", [3, 1]), bucket("2", [4, 1]), bucket("sum", [9, 2]), bucket("3", [null, 5]), { ...bucket("4", [8, 8]), ...foreign }];
  assert.deepEqual(metricRows(machines({ times: [9000, 1000], series }), "shop").map(({ name, samples }) => [name, samples]),
    [["web.latency.count path=/", [7, 2]], ["web.latency.sum path=/", [9, 2]]]);
});
