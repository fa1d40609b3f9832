//! Deploys generated applications with the real planner and the real release machine, on a simulated server.
//!
//! The machine's own simulation varies the failures of a cluster for one application. This one varies the application,
//! and compares each result with that of `docker compose up`. `SEED` selects the scenarios, and `SCENARIOS` sets their
//! number.

mod outages;
mod project;
mod server;
mod visitors;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster::SeededRng;
use common::daemon::page_request::is_response;
use serde_json::json;
use verwalter_decisions::releases;
use verwalter_decisions::releases::input::{ObservedNode, StepInput};
use verwalter_decisions::releases::placement::{PlacementRequest, ServicePlacement};
use verwalter_model::application::data::{DataOutcome, DataReport};
use verwalter_model::application::health::ApplicationState;
use verwalter_model::application::requests::{RequestReport, RootCheckReport, RootResult};
use verwalter_model::application::status::ApplicationReleaseOutcome::{
    self, Deployed, JobFailed, RolledBack, Unstable,
};
use verwalter_model::application::status::ApplicationStatus;

use self::project::{Code, DOMAIN, Database, Flaw, Lock, Project};
use self::server::{Page, Server};
use self::visitors::{TRAFFIC, Visitors};

const NODE: &str = "alpha";
const RELEASES_PER_SCENARIO: usize = 4;
const START_TIMEOUT_SECS: u64 = 600;
/// Covers a slow database, and then a slow server with and without the check of its home page.
const MAX_RELEASE_SECS: u64 = 2700;
const PAUSE_SECS: u64 = 30;
const OUTAGE_SECS: u64 = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    SecondWriter,
    /// A good service was stopped in the middle of a migration or an upgrade of its volume.
    KilledMigration,
    GoodReleaseFailed,
    /// More requests fail in the end than if the release had simply been started.
    WorseThanCompose,
    /// A release counts as rolled back while its server still runs, and no alert reports that.
    FalseRollbackClaim,
    /// A bad release stays, although the previous one would work.
    BadReleaseStays,
    BadReleaseCountsAsDeployed,
    /// By default, only a person replaces new code that has responded to visitors.
    WorkingReleaseWasReplaced,
    /// A release that has worked and then fails is not unstable, or has raised no alert that names `rollback`.
    FailureIsNotReported,
    /// The site does not respond, and the status does not show a failure.
    OutageIsNotReported,
    /// The job of a release has ended its good predecessor.
    PredecessorReverted,
    DowngradedDatabase,
    DetachedVolumeReturned,
    RepeatedSetup,
    MissingSnapshot,
    ReleaseDoesNotEnd,
}

fn place_on_only_node(request: &PlacementRequest) -> ServicePlacement {
    let placed = BTreeMap::from_iter(request.hosts.iter().map(|host| (host.clone(), request.instances)));
    ServicePlacement {
        serving: placed.clone(),
        placed,
    }
}

struct Scenario {
    random: SeededRng,
    /// Chooses the times of faults. The projects of a seed do not depend on it.
    timing: SeededRng,
    /// Chooses the behavior of the home page, on which neither the projects nor the times of a seed depend.
    home_page: SeededRng,
    /// The time at which the scheduler stops for `PAUSE_SECS`, while the server and its visitors go on.
    pause_at: Option<u64>,
    warnings: Vec<String>,
    /// Whether the next release has `rollback-on-errors: always`.
    always_rolls_back: bool,
    project: Project,
    input: StepInput,
    status: ApplicationStatus,
    server: Server,
    visitors: Visitors,
    snapshots: Vec<String>,
    /// The server's time at the last event of the machine.
    last_change_secs: u64,
    log: Vec<String>,
}

