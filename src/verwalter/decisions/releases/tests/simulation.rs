//! Drives the state machine with random requests, data operations and failures. Whenever they pause, every release
//! must end and the site must work. At the end, a good release must succeed.
//!
//! The environment variable `SEED` selects the scenarios, and `SCENARIOS` sets their number.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ::cluster::SeededRng;
use serde_json::json;
use verwalter_model::application::data::DataOperationKind::{Move, Recovery, Restore};
use verwalter_model::application::data::DataRequest;
use verwalter_model::application::status::ApplicationReleaseOutcome::{Deployed, RolledBack, Unstable};
use verwalter_model::application::status::ReleasePhase;
use verwalter_model::application::verdict::FailureCause;
use verwalter_model::distribution::release::{Release, ReleaseKind};

use super::cluster::{HOSTS, SimulatedCluster};
use super::faults::{EXPECTED_VIOLATIONS, Fault};
use super::release::shop;
use super::{Verdict, Violation, check};
use crate::releases::input::UploadedRelease;
use crate::releases::stored;

const ROUNDS: usize = 4;
const EVENTS_PER_ROUND: usize = 9;
const STEP_SECS: u64 = 3;
const SERVED_STEPS: u32 = 4;
/// The time in which a release must end once the nodes and the database are up. A service that was already
/// failing costs a minute on each node, and another one until the verdict.
const MAX_RELEASE_SECS: u64 = 330;

struct Scenario {
    cluster: SimulatedCluster,
    random: SeededRng,
    database_format: u32,
    worker_build: u32,
    /// Whether `web` is a single instance with a volume.
    has_uploads: bool,
    /// Whether the releases have `rollback-on-errors: always`.
    always_rolls_back: bool,
    /// The number of steps in a row for which each image of `web` has been ready on a reachable node.
    serving_steps: BTreeMap<String, u32>,
    /// The images of `web` that have been ready.
    proven_images: BTreeSet<String>,
    /// The number of releases that existed when a worker was last ready, and when the error rate last rose.
    releases_at_worker_crash: usize,
    releases_at_error_rise: usize,
    steps_since_database_crash: u32,
    has_working_release: bool,
    /// Whether a fault may have hidden the failures of a bad release since the site last worked.
    may_miss_bad_release: bool,
}

fn is_bad(image: &str) -> bool {
    ["crashes", "hangs", "errors"]
        .iter()
        .any(|word| image.contains(word))
}

fn release_number(version: &str) -> usize {
    version[1..].parse().unwrap()
}

impl Scenario {
    fn new(seed: u64, fault: Option<Fault>) -> Scenario {
        let mut scenario = Scenario {
            cluster: SimulatedCluster::new(),
            random: SeededRng::new(seed),
            database_format: 1,
            worker_build: 1,
            has_uploads: seed.is_multiple_of(4),
            always_rolls_back: seed.is_multiple_of(3),
            serving_steps: BTreeMap::new(),
            proven_images: BTreeSet::new(),
            releases_at_worker_crash: 0,
            releases_at_error_rise: 0,
            steps_since_database_crash: u32::MAX,
            has_working_release: false,
            may_miss_bad_release: false,
        };
        (scenario.cluster.fault, scenario.cluster.step_secs) = (fault, STEP_SECS);
        scenario.cluster.conditions.clients_need_database = scenario.choose(2) == 0;
        scenario.cluster.conditions.stop_steps = scenario.choose(4) as u32;
        if scenario.choose(4) > 0 {
            scenario.cluster.enable_backups();
        }
        scenario
    }

    fn choose(&mut self, count: usize) -> usize {
        (self.random.next_u64() % count as u64) as usize
    }

    fn image(&self, version: &str, process: &str) -> &str {
        &self.cluster.input.uploaded[version].processes[process].spec.image
    }

    fn running_version(&self) -> String {
        stored::load(&self.cluster.output().schedule).0.running().clone()
    }

