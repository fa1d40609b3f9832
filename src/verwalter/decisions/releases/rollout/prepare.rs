//! The phase `Preparing`: runs the candidate's jobs, and starts the services that must precede them.
//!
//! A setup step is skipped once it has succeeded, the first rollout has begun, or a backup has been restored. It is
//! also skipped if a data store's volume exists before the first release. The user can then run it with `vagga run --on
//! APP`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::application::process::{ReleaseProcess, ReleaseProcessKind};
use sys::time::UnixTime;
use verwalter_model::application::status::ApplicationJobState;
use verwalter_model::application::verdict::{FailureCause, RollbackVeto};

use super::{Phase, RolloutStep};
use crate::releases::jobs::{JobChange, JobRun};
use crate::releases::process::{ScheduledProcess, ScheduledRelease, dependencies};
use crate::releases::{ApplicationView, Changes, period_start};

/// The first placement is permanent, so it waits this long for all nodes to become usable.
const FIRST_PLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// A release fails if a service that it has to wait for is unhealthy for this long.
const DEPENDENCY_TIMEOUT: Duration = Duration::from_secs(20);

/// The fields of the phase at the start of this step.
pub struct Preparation {
    since: UnixTime,
    unhealthy_since: Option<UnixTime>,
}

/// A traversal of the candidate's processes along `after`.
struct DependencyWalk<'a> {
    release: &'a ScheduledRelease,
    is_available: BTreeMap<String, bool>,
    unhealthy_service: Option<String>,
    has_started_job: bool,
    changes: Changes,
}

impl<'r> ApplicationView<'_, 'r> {
    fn candidate_run(&self, name: &str) -> Option<&'r JobRun> {
        self.jobs
            .runs()
            .get(name)
            .filter(|run| run.version == self.state.candidate && !run.is_outdated)
    }

    fn is_skipped(&self, name: &str, job: &ScheduledProcess) -> bool {
        let succeeded = self.jobs.fingerprint_of_success(name);
        // A setup step may erase data, so it must not run on the data of a release or of a restored backup.
        let is_set_up = !self.state.running.is_empty() || succeeded.is_some() || self.data.is_set_up();
        self.rollout.skips_jobs
            || job.spec.is_setup && is_set_up
            || succeeded == Some(&self.rollout.job_fingerprint(&self.state.candidate, job))
                && self
                    .changed_dependencies(name, ReleaseProcess::replaces_volume_of)
                    .is_empty()
    }

    /// Returns the services that `job` needs, and whose new definition `differs` from the running one.
    fn changed_dependencies(
        &self,
        job: &str,
        differs: fn(&ReleaseProcess, &ReleaseProcess) -> bool,
    ) -> Vec<String> {
        let needed = dependencies(self.rollout.release(&self.state.candidate), job).into_iter();
        let changed = needed.filter(|name| {
            let new = self.rollout.service(&self.state.candidate, name);
            let old = self.rollout.service(&self.state.running, name);
            new.zip(old)
                .is_some_and(|(new, old)| differs(&new.spec, &old.spec))
        });
        changed.map(String::from).collect()
    }

    /// Returns the first job of the candidate that has yet to run.
    pub fn next_job(&self) -> Option<&'r String> {
        let release = self.rollout.release(&self.state.candidate);
        let jobs = release.iter().filter(|(name, process)| {
            process.spec.kind == ReleaseProcessKind::Job
                && self.candidate_run(name).is_none()
                && !self.is_skipped(name, process)
        });
        // A job has more dependencies than any job that it comes after.
        jobs.map(|(name, _)| name)
            .min_by_key(|name| dependencies(release, name).len())
    }
}