impl Scenario {
    fn new(seed: u64) -> Scenario {
        let settings =
            json!({"network": "10.201.0.0/16", "bridge": "app", "data": NODE, "domains": {DOMAIN: ""}});
        let input = json!({
            "name": "shop", "now": 1_700_000_000_000u64, "leader_id": NODE, "settings": settings,
            "is_replicated": true, "members": {NODE: {"number": 1, "id": NODE}},
        });
        let mut random = SeededRng::new(seed);
        let mut chance = |one_in: u64| random.next_u64().is_multiple_of(one_in);
        let database = (!chance(3)).then(|| Database {
            name: "db",
            version: 1,
            upgrade_secs: 0,
            volume: "data".into(),
            is_built: chance(3),
        });
        let project = Project {
            code: Code {
                schema: 1,
                migrates_at_start: chance(2),
                exits_without_database: chance(2),
                database: database.as_ref().map(|database| database.name),
                ..Code::default()
            },
            database,
            has_proxy: chance(2),
            has_uploads: chance(2),
            has_worker: chance(2),
            has_setup_step: chance(2),
            declares_dependencies: chance(2),
            declares_port: !chance(3),
        };
        Scenario {
            random,
            timing: SeededRng::new(!seed),
            home_page: SeededRng::new(seed.rotate_left(32) ^ 1),
            pause_at: None,
            warnings: Vec::new(),
            always_rolls_back: false,
            project,
            input: serde_json::from_value(input).unwrap(),
            status: ApplicationStatus::default(),
            server: Server::default(),
            visitors: Visitors::default(),
            snapshots: Vec::new(),
            last_change_secs: 0,
            log: Vec::new(),
        }
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[(self.random.next_u64() % choices.len() as u64) as usize]
    }