    /// `web` and `migration` select the behavior of the images.
    fn new_release(&mut self, web: &str, migration: &str) -> UploadedRelease {
        self.database_format += u32::from(self.choose(3) == 0);
        self.worker_build += u32::from(self.choose(3) > 0);
        let (number, has_uploads) = (self.cluster.input.uploaded.len() + 1, self.has_uploads);
        let timeout = [None, Some(30)][self.choose(2)];
        let web = json!({
            "image": format!("{web}.{number}"), "instances": if has_uploads { 1 } else { 3 },
            "has_volume": has_uploads, "stops_first": has_uploads,
        });
        shop(number)
            .without("dump")
            .image("db", &format!("db.{}", self.database_format))
            .with(
                "migrate",
                json!({"image": format!("{migration}.{number}"), "timeout_secs": timeout}),
            )
            .with("web", web)
            .with(
                "worker",
                json!({"image": format!("worker.{}", self.worker_build), "instances": 2}),
            )
            .with("report", json!({"schedule": "every 1m"}))
            .into()
    }

    fn upload(&mut self, mut release: UploadedRelease) -> String {
        release.rollback_on_errors = self.always_rolls_back.then_some(true);
        let images = Vec::from_iter(
            release
                .processes
                .iter()
                .map(|(name, process)| format!("{name}={}", process.spec.image)),
        );
        let markers = format!("{:?}", release.request.kind);
        let version = self.cluster.upload(release);
        self.cluster
            .log(&format!("upload {version}: {} {markers}", images.join(" ")));
        version
    }

    fn deploy_random_release(&mut self) {
        let web = ["works", "works", "works", "crashes", "hangs", "errors"][self.choose(6)];
        let migration = ["works", "works", "works", "works", "fails", "hangs"][self.choose(6)];
        let release = UploadedRelease {
            request: Release {
                skips_jobs: self.choose(6) == 0,
                ..Release::default()
            },
            ..self.new_release(web, migration)
        };
        self.upload(release);
    }

    fn roll_back(&mut self) {
        let skipped = self.choose(3);
        let (input, results) = (&self.cluster.input, &self.cluster.status.results);
        let versions = input.versions.iter();
        let mut deployed = versions.filter(|version| {
            results
                .get(*version)
                .is_some_and(|result| result.result == Deployed)
        });
        if let Some(version) = deployed.nth_back(skipped) {
            self.upload(UploadedRelease {
                processes: input.uploaded[version].processes.clone(),
                request: ReleaseKind::Rollback(version.clone()).into(),
                ..UploadedRelease::default()
            });
        }
    }

    /// Uploads a copy of the running release, or of the first one.
    fn cancel(&mut self) {
        let (input, running) = (&self.cluster.input, self.running_version());
        if let Some(version) = Some(&running)
            .filter(|version| !version.is_empty())
            .or(input.versions.last())
        {
            self.upload(UploadedRelease {
                processes: input.uploaded[version].processes.clone(),
                request: ReleaseKind::Cancellation(version.clone()).into(),
                ..UploadedRelease::default()
            });
        }
    }

    fn begin_data_operation(&mut self, target: usize) {
        let cluster = &mut self.cluster;
        let source = &cluster.nodes[cluster.data_node];
        let kind = match source.is_reachable() {
            true if target != cluster.data_node => Move,
            true => Restore,
            false => Recovery,
        };
        if cluster.status.data.is_some() && (kind == Move || source.data.has_backups) {
            // Every second restore or recovery returns to one of the last releases.
            let (count, variant) = (
                cluster.data.backups.len(),
                (cluster.elapsed_secs / STEP_SECS % 4) as usize,
            );
            match count
                .checked_sub(variant + 1)
                .filter(|_| kind != Move && variant < 2)
            {
                Some(backup) => cluster.restore_with_release(kind, HOSTS[target], backup),
                None => cluster.begin(kind, HOSTS[target]),
            }
        }
    }

