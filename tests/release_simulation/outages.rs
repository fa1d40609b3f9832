//! Runs the real scheduler on three simulated nodes, which are partitioned, rebooted, drained and confirmed as off.

use std::collections::{BTreeMap, BTreeSet};

use cluster::SeededRng;
use serde_json::{Map, Value, json};
use verwalter_decisions::applications::ApplicationScheduler;

const HOSTS: [&str; 3] = ["a", "b", "c"];
const STEP_SECS: u64 = 10;
const BOOT_DELAY_STEPS: u32 = 2;
/// A job runs, and an instance stops, for this many steps.
const SLOW_STEPS: u32 = 3;
const JOB: &str = "report-scheduled";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Violation {
    WorkerRunsTwice,
    JobRunsTwice,
    /// The worker waits for a node, and no problem names the command that moves it.
    WaitIsNotReported,
    WorkerDoesNotMove,
    HomeIsIncomplete,
    FilesAreLost,
    ClusterDoesNotSettle,
}

type Verdict = Result<(), Violation>;

fn check(holds: bool, violation: Violation) -> Verdict {
    holds.then_some(()).ok_or(violation)
}

#[derive(Default)]
struct Node {
    is_off: bool,
    is_isolated: bool,
    /// Whether the operator has confirmed that the node is off. That stays true until the node can reach a leader.
    is_confirmed: bool,
    unreachable_since_secs: u64,
    schedule: Value,
    schedule_number: u64,
    boot_delay_steps: u32,
    /// The number of instances of each service.
    services: BTreeMap<String, u64>,
    /// The steps until the last instance of a service has exited.
    stopping: BTreeMap<String, u32>,
    /// The time at which the files of each service were created.
    files: BTreeMap<String, u64>,
    last_run_secs: Option<u64>,
    remaining_run_steps: u32,
}

impl Node {
    fn is_reachable(&self) -> bool {
        !self.is_off && !self.is_isolated
    }

    fn runs(&self, service: &str) -> bool {
        self.services.contains_key(service) || self.stopping.contains_key(service)
    }

    fn power_off(&mut self) {
        self.is_off = true;
        self.services.clear();
        self.stopping.clear();
        self.remaining_run_steps = 0;
        self.boot_delay_steps = BOOT_DELAY_STEPS;
    }

    /// Does what lithos does with the node's role. Returns whether a run of the job has started.
    fn run_containers(&mut self, host: &str, now_secs: u64) -> bool {
        let role = &self.schedule["nodes"][host]["roles"]["shop"];
        self.boot_delay_steps = self.boot_delay_steps.saturating_sub(1);
        if self.boot_delay_steps > 0 && role["waits_at_boot"] == true {
            return false;
        }
        self.stopping.retain(|_, steps| {
            *steps -= 1;
            *steps > 0
        });
        let mut stopped = std::mem::take(&mut self.services);
        for (name, entry) in role["entries"].as_object().into_iter().flatten() {
            let instances = entry["instances"].as_u64().unwrap();
            if entry["kind"] == "Daemon" && instances > 0 && !self.stopping.contains_key(name) {
                stopped.remove(name);
                self.services.insert(name.clone(), instances);
                self.files.entry(name.clone()).or_insert(now_secs);
            }
        }
        self.stopping
            .extend(stopped.into_keys().map(|name| (name, SLOW_STEPS)));
        self.files.retain(|name, _| !role["entries"][name].is_null());

        let job = &role["entries"][JOB];
        self.remaining_run_steps = self.remaining_run_steps.saturating_sub(1);
        if job.is_null() && self.remaining_run_steps == 0 {
            self.last_run_secs = None;
        }
        let since = job["timer"]["since"]
            .as_u64()
            .map(|since| since.max(self.last_run_secs.unwrap_or(0)));
        let is_due = job["instances"] == 1 && since.is_some_and(|since| since / 60 < now_secs / 60);
        if !is_due || self.remaining_run_steps > 0 {
            return false;
        }
        (self.last_run_secs, self.remaining_run_steps) = (Some(now_secs), SLOW_STEPS);
        true
    }