    fn choose_timing<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[(self.timing.next_u64() % choices.len() as u64) as usize]
    }

    fn note(&mut self, text: String) {
        self.log.push(format!("{:5} s: {text}", self.server.now_secs));
    }

    fn expect(&mut self, holds: bool, violation: Violation) {
        self.server.violations.extend((!holds).then_some(violation));
    }

    fn request(&self, page: Page) -> u16 {
        let service = if self.project.has_proxy { "proxy" } else { "app" };
        self.server.request(service, page)
    }

    fn report(&mut self) -> ObservedNode {
        let data = self.status.data.as_ref();
        let requested = data.and_then(|data| Some(data.snapshot_request.as_ref()?.id.clone()));
        self.snapshots
            .extend(requested.filter(|id| !self.snapshots.contains(id)));
        let data = data.map(|_| DataReport {
            has_backups: true,
            volumes: self.server.volumes.clone(),
            requested_snapshot: self.snapshots.last().map(|id| DataOutcome {
                id: id.clone(),
                ..DataOutcome::default()
            }),
            ..DataReport::default()
        });
        let root = RootResult {
            url: format!("https://{DOMAIN}/"),
            status: self.request(Page::Root),
            ..RootResult::default()
        };
        let roots = self.status.root_check.as_ref().map(|request| RootCheckReport {
            since: request.since,
            routes: [(DOMAIN.into(), root)].into(),
        });
        let services = self.server.counts();
        ObservedNode {
            id: NODE.into(),
            is_up: true,
            is_applied: true,
            is_network_applied: true,
            has_reported: true,
            errors: services.values().filter(|counts| counts.failing > 0).count() as u32,
            has_crash_loop: self.server.has_crash_loop(),
            services,
            jobs: self.server.jobs.clone(),
            data,
            requests: RequestReport {
                release: self.visitors.report(),
                has_recent_errors: self.visitors.failure_percent() > 0,
                checks_roots: true,
                roots,
                ..RequestReport::default()
            },
            ..ObservedNode::default()
        }
    }

    fn step(&mut self, secs: u64) {
        self.server.now_secs += secs;
        self.input.now += Duration::from_secs(secs);
        if !self
            .pause_at
            .is_some_and(|at| (at..at + PAUSE_SECS).contains(&self.server.now_secs))
        {
            self.schedule();
        }
        let role = self.input.previous.roles.get(NODE);
        self.server
            .apply(role.map_or(&BTreeMap::new(), |role| &role.entries));
        let is_working = TRAFFIC.map(|(page, _)| self.request(page) == 200);
        self.visitors
            .record(self.status.request_watch, is_working, self.server.now_secs);
    }

    fn schedule(&mut self) {
        let report = self.report();
        self.input.nodes.insert(NODE.into(), report);
        let output = releases::step(&self.input, &mut place_on_only_node).unwrap();
        for change in output.effects.changes {
            self.last_change_secs = self.server.now_secs;
            self.note(change);
        }
        self.warnings = output
            .effects
            .problems
            .into_iter()
            .map(|problem| problem.text)
            .collect();
        (self.input.previous, self.status) = (output.schedule, output.status.unwrap_or_default());
    }

    /// Returns the version. The scheduler may pause during the release.
    fn upload(&mut self) -> String {
        let version = format!("v{}", self.input.uploaded.len() + 1);
        let mut release = self.project.release(&mut self.server.programs);
        if self.always_rolls_back {
            release["rollback_on_errors"] = true.into();
        }
        let delay = self.choose_timing(&[None, None, None, None, Some(4), Some(10), Some(19), Some(61)]);
        self.pause_at = delay.map(|secs| self.server.now_secs + secs);
        self.note(format!(
            "{version}: {:?}, pause at {:?}",
            self.project, self.pause_at
        ));
        self.input.versions.push(version.clone());
        self.input
            .uploaded
            .insert(version.clone(), serde_json::from_value(release).unwrap());
        version
    }

    /// Deploys the project, and returns its result once nothing changes any more.
    fn deploy(&mut self, has_provider_outage: bool) -> Option<ApplicationReleaseOutcome> {
        // A root that has failed before proves nothing.
        let is_root_proof = self.input.uploaded.is_empty() || self.request(Page::Root) == 200;
        let version = self.upload();
        // The outage begins during the rollout, or after the verdict.
        let outage_delay = self.choose_timing(&[Some(0), Some(9), Some(20), None, None]);
        // A page that fails when the rollout begins causes no rollback, which `always` is expected to do.
        let outage_delay = outage_delay.filter(|_| !self.always_rolls_back);
        let mut outage_at = outage_delay.map(|secs| self.server.now_secs + secs);
        self.note(format!(
            "provider outage: {has_provider_outage} at {outage_at:?}, always: {}",
            self.always_rolls_back
        ));
        let has_data = self
            .project
            .volumes()
            .iter()
            .any(|name| self.server.volumes.contains(name));
        let (snapshots, start) = (self.snapshots.len(), self.server.now_secs);
        let (mut outcome, mut has_served) = (None, false);
        self.last_change_secs = start;
        while self.server.now_secs < start + MAX_RELEASE_SECS {
            let (now, quiet_secs) = (self.server.now_secs, self.server.now_secs - self.last_change_secs);
            let is_starting = self.server.counts().values().any(|counts| counts.starting > 0);
            if outcome.is_some()
                && quiet_secs > if is_starting { 900 } else { 200 }
                && now > start + self.slowest_start()
            {
                break;
            }
            self.server.is_provider_down =
                has_provider_outage && outage_at.is_some_and(|at| (at..at + OUTAGE_SECS).contains(&now));
            self.step(if quiet_secs < 60 { 3 } else { 9 });
            let result = self.status.results.get(&version).map(|result| result.result);
            if std::mem::replace(&mut outcome, result) != result {
                self.last_change_secs = now;
                self.note(format!("{version}: {:?}", self.status.results.get(&version)));
            }
            if outcome == Some(Deployed) {
                let is_dead = matches!(
                    self.project.code.flaw,
                    Some(Flaw::Crashes | Flaw::Hangs | Flaw::FailsAllPages)
                );
                self.expect(!is_dead || !is_root_proof, Violation::BadReleaseCountsAsDeployed);
                outage_at.get_or_insert(now + 10);
            }
            let still_runs = self.server.runs_build(self.project.code.build);
            has_served |=
                self.server.serves_build(self.project.code.build) && is_response(self.request(Page::Root));
            self.expect(
                !has_served || still_runs || self.always_rolls_back,
                Violation::WorkingReleaseWasReplaced,
            );
            self.expect(
                outcome != Some(RolledBack) || !still_runs || self.reports_failed_rollback(),
                Violation::FalseRollbackClaim,
            );
        }
        self.expect(outcome.is_some(), Violation::ReleaseDoesNotEnd);
        self.expect(
            is_response(self.request(Page::Root)) || self.status.state == Some(ApplicationState::Failing),
            Violation::OutageIsNotReported,
        );
        self.expect(
            !has_data || self.snapshots.len() > snapshots,
            Violation::MissingSnapshot,
        );
        outcome
    }

    /// Returns whether the restored release is unstable because its server fails, which leaves its predecessor running.
    fn reports_failed_rollback(&self) -> bool {
        let schedule = json!(self.input.previous.rollout);
        let result = schedule["from"]
            .as_str()
            .and_then(|restored| self.status.results.get(restored));
        let verdict = result
            .filter(|result| result.result == Unstable)
            .and_then(|result| result.verdict.as_ref());
        verdict
            .and_then(|verdict| verdict.cause.instance())
            .is_some_and(|instance| instance.service == "app")
    }

    /// Includes the time to detect a failure after that start.
    fn slowest_start(&self) -> u64 {
        let upgrade_secs = self.project.database.iter().map(|database| database.upgrade_secs);
        self.project.code.start_secs + upgrade_secs.sum::<u64>() + 120
    }

    /// Returns whether a rollback can be expected to repair a flaw of the changed project.
    fn change_project(&mut self) -> bool {
        use Flaw::*;
        let mut code = self.project.code.clone();
        let (migrates, change) = (
            self.choose(&[false, true]),
            self.choose(&[0, 1, 2, 3, 4, 5, 6, 7]),
        );
        code.build += 1;
        code.schema += u32::from(migrates);
        code.start_secs = self.choose(&[1, 1, 1, 15, 95, 700]);
        let flaw = self.choose(&[Crashes, Hangs, FailsAllPages, FailsOnePage, WorkerCrashes]);
        code.flaw = self.choose(&[None, Some(flaw)]);
        code.flaw
            .take_if(|flaw| *flaw == WorkerCrashes && !self.project.has_worker);
        let mut coin = || self.home_page.next_u64().is_multiple_of(2);
        code.hangs_on_newer_schema = coin();
        code.home_page_needs_provider = coin();
        if matches!(code.flaw, Some(FailsAllPages | FailsOnePage)) && coin() {
            code.flaw = Some(FailsHomePage);
        }
        code.worker_crash_secs = self.choose_timing(&[0, 0, 20, 120]);
        let upgrade_secs = self.choose(&[1, 95, 700]);
        let mut is_reversible = !migrates;
        if let Some(database) = &mut self.project.database {
            database.upgrade_secs = upgrade_secs;
            database.version += u32::from(matches!(change, 0 | 1));
            if matches!(change, 1..=3) {
                database.name = if database.name == "db" { "postgres" } else { "db" };
                // A job makes the new database start early. The old code then fails, so its pages are no baseline.
                is_reversible &= code.migrates_at_start || code.flaw != Some(FailsOnePage);
            }
            // A job would migrate the old volume, because it runs before the database is replaced.
            if change == 4 && code.migrates_at_start {
                database.volume += "2";
                is_reversible = false;
            }
            code.database = Some(database.name);
        }
        self.project.code = code;
        is_reversible
    }

    /// Removes the application, whose volumes stay, and creates it again after its state has expired.
    fn recreate(&mut self) {
        self.note("the application is removed".into());
        let settings = self.input.settings.take();
        (0..5).for_each(|_| self.step(3));
        self.step(700);
        self.input.settings = settings;
        self.input.versions.clear();
        self.project.code.build += 1;
        self.project.code.start_secs = 1;
    }

    fn deploy_good_release(&mut self) {
        let outcome = self.deploy(false);
        self.expect(
            outcome == Some(Deployed) && self.visitors.failure_percent() == 0,
            Violation::GoodReleaseFailed,
        );
    }

    /// Returns whether the release runs and works.
    fn deploy_random_release(&mut self, was_working: bool) -> bool {
        let old = self.project.code.clone();
        let is_reversible = self.change_project() && was_working;
        let has_broken_predecessor =
            self.project.code.schema != old.schema || self.project.code.database != old.database;
        let (code, has_outage) = (self.project.code.clone(), self.choose(&[false, false, true]));
        // A team may declare this only if its old code fits the data.
        self.always_rolls_back = is_reversible && self.choose_timing(&[false, false, true]);
        self.server.upgrade_overlap_secs = 0;
        // The old instances keep the visitors if the outage fails only the new home page.
        let spares_predecessor = code.home_page_needs_provider && !self.server.home_page_needs_provider();
        let outcome = self.deploy(has_outage);
        let is_dropped_for_outage =
            has_outage && spares_predecessor && outcome == Some(RolledBack) && !self.project.has_uploads;
        let always_rolls_back = std::mem::take(&mut self.always_rolls_back);
        let failure_percent = self.visitors.failure_percent();
        let with_compose = match code.flaw {
            None | Some(Flaw::WorkerCrashes) => 0,
            Some(Flaw::FailsHomePage) => TRAFFIC[0].1,
            Some(Flaw::FailsOnePage) => TRAFFIC[1].1,
            Some(_) => 100,
        };
        // The limit is a deliberate difference: nobody can tell such a start from one that hangs. It counts from
        // the end of a database's upgrade, for which the server may be waiting.
        let is_too_slow = code.start_secs > START_TIMEOUT_SECS + self.server.upgrade_overlap_secs
            && !self.project.has_uploads;
        self.expect(
            is_too_slow || failure_percent <= with_compose,
            Violation::WorseThanCompose,
        );
        if code.flaw.is_none() && !(has_outage && always_rolls_back) && !is_too_slow && !is_dropped_for_outage
        {
            self.expect(outcome == Some(Deployed), Violation::GoodReleaseFailed);
        }
        let may_be_migrating = code.flaw == Some(Flaw::Hangs) && self.project.has_uploads;
        let has_worked = match code.flaw {
            Some(Flaw::WorkerCrashes | Flaw::FailsOnePage) => true,
            // Only an old instance that still runs and works keeps the visitors.
            Some(Flaw::FailsAllPages | Flaw::FailsHomePage) => {
                self.project.has_proxy || self.project.has_uploads || has_broken_predecessor
            }
            _ => false,
        };
        if has_worked && !always_rolls_back && !is_too_slow && !is_dropped_for_outage {
            let has_alert = self.warnings.iter().any(|text| {
                text.contains("`vagga rollback")
                    || has_outage && text.contains("failed with the previous release too")
            });
            // A page or a worker that was already failing only has the alert of its node.
            let is_reported = outcome == Some(Unstable) && has_alert || !was_working;
            self.expect(is_reported, Violation::FailureIsNotReported);
        } else if is_reversible && !may_be_migrating && (code.flaw.is_some() || is_too_slow) {
            self.expect(
                failure_percent == 0 && (code.flaw.is_none() || !self.server.runs_build(code.build)),
                Violation::BadReleaseStays,
            );
        }
        outcome == Some(Deployed) && failure_percent == 0 && !self.server.has_crash_loop()
    }

    /// Deploys a good release. Right after its verdict, the job of the next one locks a table.
    fn deploy_with_lock(&mut self, lock: Lock) {
        let code = &mut self.project.code;
        (code.build, code.start_secs) = (code.build + 1, 1);
        let (good, good_build) = (self.upload(), self.project.code.build);
        for _ in 0..MAX_RELEASE_SECS {
            if !self.status.results.contains_key(&good) {
                self.step(1);
            }
        }
        let code = &mut self.project.code;
        (code.build, code.lock) = (good_build + 1, Some(lock));
        let outcome = self.deploy(false);
        self.project.code.lock = None;
        let expected = if lock == Lock::ThenFails {
            JobFailed
        } else {
            Deployed
        };
        self.expect(
            outcome == Some(expected) && self.visitors.failure_percent() == 0,
            Violation::GoodReleaseFailed,
        );
        let is_kept = self
            .status
            .results
            .get(&good)
            .is_some_and(|result| result.result == Deployed)
            && (lock == Lock::ThenSucceeds || self.server.runs_build(good_build));
        self.expect(is_kept, Violation::PredecessorReverted);
    }

    fn play(&mut self) {
        self.deploy_good_release();
        let mut is_working = true;
        for _ in 0..RELEASES_PER_SCENARIO {
            if !self.server.violations.is_empty() {
                return;
            }
            if is_working && !self.project.volumes().is_empty() && self.choose(&[0, 1, 2, 3, 4, 5]) == 0 {
                self.recreate();
                self.deploy_good_release();
            } else {
                is_working = self.deploy_random_release(is_working);
            }
            let lock = self.choose_timing(&[None, Some(Lock::ThenSucceeds), Some(Lock::ThenFails)]);
            let code = &self.project.code;
            if let Some(lock) = lock.filter(|_| is_working && code.flaw.is_none() && !code.migrates_at_start)
            {
                self.deploy_with_lock(lock);
            }
        }
    }
}