    /// A leader that is cut off applies a few schedules before it steps down. The others never see them.
    fn isolate_leader(&mut self) -> Verdict {
        (0..=self.choose(5)).try_for_each(|_| self.step(false))?;
        self.cluster.log("the leader is isolated");
        self.cluster.nodes[self.cluster.leader].is_isolated = true;
        self.step(true)
    }

    fn jump_clock(&mut self) {
        let limit = [60_000, 600_000, 86_400_000][self.choose(3)];
        let (now, offset) = (
            self.cluster.input.now,
            Duration::from_millis(self.random.between(1, limit)),
        );
        self.cluster.input.now = [now + offset, now - offset][self.choose(2)];
        self.cluster.log(&format!("the clock jumps by {offset:?}"));
        // The jump can end the period in which a release is watched, or restart that in which a database is stable.
        (self.may_miss_bad_release, self.cluster.data.ready_steps) = (true, 0);
    }

    fn crash(&mut self, service_or_image: String) {
        self.cluster.log(&format!("{service_or_image} starts crashing"));
        self.cluster.conditions.crashing.insert(service_or_image);
    }

    fn end_outages(&mut self) {
        self.cluster.log("the nodes and the database are up");
        self.cluster.reconnect_nodes();
        self.cluster.conditions.crashing.remove("db");
    }

    fn random_event(&mut self) -> Verdict {
        let node = self.choose(HOSTS.len());
        let is_whole = self.cluster.nodes.iter().all(|node| node.is_reachable());
        match self.choose(32) {
            0..=6 => self.deploy_random_release(),
            7 => self.roll_back(),
            8 => self.cancel(),
            9 => {
                self.cluster.log("retry");
                self.cluster.retry();
            }
            10..=13 => self.begin_data_operation(node),
            // The driving process exits, with or without a request to abort.
            14 => {
                if let Some((_, operation)) = self.cluster.data.driver.take().filter(|_| node > 0) {
                    self.cluster.send(DataRequest::Abort(operation.id));
                }
            }
            15 | 16 if is_whole => {
                self.cluster.log(&format!("{} loses power", HOSTS[node]));
                self.cluster.nodes[node].power_off();
            }
            17 if is_whole => {
                self.cluster.log(&format!("{} is isolated", HOSTS[node]));
                self.cluster.nodes[node].is_isolated = true;
            }
            18..=21 if is_whole => self.isolate_leader()?,
            22 if is_whole => self.cluster.elect(node),
            23 => self.jump_clock(),
            24 if node > 0 => self.crash("db".into()),
            // The worker crashes with any release, or until a release changes it.
            25 | 26 if node == 0 => self.crash("worker".into()),
            25 | 26 => self.crash(format!("worker.{}", self.worker_build)),
            27 => {
                let percent = [0, 10, 25][node];
                self.cluster.log(&format!("{percent}% of the requests fail"));
                if percent > std::mem::replace(&mut self.cluster.traffic.failure_percent, percent) {
                    self.releases_at_error_rise = self.cluster.input.uploaded.len();
                }
            }
            _ => self.end_outages(),
        }
        let steps = self.random.between(0, 6);
        self.run(steps)
    }

    fn run(&mut self, steps: u64) -> Verdict {
        (0..steps).try_for_each(|_| self.step(true))
    }

