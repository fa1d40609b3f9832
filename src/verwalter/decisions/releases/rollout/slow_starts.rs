//! Distinguishes an instance that is slow from one that has failed.
//!
//! An instance that runs without responding may be migrating its data. lithos keeps it `starting`, and this module
//! limits the wait. An instance that writes to a volume is never stopped for being slow.
//!
//! A service does not respond while its port is closed, its check times out, or its home page returns status 502 to
//! 504. Without a writable volume, an instance gets only its check's own timeout if it responds and fails that check, or if
//! its `ready` sets another timeout than the default.

use std::collections::BTreeSet;
use std::time::Duration;

use verwalter_model::application::verdict::FailureCause;

use super::RolloutStep;
use super::judge::Failure;
use crate::releases::process::ScheduledProcess;

/// Caddy holds a request for at most this long.
const VISITOR_TIMEOUT_SECS: u32 = 60;

impl ScheduledProcess {
    pub fn start_timeout_secs(&self) -> Option<u32> {
        self.spec.traits.as_ref()?.start_timeout_secs
    }

    /// Returns whether the service must not be stopped while it starts.
    pub fn may_migrate_volume(&self) -> bool {
        self.start_timeout_secs().is_some() && self.spec.writes_volume()
    }
}

impl RolloutStep<'_> {
    /// Returns one of the `services` of `version` that may be in the middle of a migration.
    pub(super) fn starting_writer<'s>(
        &self,
        version: &str,
        services: &'s BTreeSet<String>,
    ) -> Option<&'s String> {
        services.iter().find(|name| {
            let (service, counts) = (
                self.rollout.service(version, name),
                self.input.cluster_counts(name),
            );
            service.is_some_and(ScheduledProcess::may_migrate_volume)
                && counts.starting > 0
                && counts.failing == 0
        })
    }

    /// Restarts the timeouts of the services that may have waited for a database's upgrade.
    pub(super) fn observe_starting_writers(&mut self) {
        let has_writer = [self.state.target(), &self.state.candidate]
            .iter()
            .any(|version| {
                let services = self.rollout.release(version).keys().cloned().collect();
                self.starting_writer(version, &services).is_some()
            });
        let had_writer = std::mem::replace(&mut self.rollout.has_starting_writer, has_writer);
        if had_writer && !has_writer || self.rollout.starts_since > self.now {
            self.rollout.starts_since = self.now;
        }
    }

    /// Describes the `services` of `version` that have exceeded their start timeout.
    pub(super) fn overdue_starts(&self, version: &str, services: &BTreeSet<String>) -> Vec<Failure> {
        let overdue = services.iter().filter_map(|name| {
            let service = self.rollout.service(version, name)?;
            let timeout_secs = service.start_timeout_secs()?;
            let host = self.input.previous.roles.keys().find(|host| {
                let counts = self.input.instance_counts(host, name);
                counts.is_some_and(|counts| counts.starting_secs >= timeout_secs)
            })?;
            let timeout = Duration::from_secs(timeout_secs.into());
            // The node may still be reporting the hanging instance that `version` replaces.
            if self.now < self.rollout.starts_since + timeout {
                return None;
            }
            let instance = self.input.failing_instance(host, name);
            Some(Failure {
                affects_visitors: self.serves_visitors(version, name, services),
                limit: Duration::ZERO,
                ..Failure::new(
                    FailureCause::SlowStart {
                        instance,
                        timeout_secs,
                    },
                    true,
                )
            })
        });
        overdue.collect()
    }

    /// A node that already reports an overdue start sends no further event when our own period ends.
    pub(super) fn wake_at_start_timeouts(&mut self) {
        let versions = [self.state.target(), &self.state.candidate];
        for (name, service) in versions
            .into_iter()
            .flat_map(|version| self.rollout.services(version))
        {
            let secs = service
                .start_timeout_secs()
                .filter(|secs| self.input.cluster_counts(name).starting_secs >= *secs);
            let end = secs.map(|secs| self.rollout.starts_since + Duration::from_secs(secs.into()));
            if let Some(end) = end.filter(|end| *end > self.now) {
                self.clock.wake_at(end);
            }
        }
    }

    /// Returns whether an instance is starting, and its start timeout will end the wait.
    pub(super) fn awaits_slow_start(&self, version: &str) -> bool {
        let mut services = self.rollout.services(version);
        services.any(|(name, service)| {
            service.start_timeout_secs().is_some() && self.input.cluster_counts(name).starting_secs > 0
        })
    }

    pub(super) fn report_waiting_visitors(&mut self) {
        // A first release has no visitors yet.
        let mut versions = self.rollout.results.keys();
        if !versions.any(|version| self.is_deployed(version)) {
            return;
        }
        let waiting = self
            .rollout
            .services(self.state.target())
            .filter(|(name, service)| {
                let counts = self.input.cluster_counts(name);
                // An error would replace the critical alert about an unresponsive service.
                self.view().is_public(name, service)
                    && !self.rollout.is_unresponsive(name)
                    && counts.ready + counts.failing == 0
                    && counts.starting_secs >= VISITOR_TIMEOUT_SECS
            });
        for name in Vec::from_iter(waiting.map(|(name, _)| name.clone())) {
            let text = format!(
                "visitors have waited for more than a minute, because it is still starting; see `vagga logs --on {} {name}`",
                self.input.name
            );
            self.effects.error(Some(&name), text);
        }
    }
}