#[test]
fn no_generated_application_is_worse_off_than_with_compose() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let mut seeds_by_violation = BTreeMap::<Violation, BTreeSet<u64>>::new();
    for seed in (setting("SEED", 0)..).take(setting("SCENARIOS", 40) as usize) {
        let mut scenario = Scenario::new(seed);
        scenario.play();
        for violation in &scenario.server.violations {
            let seeds = seeds_by_violation.entry(*violation).or_default();
            if seeds.is_empty() {
                println!("SEED={seed}: {violation:?}\n{}\n", scenario.log.join("\n"));
            }
            seeds.insert(seed);
        }
    }
    assert_eq!(seeds_by_violation, BTreeMap::new());
}

fn assert_no_violation(seeds: &[u64]) {
    for seed in seeds {
        let mut scenario = Scenario::new(*seed);
        scenario.play();
        assert_eq!(
            scenario.server.violations,
            BTreeSet::new(),
            "{}",
            scenario.log.join("\n")
        );
    }
}

/// In the first two, the fix's worker crashes first. In the others, only an unchanged proxy has a readiness check.
#[test]
fn the_fix_for_an_unstable_release_gets_time_to_start() {
    assert_no_violation(&[83057, 82236, 1064, 1259]);
}

/// The release also breaks another page, which no visitor gets to see.
#[test]
fn the_old_instances_keep_the_visitors_if_an_outage_fails_only_the_new_home_page() {
    assert_no_violation(&[1283]);
}