    /// Runs one step, and checks the verdicts that it adds.
    fn step(&mut self, replicates: bool) -> Verdict {
        let before = self.cluster.status.results.clone();
        // The machine decides on the reports from before the step.
        if self.cluster.nodes.iter().any(|node| node.is_ready("worker")) {
            self.releases_at_worker_crash = self.cluster.input.uploaded.len();
        }
        let generation = self.cluster.status.data.as_ref().map(|data| data.generation);
        self.cluster.step(replicates)?;
        if let Some(data) = self
            .cluster
            .status
            .data
            .as_ref()
            .filter(|data| Some(data.generation) != generation)
        {
            // A backup may belong to a bad release, which has no predecessor after the restore.
            let is_restored = data
                .restores
                .last()
                .is_some_and(|record| record.details.choice.with_release);
            self.may_miss_bad_release |= is_restored && is_bad(self.image(&data.release, "web"));
        }
        self.steps_since_database_crash = match self.cluster.conditions.crashing.contains("db") {
            true => 0,
            false => self.steps_since_database_crash.saturating_add(1),
        };
        for (version, result) in &self.cluster.status.results {
            if before
                .get(version)
                .is_some_and(|earlier| earlier.result == result.result)
            {
                continue;
            }
            self.cluster.log(&format!("{version}: {}", result.result));
            let web = self.image(version, "web");
            if result.result == Deployed {
                check(
                    self.proven_images.contains(web),
                    Violation::UnstableReleaseCountsAsDeployed,
                )?;
                self.has_working_release |= !is_bad(web);
            } else if result.result == RolledBack && !is_bad(web) {
                let cause = &result.verdict.as_ref().unwrap().cause;
                if !matches!(cause, FailureCause::Restore { .. }) {
                    check(
                        self.always_rolls_back || !self.has_served(version, cause),
                        Violation::WorkingReleaseWasReplaced,
                    )?;
                    check(
                        self.resembles_bad_release(version, cause),
                        Violation::GoodReleaseWasReverted,
                    )?;
                }
                // The requests of a first release have no baseline, so it counts as deployed even if they fail.
                self.may_miss_bad_release |= self.image(&self.running_version(), "web").contains("errors");
            }
        }
        self.count_serving_steps();
        let mut webs = self
            .cluster
            .nodes
            .iter()
            .filter_map(|node| node.services.get("web"));
        let has_failing_release = webs.any(|web| web.entry.image.contains("errors"));
        for node in &self.cluster.nodes {
            // A release is not blamed for failures that predate it, whichever node has served them.
            let baseline = node.proxy.report().release.unwrap_or_default().before;
            self.may_miss_bad_release |= has_failing_release && baseline.failure_percent() > 25;
            let Some(web) = node.services.get("web") else {
                continue;
            };
            if web.counts.ready > 0 {
                self.proven_images.insert(web.serving_image().into());
            }
            self.may_miss_bad_release |= web.counts.failing > 0 && !is_bad(&web.entry.image);
        }
        Ok(())
    }

    fn count_serving_steps(&mut self) {
        let nodes = self.cluster.nodes.iter().filter(|node| node.is_reachable());
        let webs = nodes.filter_map(|node| node.services.get("web"));
        let serving = webs.filter(|web| web.counts.ready > 0 && self.cluster.has_database());
        let images = BTreeSet::from_iter(serving.map(|web| web.serving_image()));
        self.serving_steps
            .retain(|image, steps| *steps >= SERVED_STEPS || images.contains(&**image));
        for image in images {
            *self.serving_steps.entry(image.into()).or_default() += 1;
        }
    }

    /// Returns whether a rollback has replaced new code that visitors have used, together with its database.
    fn has_served(&self, version: &str, cause: &FailureCause) -> bool {
        let web = self.image(version, "web");
        self.cluster.input.uploaded[version].request.kind == ReleaseKind::Deployment
            && web != self.image(&self.running_version(), "web")
            && self.serving_steps.get(web) >= Some(&SERVED_STEPS)
            && cause
                .instance()
                .is_none_or(|instance| instance.service != "db" || self.cluster.has_database())
    }