    fn report(&self, host: &str, newest_number: u64) -> Value {
        let mut report = json!({
            "hostname": host, "id": host, "alive": self.is_reachable(), "since": self.unreachable_since_secs * 1000,
        });
        if !self.is_reachable() {
            return report;
        }
        report["applied"] = (self.schedule_number == newest_number).into();
        report["schedule"] = json!({"hash": self.schedule_number});
        report["wireguard"] = json!({"key": host, "address": format!("192.0.2.{}", host.as_bytes()[0])});
        report["has_timers"] = true.into();
        report["services"] = json!({"shop": {}});
        for (name, count) in &self.services {
            report["services"]["shop"][name] = json!({"ready": count});
        }
        for name in self.stopping.keys() {
            report["services"]["shop"][name] = json!({"stopping": 1});
        }
        if let Some(secs) = self.last_run_secs {
            let state = if self.remaining_run_steps > 0 {
                "running"
            } else {
                "done"
            };
            let millis = secs * 1000;
            report["jobs"]["shop"][JOB] =
                json!({"revision": millis.to_string(), "state": state, "since": millis});
        }
        report
    }
}

struct Scenario {
    random: SeededRng,
    has_database: bool,
    now_secs: u64,
    nodes: [Node; 3],
    leader: usize,
    scheduler: ApplicationScheduler,
    releases: Map<String, Value>,
    actions: Vec<Value>,
    /// The minutes in which a run of the job has started.
    run_minutes: BTreeSet<u64>,
    log: Vec<String>,
}

impl Scenario {
    fn new(seed: u64) -> Scenario {
        Scenario {
            random: SeededRng::new(seed),
            has_database: seed.is_multiple_of(2),
            now_secs: 1_700_000_000,
            nodes: Default::default(),
            leader: 0,
            scheduler: ApplicationScheduler::default(),
            releases: Map::new(),
            actions: Vec::new(),
            run_minutes: BTreeSet::new(),
            log: Vec::new(),
        }
    }

    fn choose(&mut self, count: usize) -> usize {
        (self.random.next_u64() % count as u64) as usize
    }

    fn note(&mut self, text: String) {
        self.log.push(format!("{:5} s: {text}", self.now_secs % 100_000));
    }

    fn act(&mut self, action: Value) {
        self.note(action.to_string());
        self.actions.push(json!({"button": action}));
    }

    fn upload(&mut self) {
        let version = format!("v{}", self.releases.len() + 1);
        let image = format!("shop.{version}");
        let mut processes = json!({
            "web": {"image": image, "instances": 2, "is_web": true, "port": 8000},
            "cache": {"image": "shop.cache", "instances": 1, "port": 6379},
            "worker": {"image": image, "instances": 1},
            "report": {"kind": "command", "image": image, "schedule": "every 1m"},
        });
        if self.has_database {
            processes["db"] = json!({"image": "shop.db", "instances": 1, "has_volume": true});
        }
        self.note(format!("upload {version}"));
        self.releases.insert(version, json!({"processes": processes}));
    }

    fn has_quorum(&self) -> bool {
        self.nodes.iter().filter(|node| node.is_reachable()).count() >= 2
    }

    fn status(&self) -> &Value {
        &self.nodes[self.leader].schedule["application_status"]["shop"]
    }