/// The restored backend runs behind an unchanged proxy. In the second, its worker was already in a crash loop.
#[test]
fn a_rollback_to_an_unstable_release_reports_the_backend_that_cannot_start() {
    assert_no_violation(&[1756, 2042]);
}

#[test]
fn a_slow_server_that_starts_during_the_upgrade_of_its_database_stays_once_it_has_worked() {
    assert_no_violation(&[2313, 2447]);
}

/// Returns a deployed project whose backend has no readiness check, so that only the proxy shows its state.
fn backend_behind_proxy(has_uploads: bool) -> Scenario {
    let mut scenario = Scenario::new(0);
    scenario.project = Project {
        code: Code {
            migrates_at_start: true,
            database: Some("db"),
            ..Code::default()
        },
        database: Some(Database {
            name: "db",
            version: 1,
            upgrade_secs: 0,
            volume: "data".into(),
            is_built: false,
        }),
        has_proxy: true,
        has_uploads,
        declares_dependencies: true,
        ..Project::default()
    };
    scenario.deploy_good_release();
    scenario
}

#[test]
fn the_fix_for_a_hanging_release_gets_time_for_its_migration() {
    let mut scenario = backend_behind_proxy(true);
    let code = &mut scenario.project.code;
    (code.build, code.flaw) = (1, Some(Flaw::Hangs));
    assert_eq!(scenario.deploy(false), Some(Unstable));

    let code = &mut scenario.project.code;
    (code.build, code.flaw, code.start_secs) = (2, None, 95);
    scenario.deploy_good_release();
    assert_eq!(scenario.server.violations, BTreeSet::new());
}

#[test]
fn a_hanging_backend_is_rolled_back_although_its_release_has_upgraded_the_database() {
    let mut scenario = backend_behind_proxy(false);
    let code = &mut scenario.project.code;
    (code.build, code.flaw) = (1, Some(Flaw::Hangs));
    let database = scenario.project.database.as_mut().unwrap();
    (database.version, database.upgrade_secs) = (2, 95);
    assert_eq!(scenario.deploy(false), Some(RolledBack));
    assert_eq!(scenario.visitors.failure_percent(), 0);
    assert_eq!(scenario.server.violations, BTreeSet::new());
}