    /// Returns whether no observer could distinguish the cause of a rollback from a fault of the release: the
    /// failure concerns something that has changed since the restored release, and did not predate that change.
    fn resembles_bad_release(&self, version: &str, cause: &FailureCause) -> bool {
        let restored = self.running_version();
        let is_changed = |service| {
            let mut between = release_number(&restored)..=release_number(version);
            between.any(|number| self.image(&format!("v{number}"), service) != self.image(&restored, service))
        };
        if matches!(cause, FailureCause::FailureRate { .. }) {
            self.releases_at_error_rise >= release_number(&restored)
                && self.cluster.traffic.failure_percent > 0
        } else if is_changed("db") && self.steps_since_database_crash <= 3 {
            true
        } else {
            cause
                .instance()
                .is_some_and(|instance| instance.service == "worker")
                && is_changed("worker")
                && self.releases_at_worker_crash > release_number(&restored)
        }
    }

    fn run_until(&mut self, violation: Violation, is_done: impl Fn(&Scenario) -> bool) -> Verdict {
        for _ in 0..MAX_RELEASE_SECS / STEP_SECS {
            self.step(true)?;
            if is_done(self) {
                return Ok(());
            }
        }
        Err(violation)
    }

    fn has_ended(&self) -> bool {
        let status = &self.cluster.status;
        let is_released = status
            .newest
            .as_ref()
            .is_none_or(|newest| matches!(newest.phase, ReleasePhase::Deployed | ReleasePhase::Failed));
        is_released
            && status.data_reservation.is_none()
            && status.data.as_ref().is_none_or(|data| data.operation.is_none())
    }

    /// Only a migration that hangs without a time limit needs the operator.
    fn needs_cancellation(&self) -> bool {
        let run = self
            .cluster
            .status
            .jobs
            .get("migrate")
            .filter(|run| run.is_active());
        run.is_some_and(|run| {
            let job = &self.cluster.input.uploaded[&run.version].processes["migrate"].spec;
            job.image.contains("hangs") && job.timeout_secs.is_none()
        })
    }

    fn is_site_working(&self) -> bool {
        let mut webs = self
            .cluster
            .nodes
            .iter()
            .filter_map(|node| node.services.get("web"))
            .peekable();
        self.cluster.has_database()
            && webs.peek().is_some()
            && webs.all(|web| !is_bad(&web.entry.image) && web.counts.ready == web.entry.instances)
    }

    /// These nodes request no home page, so a release whose instances are ready has worked, and stays by default.
    fn reports_failing_requests(&self) -> bool {
        let running = self.running_version();
        let result = self.cluster.status.results.get(&running);
        // `always` does not undo a person's rollback or cancellation.
        let is_manual = (self.cluster.input.uploaded.get(&running))
            .is_some_and(|release| release.request.kind != ReleaseKind::Deployment);
        (!self.always_rolls_back || is_manual)
            && result.is_some_and(|result| result.result == Unstable)
            && self.image(&running, "web").contains("errors")
    }

    /// Ends the outages. The worker may keep crashing, and some requests may keep failing.
    fn settle(&mut self) -> Verdict {
        self.end_outages();
        self.run(2)?;
        self.run_until(Violation::ReleaseDoesNotEnd, |scenario| {
            scenario.has_ended() || scenario.needs_cancellation()
        })?;
        if self.needs_cancellation() {
            self.cancel();
            self.run_until(Violation::ReleaseDoesNotEnd, Scenario::has_ended)?;
        }
        if self.has_working_release && !self.may_miss_bad_release {
            self.run_until(Violation::BadReleaseStays, |scenario| {
                scenario.is_site_working() || scenario.reports_failing_requests()
            })?;
            self.may_miss_bad_release = self.reports_failing_requests();
        }
        self.may_miss_bad_release &= !self.is_site_working();
        Ok(())
    }