impl RolloutStep<'_> {
    /// Returns `None` unless the candidate is being prepared, and nothing has failed or blocks it.
    pub fn resume_preparation(&mut self) -> Option<Preparation> {
        let (
            Phase::Preparing {
                since,
                unhealthy_since,
            },
            false,
        ) = (self.state.phase.clone(), self.data.is_suspended())
        else {
            return None;
        };
        let since = since.min(self.now);
        self.state.phase = Phase::Preparing {
            since,
            unhealthy_since: None,
        };
        if let Some(problem) = self.job_failure().or_else(|| self.view().snapshot_failure()) {
            self.fail_preparation(FailureCause::Preparation { problem });
            return None;
        }
        if self.data.reservation().is_some() {
            return None;
        }
        if self.awaits_first_placement(since) {
            self.effects.waiting_for = Some("the nodes to get the images and the network".into());
            return None;
        }
        Some(Preparation {
            since,
            unhealthy_since,
        })
    }

    pub fn prepare(&mut self, preparation: Preparation) -> Changes {
        let candidate = self.state.candidate.clone();
        let release = self.rollout.release(&candidate).clone();
        let mut walk = DependencyWalk {
            release: &release,
            is_available: BTreeMap::new(),
            unhealthy_service: None,
            has_started_job: false,
            changes: Changes::default(),
        };
        let mut is_prepared = true;
        for (name, process) in &release {
            if process.spec.kind == ReleaseProcessKind::Job {
                is_prepared &= self.make_available(name, &mut walk);
            } else if process.spec.is_replicated && self.is_new_service(name) {
                // A rollout would start one replica, which cannot become ready without the others.
                is_prepared &= self.make_available(name, &mut walk);
            } else if process.is_active_service() && self.is_new_service(name) {
                is_prepared &= self.start_dependencies(process, &mut walk);
            }
        }
        let early = BTreeSet::from_iter(self.rollout.early_services.keys().cloned());
        if is_prepared {
            if !self.rollout.skips_jobs {
                walk.changes.jobs.push(JobChange::Complete);
            }
            self.renew_checkout_claims();
            self.state.phase = Phase::RollingOut;
        } else if let Some(mut slow) = self.overdue_starts(&candidate, &early).into_iter().next() {
            if let Some(service) = self.starting_writer(&candidate, &early).cloned() {
                slow.verdict.veto = Some(RollbackVeto::Migration { service });
                self.keep_unstable_release(&candidate, &early, slow.verdict);
            } else {
                self.fail_preparation(slow.verdict.cause);
            }
        } else if let Some(service) = walk.unhealthy_service {
            let start = period_start(preparation.unhealthy_since, self.now);
            self.state.phase = Phase::Preparing {
                since: preparation.since,
                unhealthy_since: Some(start),
            };
            if self.clock.has_elapsed(start, DEPENDENCY_TIMEOUT) {
                let problem = format!("service {service}, which must start first, does not become ready");
                self.fail_preparation(FailureCause::Preparation { problem });
            }
        }
        walk.changes
    }

    /// Returns whether a job must not use the running instances of `name`, because the service gets other files.
    fn is_outdated_for_job(&self, name: &str, release: &ScheduledRelease) -> bool {
        release.iter().any(|(job, process)| {
            process.spec.kind == ReleaseProcessKind::Job
                && !self.view().is_skipped(job, process)
                && self
                    .view()
                    .changed_dependencies(job, ReleaseProcess::has_other_storage_than)
                    .iter()
                    .any(|other| other == name)
        })
    }

    fn job_failure(&self) -> Option<String> {
        self.jobs.runs().keys().find_map(|name| {
            let run = self
                .view()
                .candidate_run(name)
                .filter(|run| run.is_release_job(name))?;
            Some(format!("job {}", run.describe_failure(&self.input.name, name)?))
        })
    }

    fn is_new_service(&self, name: &str) -> bool {
        self.rollout.service(&self.state.running, name).is_none()
    }

    fn awaits_first_placement(&self, since: UnixTime) -> bool {
        if self.rollout.has_started(self.state) {
            return false;
        }
        let ready = self
            .input
            .usable_hosts()
            .filter(|host| self.view().can_run(host, &self.state.candidate))
            .count();
        ready < self.input.usable_hosts().count()
            && (ready == 0 || !self.clock.has_elapsed(since, FIRST_PLACEMENT_TIMEOUT))
    }

    /// Returns whether all dependencies are available.
    fn start_dependencies(&mut self, process: &ScheduledProcess, walk: &mut DependencyWalk) -> bool {
        let mut are_available = true;
        let (mut pending, mut seen) = (Vec::from_iter(process.spec.after.iter().rev()), BTreeSet::new());
        while let Some(name) = pending.pop() {
            are_available &= self.make_available(name, walk);
            // A skipped job does not start its own dependencies, which `process` needs too.
            let job = walk
                .release
                .get(name)
                .filter(|job| job.spec.kind == ReleaseProcessKind::Job);
            if let Some(job) = job.filter(|job| self.view().is_skipped(name, job) && seen.insert(name)) {
                pending.extend(&job.spec.after);
            }
        }
        are_available
    }

    /// Starts a process when its dependencies allow. Returns whether the processes after it can start.
    fn make_available(&mut self, name: &str, walk: &mut DependencyWalk) -> bool {
        if let Some(is_available) = walk.is_available.get(name) {
            return *is_available;
        }
        // This value ends the recursion if `after` has a cycle.
        walk.is_available.insert(name.into(), false);
        let is_available = match walk.release.get(name) {
            Some(job) if job.spec.kind == ReleaseProcessKind::Job => self.run_job(name, job, walk),
            Some(service) if service.is_active_service() => self.start_early(name, service, walk),
            _ => true,
        };
        walk.is_available.insert(name.into(), is_available);
        is_available
    }

    fn start_early(&mut self, name: &str, service: &ScheduledProcess, walk: &mut DependencyWalk) -> bool {
        let counts = self.input.cluster_counts(name);
        let is_broken = counts.ready == 0 && counts.failing > 0;
        let is_removed = self.rollout.service(self.state.target(), name).is_none();
        let is_outdated = self.is_outdated_for_job(name, walk.release);
        // The candidate may be the fix for a broken service, so its definition replaces the running one.
        let needs_new_definition = is_broken || is_removed || is_outdated || self.is_new_service(name);
        if needs_new_definition && self.start_dependencies(service, walk) {
            self.rollout.early_services.insert(name.into(), true);
        }
        let running = &self.state.running;
        if self.rollout.starts_early(name) {
            self.claim_checkouts(service);
        } else if !needs_new_definition
            && self
                .rollout
                .service(running, name)
                .is_some_and(|old| self.view().blocks_checkout(running, name, old))
        {
            // The service is paused until the rollout.
            return true;
        }
        if is_broken && self.rollout.early_services.contains_key(name) {
            walk.unhealthy_service = Some(name.into());
        }
        let mut entries = self.input.placed_entries(name);
        let has_old_instances =
            is_outdated && entries.any(|entry| entry.image != service.spec.image || entry.awaits_exits);
        let is_ready = counts.ready > 0 && !has_old_instances;
        if !is_ready {
            self.effects
                .waiting_for
                .get_or_insert_with(|| format!("service {name}, which must start first"));
        }
        is_ready
    }

    fn run_job(&mut self, name: &str, job: &ScheduledProcess, walk: &mut DependencyWalk) -> bool {
        if let Some(run) = self.view().candidate_run(name) {
            return matches!(
                run.state,
                ApplicationJobState::Done | ApplicationJobState::Skipped
            );
        }
        let version = self.state.candidate.clone();
        if self.view().is_skipped(name, job) {
            walk.changes.jobs.push(JobChange::Skip {
                name: name.into(),
                version,
            });
            return true;
        }
        let mut runs = self.jobs.runs().iter();
        let must_wait = walk.has_started_job
            || runs.any(|(other, run)| run.is_busy() && (other == name || run.is_release_job(other)));
        if must_wait {
            return false;
        }
        let mut can_start = self.start_dependencies(job, walk);
        // An unchanged service, such as a connection pool, may stand between the job and these services.
        for service in self
            .view()
            .changed_dependencies(name, ReleaseProcess::has_other_storage_than)
        {
            can_start &= self.make_available(&service, walk);
        }
        if can_start
            && self
                .view()
                .request_run(name, &job.spec, &version, &mut walk.changes)
        {
            walk.has_started_job = true;
            self.claim_checkouts(job);
        }
        false
    }
}
