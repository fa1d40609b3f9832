//! Drives the state machine with random requests and failures. When they end, a good release must succeed.
//!
//! The environment variable `SEED` selects the scenarios, and `SCENARIOS` sets their number.

mod cluster;
mod data;
mod faults;
mod node;
mod replicas;

use std::time::Duration;

use ::cluster::SeededRng;
use serde_json::json;
use verwalter_model::application::status::{ApplicationReleaseOutcome, ReleasePhase};

use self::cluster::{SimulatedCluster, HOSTS};
use self::faults::{Fault, EXPECTED_VIOLATIONS};
use super::input::UploadedRelease;

const EVENTS_PER_SCENARIO: usize = 30;
const MAX_STEPS_PER_RELEASE: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Violation {
    /// Also two migrations at the same time.
    RepeatedJob,
    SecondWriter,
    LostWrite,
    DowngradedDatabase,
    FailedReleaseWentLive,
    ForgottenRelease,
    GoodReleaseIsStuck,
    GoodReleaseWasReverted,
    MissingMigration,
    ScheduleHasStopped,
}

type Verdict = Result<(), Violation>;

fn check(holds: bool, violation: Violation) -> Verdict {
    holds.then_some(()).ok_or(violation)
}

struct Scenario {
    cluster: SimulatedCluster,
    random: SeededRng,
    database_format: u32,
    has_uploads: bool,
}

impl Scenario {
    fn choose(&mut self, count: usize) -> usize {
        (self.random.next_u64() % count as u64) as usize
    }

    /// `web` and `migration` select the behavior of the images.
    fn new_release(&mut self, web: &str, migration: &str) -> UploadedRelease {
        self.database_format += u32::from(self.choose(3) == 0);
        let (number, has_uploads) = (self.cluster.input.versions.len(), self.has_uploads);
        let timeout = [None, Some(30)][self.choose(2)];
        serde_json::from_value(json!({"processes": {
            "db": {"image": format!("db.{}", self.database_format), "instances": 1, "has_volume": true, "stops_first": true},
            "migrate": {"kind": "job", "image": format!("{migration}.{number}"), "after": ["db"], "timeout_secs": timeout},
            "web": {
                "image": format!("{web}.{number}"), "instances": if has_uploads { 1 } else { 3 }, "is_web": true,
                "after": ["migrate"], "has_volume": has_uploads, "stops_first": has_uploads,
            },
            "report": {"kind": "command", "image": "report", "schedule": "every 1m"},
        }}))
        .unwrap()
    }

    /// Rolls back to a random successful release, or cancels with a copy of the last one.
    fn repeat_release(&mut self, is_rollback: bool) {
        let skipped = if is_rollback { self.choose(3) } else { 0 };
        let (input, results) = (&self.cluster.input, &self.cluster.status.results);
        let deployed = results
            .iter()
            .filter(|(_, result)| result.result == ApplicationReleaseOutcome::Deployed);
        let version = deployed.map(|(version, _)| version).nth_back(skipped);
        if let Some(version) = version.or(input.versions.last().filter(|_| !is_rollback)) {
            self.cluster.upload(UploadedRelease {
                processes: input.uploaded[version].processes.clone(),
                rollback_of: is_rollback.then(|| version.clone()),
                restart_of: (!is_rollback).then(|| version.clone()),
                cancel: !is_rollback,
                ..UploadedRelease::default()
            });
        }
    }

    fn random_event(&mut self) -> Verdict {
        let node = self.choose(HOSTS.len());
        let is_whole = self.cluster.nodes.iter().all(|node| node.is_reachable());
        match self.choose(20) {
            0..=4 => {
                let web = ["works", "works", "crashes"][self.choose(3)];
                let migration = ["works", "works", "works", "fails", "hangs"][self.choose(5)];
                let release = UploadedRelease {
                    skip_jobs: self.choose(6) == 0,
                    ..self.new_release(web, migration)
                };
                self.cluster.upload(release);
            }
            5 => self.repeat_release(true),
            6 => self.repeat_release(false),
            7 => self.cluster.retry(),
            8 | 9 if is_whole => self.cluster.nodes[node].power_off(),
            10 if is_whole => self.cluster.nodes[node].is_isolated = true,
            11..=13 if is_whole => {
                // A leader that is cut off applies a few schedules before it steps down. The others never see them.
                (0..=self.choose(2)).try_for_each(|_| self.cluster.step(false))?;
                self.cluster.nodes[self.cluster.leader].is_isolated = true;
                self.cluster.run(1)?;
            }
            14 if is_whole => self.cluster.elect(node),
            15 => {
                let offset =
                    Duration::from_millis(self.random.between(1, [60_000, 600_000, 86_400_000][node]));
                let now = self.cluster.input.now;
                self.cluster.input.now = [now + offset, now - offset][self.choose(2)];
            }
            16 if node == 0 => self.cluster.is_database_down = true,
            _ => self.cluster.heal(),
        }
        self.cluster.run(self.random.between(0, 6))
    }