    fn deploy_good_release(&mut self, release: &UploadedRelease) -> Verdict {
        let version = self.upload(release.clone());
        self.run_until(Violation::GoodReleaseIsStuck, |scenario| {
            let newest = scenario.cluster.status.newest.as_ref();
            newest.is_some_and(|newest| newest.version == version && newest.phase == ReleasePhase::Deployed)
        })?;
        let cluster = &self.cluster;
        for (name, process) in release
            .processes
            .iter()
            .filter(|(_, process)| process.is_active_service())
        {
            let services = cluster.nodes.iter().filter_map(|node| node.services.get(name));
            let updated = services.filter(|service| service.serving_image() == process.spec.image);
            let ready: u32 = updated.map(|service| service.counts.ready).sum();
            check(ready == process.spec.instances, Violation::GoodReleaseIsStuck)?;
        }
        let directory = cluster.nodes[cluster.data_node].directory.as_ref();
        let migration = directory.and_then(|directory| directory.migrated_by.as_deref());
        check(
            migration == Some(self.image(&version, "migrate")),
            Violation::MissingMigration,
        )
    }

    fn recover(&mut self) -> Verdict {
        self.cluster.data.driver = None;
        self.cluster.conditions.crashing.clear();
        self.cluster.traffic.failure_percent = 0;
        self.settle()?;
        let release = self.new_release("works", "works");
        self.deploy_good_release(&release)?;
        let directories = self.cluster.nodes.iter().filter(|node| node.directory.is_some());
        check(directories.count() == 1, Violation::SecondWriter)?;

        self.run(5)?;
        self.crash("db".into());
        self.run(7)?;
        self.settle()?;

        self.cluster
            .replace_data_node(HOSTS[(self.cluster.data_node + 1) % HOSTS.len()]);
        self.run(2)?;
        self.deploy_good_release(&release)?;

        // Time passes, and the nodes delete the images of the old releases.
        let cluster = &mut self.cluster;
        cluster.input.versions.drain(..cluster.input.versions.len() - 1);
        cluster.input.now += Duration::from_secs(400);
        cluster.starts.clear();
        self.run(7)?;
        let cluster = &self.cluster;
        check(
            cluster.starts.iter().any(|start| start.starts_with("report")),
            Violation::ScheduleHasStopped,
        )?;
        check(
            cluster.status.results.keys().eq(cluster.input.uploaded.keys()),
            Violation::ForgottenRelease,
        )
    }

    fn play(&mut self) -> Verdict {
        self.deploy_random_release();
        for _ in 0..ROUNDS {
            (0..EVENTS_PER_ROUND).try_for_each(|_| self.random_event())?;
            self.settle()?;
        }
        self.recover()
    }
}

fn simulate(seed: u64, fault: Option<Fault>) -> Verdict {
    let mut scenario = Scenario::new(seed, fault);
    scenario.cluster.log(&format!("SEED={seed}"));
    let verdict = scenario.play();
    if let Err(violation) = verdict {
        let schedule = json!(scenario.cluster.output().schedule);
        scenario
            .cluster
            .log(&format!("{violation:?}; the last schedule: {schedule}"));
    }
    verdict
}

#[test]
fn releases_are_safe_and_end_and_a_good_one_succeeds_from_every_state() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let seeds = (setting("SEED", 0)..).take(setting("SCENARIOS", 20) as usize);
    let failures = seeds.filter_map(|seed| Some(format!("SEED={seed}: {:?}", simulate(seed, None).err()?)));
    assert_eq!(Vec::from_iter(failures), [""; 0]);
}

#[test]
fn the_seeds_that_have_found_faults_pass() {
    for seed in [
        255, 256, 294, 438, 484, 544, 602, 665, 712, 751, 915, 1363, 2105, 2634,
    ] {
        assert_eq!(simulate(seed, None), Ok(()), "SEED={seed}");
    }
}

#[test]
fn the_simulation_detects_each_known_fault() {
    for (fault, violation, first_seed) in EXPECTED_VIOLATIONS {
        let seed = (first_seed..first_seed + 500).find(|seed| simulate(*seed, Some(fault)) == Err(violation));
        let seed = seed.unwrap_or_else(|| panic!("{fault:?} was not detected"));
        println!("{fault:?} causes {violation:?} with SEED={seed}");
        assert_eq!(simulate(seed, None), Ok(()), "SEED={seed}");
    }
}
