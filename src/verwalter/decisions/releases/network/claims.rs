//! Keeps a single worker, or the timer of a scheduled command, from running on two nodes.
//!
//! A node gets a *claim* before it may start the entry, and a majority stores that claim, so that every later leader
//! has it. The claim ends when the node reports the exit, or when a person confirms that the node is off. Unlike a
//! service under `once`, the entry needs no leader after a reboot.

use std::collections::BTreeSet;

use common::application::process::scheduled_run_name;
use common::metrics::job::JobState;

use super::NetworkStep;
use crate::releases::Changes;
use crate::releases::data::DataChange;
use crate::releases::input::StepInput;

impl StepInput {
    /// Returns whether the previous schedule lets the node run the entry.
    pub(super) fn was_enabled(&self, host: &str, entry: &str) -> bool {
        self.previous_entry(host, entry)
            .is_some_and(|entry| !entry.awaits_exits)
    }

    fn has_exited(&self, host: &str, entry: &str) -> bool {
        let Some(node) = self.node_if_up(host) else {
            return false;
        };
        self.is_replicated
            && node.is_applied
            && !self.was_enabled(host, entry)
            && self.instance_counts(host, entry) == Some(Default::default())
            && node
                .jobs
                .get(entry)
                .is_none_or(|run| run.state != JobState::Running)
    }
}

impl NetworkStep<'_> {
    /// Claims `entry` for the `assigned` nodes, and enables it where that is safe.
    pub(super) fn claim(&mut self, process: &str, entry: &str, assigned: BTreeSet<String>) {
        let (input, records) = (self.input, &mut *self.network);
        let claims = records.claims.entry(entry.into()).or_default();
        let announced = claims.clone();
        let running = input
            .previous
            .roles
            .keys()
            .filter(|host| input.was_enabled(host, entry));
        claims.extend(running.cloned());
        claims.retain(|host| !records.home.is_off(host) && !input.has_exited(host, entry));
        claims.extend(assigned.iter().cloned());

        let mut enabled = assigned;
        enabled.retain(|host| {
            input.was_enabled(host, entry)
                || input.is_replicated && announced.contains(host) && claims.len() == 1
        });
        if !enabled.iter().any(|host| input.node_if_up(host).is_some()) {
            for host in claims.iter().filter(|host| input.node_if_up(host).is_none()) {
                self.effects
                    .error(Some(process), input.unconfirmed_node_error(host));
                self.effects.awaiting_node.insert(process.into());
            }
        }
        records.enabled.insert(entry.into(), enabled);
    }

    /// A claim outlasts its process until the exit is confirmed, because the next release may bring the process back.
    pub(super) fn release_unused_claims(&mut self) {
        let (input, records) = (self.input, &mut *self.network);
        records.claims.retain(|entry, claims| {
            if !records.enabled.contains_key(entry) {
                claims.retain(|host| !records.home.is_off(host) && !input.has_exited(host, entry));
            }
            !claims.is_empty()
        });
    }

    pub(super) fn claim_timers(&mut self, changes: &mut Changes) {
        for (name, command) in self.rollout.scheduled_commands(self.state.running()) {
            let host = match self.jobs.runs().get(name) {
                // A run in progress may finish on a former home.
                Some(run) if run.is_active() => Some(&run.node),
                _ if command.spec.has_volume => {
                    changes.data.push(DataChange::Claim(name.clone()));
                    self.view().data_node().ok()
                }
                _ => self.network.home.current(),
            };
            let assigned = host.filter(|host| !self.network.home.is_off(host)).cloned();
            self.claim(name, &scheduled_run_name(name), BTreeSet::from_iter(assigned));
        }
    }
}