    /// Without `replicates`, only the leader gets the new schedule.
    fn schedule(&mut self, replicates: bool) {
        let reachable = Vec::from_iter((0..HOSTS.len()).filter(|index| self.nodes[*index].is_reachable()));
        let newest = reachable
            .iter()
            .max_by_key(|index| (self.nodes[**index].schedule_number, **index == self.leader));
        self.leader = *newest.unwrap();
        let parent = &self.nodes[self.leader];
        let report = |index: usize| self.nodes[index].report(HOSTS[index], parent.schedule_number);
        let mut input = report(self.leader);
        let sandbox =
            json!({"network": "10.201.0.0/16", "bridge": "app", "data": "b", "domains": {"shop.test": ""}});
        let cluster = json!({
            "now": self.now_secs * 1000, "current_host": HOSTS[self.leader], "current_id": HOSTS[self.leader],
            "peers": Vec::from_iter((0..HOSTS.len()).filter(|index| *index != self.leader).map(report)),
            "parents": Vec::from_iter(parent.schedule.as_object()), "parent_stamps": [{"hash": parent.schedule_number}],
            "applications": {"shop": sandbox}, "runtime": {"shop": self.releases},
            "actions": std::mem::take(&mut self.actions),
        });
        input
            .as_object_mut()
            .unwrap()
            .extend(cluster.as_object().unwrap().clone());
        let (schedule, _) = self.scheduler.schedule(&input).unwrap();
        for change in schedule["changes"].as_array().into_iter().flatten() {
            self.note(format!("leader {}: {change}", HOSTS[self.leader]));
        }
        let number = self.nodes.iter().map(|node| node.schedule_number).max().unwrap() + 1;
        for index in reachable
            .into_iter()
            .filter(|index| replicates || *index == self.leader)
        {
            let node = &mut self.nodes[index];
            node.schedule = schedule.clone();
            node.schedule_number = number;
            node.boot_delay_steps = 0;
            node.is_confirmed = false;
        }
    }

    fn step(&mut self, replicates: bool) -> Verdict {
        self.now_secs += STEP_SECS;
        if self.has_quorum() {
            self.schedule(replicates);
        }
        for (host, node) in HOSTS.iter().zip(&mut self.nodes) {
            if node.is_reachable() {
                node.unreachable_since_secs = self.now_secs + STEP_SECS;
            }
            if !node.is_off && node.run_containers(host, self.now_secs) {
                check(
                    self.run_minutes.insert(self.now_secs / 60),
                    Violation::JobRunsTwice,
                )?;
            }
        }
        let jobs = self.nodes.iter().filter(|node| node.remaining_run_steps > 0);
        check(jobs.count() <= 1, Violation::JobRunsTwice)?;
        let workers = self.nodes.iter().filter(|node| node.runs("worker"));
        check(workers.count() <= 1, Violation::WorkerRunsTwice)
    }

    fn run(&mut self, steps: usize) -> Verdict {
        (0..steps).try_for_each(|_| self.step(true))
    }

    fn run_until(&mut self, violation: Violation, is_done: impl Fn(&Scenario) -> bool) -> Verdict {
        for _ in 0..40 {
            self.step(true)?;
            if is_done(self) {
                return Ok(());
            }
        }
        Err(violation)
    }

    fn count(&self, service: &str) -> u64 {
        self.nodes
            .iter()
            .filter_map(|node| node.services.get(service))
            .sum()
    }

    fn restore_nodes(&mut self) -> Verdict {
        self.note("all nodes are up".into());
        for node in &mut self.nodes {
            (node.is_off, node.is_isolated) = (false, false);
        }
        self.step(true)
    }

    fn settle(&mut self) -> Verdict {
        self.restore_nodes()?;
        self.run(3)?;
        self.run_until(Violation::ClusterDoesNotSettle, |scenario| {
            let schedule = &scenario.nodes[scenario.leader].schedule;
            scenario.status()["state"] == "healthy"
                && schedule["moving"].is_null()
                && ["web", "cache", "worker"].map(|service| scenario.count(service)) == [2, 1, 1]
        })
    }

    /// Confirms a node that is off. Its worker must wait until then, and move afterwards.
    fn confirm(&mut self, index: usize) -> Verdict {
        self.run(1)?;
        let role = &self.nodes[self.leader].schedule["nodes"][HOSTS[index]]["roles"]["shop"];
        if role["entries"]["worker"]["instances"] == 1 {
            let command = format!("verwalter action shop off host={}", HOSTS[index]);
            check(
                self.status()["problems"].to_string().contains(&command),
                Violation::WaitIsNotReported,
            )?;
        }
        self.act(json!({"role": "shop", "action": "off", "host": HOSTS[index]}));
        self.nodes[index].is_confirmed = true;
        let runs = self.run_minutes.len();
        self.run_until(Violation::WorkerDoesNotMove, |scenario| {
            scenario.count("worker") == 1 && scenario.run_minutes.len() > runs
        })
    }