    fn deploy_good_release(&mut self, release: &UploadedRelease) -> Verdict {
        let cluster = &mut self.cluster;
        let version = cluster.upload(release.clone());
        for _ in 0..MAX_STEPS_PER_RELEASE {
            cluster.run(1)?;
            if cluster
                .status
                .newest
                .as_ref()
                .is_some_and(|newest| newest.version == version && newest.phase == ReleasePhase::Deployed)
            {
                let image = |name: &str| &release.processes[name].spec.image;
                let services = cluster.nodes.iter().flat_map(|node| &node.services);
                let ready: u32 = services
                    .filter(|(name, (entry, _))| entry.image == *image(name))
                    .map(|(_, (_, counts))| counts.ready)
                    .sum();
                check(
                    ready == 1 + release.processes["web"].spec.instances,
                    Violation::GoodReleaseIsStuck,
                )?;
                return check(
                    cluster.nodes[cluster.data_node].migrated_by.as_ref() == Some(image("migrate")),
                    Violation::MissingMigration,
                );
            }
        }
        Err(Violation::GoodReleaseIsStuck)
    }

    fn recover(&mut self) -> Verdict {
        self.cluster.heal();
        self.cluster.run(3)?;
        // Only a migration that hangs needs the operator.
        let cluster = &self.cluster;
        let run = cluster.status.jobs.get("migrate").filter(|run| run.is_active());
        if run.is_some_and(|run| {
            cluster.input.uploaded[&run.version].processes["migrate"]
                .spec
                .image
                .contains("hangs")
        }) {
            self.repeat_release(false);
            self.cluster.run(1)?;
        }
        let release = self.new_release("works", "works");
        self.deploy_good_release(&release)?;
        self.survive_database_outage()?;
        self.cluster.replace_data_node();
        self.cluster.run(2)?;
        self.deploy_good_release(&release)?;

        // Time passes, and the nodes delete the images of the old releases.
        let cluster = &mut self.cluster;
        cluster.input.versions.drain(..cluster.input.versions.len() - 1);
        cluster.input.now += Duration::from_secs(400);
        cluster.scheduled_runs = 0;
        cluster.run(7)?;
        check(cluster.scheduled_runs > 0, Violation::ScheduleHasStopped)?;
        check(
            cluster.status.results.keys().eq(cluster.input.uploaded.keys()),
            Violation::ForgottenRelease,
        )
    }

    fn survive_database_outage(&mut self) -> Verdict {
        let cluster = &mut self.cluster;
        let schedule = &cluster.input.previous;
        let records = &schedule.state.as_ref().unwrap().records;
        let is_database_new = schedule.watch.as_ref().is_some_and(|watch| {
            records
                .changed_services(&watch.previous, &watch.version)
                .contains("db")
        });
        let before = cluster.status.newest.clone();
        cluster.is_database_down = true;
        cluster.run(7)?;
        cluster.is_database_down = false;
        cluster.run(2)?;
        check(
            cluster.nodes[cluster.data_node].is_ready("db"),
            Violation::DowngradedDatabase,
        )?;
        check(
            is_database_new || cluster.status.newest == before,
            Violation::GoodReleaseWasReverted,
        )
    }
}

fn simulate(seed: u64, fault: Option<Fault>) -> Verdict {
    let mut scenario = Scenario {
        cluster: SimulatedCluster::new(fault),
        random: SeededRng::new(seed),
        database_format: 1,
        has_uploads: seed.is_multiple_of(4),
    };
    let verdict = (0..EVENTS_PER_SCENARIO)
        .try_for_each(|_| scenario.random_event())
        .and_then(|()| scenario.recover());
    if verdict.is_err() && fault.is_none() {
        println!("the last schedule: {}", json!(scenario.cluster.input.previous));
    }
    verdict
}

fn seeds() -> impl Iterator<Item = u64> {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    (setting("SEED", 25)..).take(setting("SCENARIOS", 40) as usize)
}

#[test]
fn releases_are_safe_and_a_good_one_succeeds_from_every_state() {
    for seed in seeds() {
        assert_eq!(simulate(seed, None), Ok(()), "SEED={seed}");
    }
}

#[test]
fn the_simulation_detects_each_known_fault() {
    for (fault, violation) in EXPECTED_VIOLATIONS {
        let seed = (0..200).find(|seed| simulate(*seed, Some(fault)) == Err(violation));
        let seed = seed.unwrap_or_else(|| panic!("{fault:?} was not detected"));
        println!("{fault:?} causes {violation:?} with SEED={seed}");
        assert_eq!(simulate(seed, None), Ok(()), "SEED={seed}");
    }
}