    fn random_event(&mut self, may_drain: bool) -> Verdict {
        let index = self.choose(HOSTS.len());
        let (host, has_quorum) = (HOSTS[index], self.has_quorum());
        match self.choose(12) {
            0 | 1 => {
                self.note(format!("{host} loses power"));
                self.nodes[index].power_off();
            }
            2 => {
                self.note(format!("{host} is isolated"));
                self.nodes[index].is_isolated = true;
            }
            3 if !self.nodes[index].is_confirmed => {
                self.note(format!("{host} boots"));
                self.nodes[index].is_off = false;
            }
            // The others never see the last schedules of a leader that is cut off.
            4 if has_quorum => {
                (0..=self.choose(3)).try_for_each(|_| self.step(false))?;
                self.note("the leader is isolated".into());
                self.nodes[self.leader].is_isolated = true;
            }
            5 | 6 if has_quorum => {
                if let Some(off) = self
                    .nodes
                    .iter()
                    .position(|node| node.is_off && !node.is_confirmed)
                {
                    self.confirm(off)?;
                }
            }
            7 => self.upload(),
            8 | 9 if may_drain && has_quorum => {
                self.act(json!({"action": "drain", "host": host}));
                for other in HOSTS.into_iter().filter(|other| *other != host) {
                    self.act(json!({"action": "drain", "host": other, "undo": true}));
                }
                self.step(true)?;
            }
            _ => self.restore_nodes()?,
        }
        let steps = self.choose(5);
        self.run(steps)
    }

    /// Returns the node and the files of the single instances that run.
    fn files(&self) -> [Option<(usize, u64)>; 2] {
        ["cache", "worker"].map(|service| {
            let index = self
                .nodes
                .iter()
                .position(|node| node.services.contains_key(service))?;
            Some((index, self.nodes[index].files[service]))
        })
    }

    fn reboot_home_alone(&mut self) -> Verdict {
        let home = self.nodes.iter().position(|node| node.runs("worker")).unwrap();
        self.note(format!("all nodes lose power, and only {} boots", HOSTS[home]));
        self.nodes.iter_mut().for_each(Node::power_off);
        self.nodes[home].is_off = false;
        let runs = self.run_minutes.len();
        self.run_until(Violation::HomeIsIncomplete, |scenario| {
            let services = scenario.nodes[home].services.len();
            services == 3 + usize::from(scenario.has_database) && scenario.run_minutes.len() > runs + 1
        })
    }

    fn play(&mut self) -> Verdict {
        self.upload();
        self.settle()?;
        let files = self.files();
        (0..12).try_for_each(|_| self.random_event(false))?;
        self.settle()?;
        self.run_until(Violation::FilesAreLost, |scenario| scenario.files() == files)?;
        self.settle()?;
        self.run(2 * SLOW_STEPS as usize)?;
        self.reboot_home_alone()?;

        (0..12).try_for_each(|_| self.random_event(true))?;
        for host in HOSTS {
            self.act(json!({"action": "drain", "host": host, "undo": true}));
        }
        self.settle()?;
        self.run(12)?;
        self.settle()?;
        self.reboot_home_alone()
    }
}

#[test]
fn the_home_needs_no_leader_and_no_worker_or_job_runs_twice() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let mut failures = Vec::<(u64, Violation)>::new();
    for seed in (setting("SEED", 0)..).take(setting("SCENARIOS", 10) as usize) {
        let mut scenario = Scenario::new(seed);
        if let Err(violation) = scenario.play() {
            if failures.iter().all(|(_, earlier)| *earlier != violation) {
                let state =
                    &scenario.nodes[scenario.leader].schedule["application_state"]["applications"]["shop"];
                println!(
                    "SEED={seed}: {violation:?}\n{}\n{} {}\n",
                    scenario.log.join("\n"),
                    state["home"],
                    state["claims"]
                );
            }
            failures.push((seed, violation));
        }
    }
    assert_eq!(failures, []);
}
