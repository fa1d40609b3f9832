//! Pauses the services that would keep a checkout at the files of another release.
//!
//! lithos starts a process only when no other one pins another revision of its checkout. A job of the candidate would
//! thus wait for the old instances, and so would a new instance for a service that the rollout updates later.

use super::RolloutStep;
use crate::releases::ApplicationView;
use crate::releases::process::ScheduledProcess;

impl ApplicationView<'_, '_> {
    /// Returns whether the definition `service` of `name` must not run on a node that has the release `version`.
    pub fn blocks_checkout(&self, version: &str, name: &str, service: &ScheduledProcess) -> bool {
        let records = self.rollout;
        let own = &service.spec.checkouts;
        // A new checkout receives the files of the service's old instances before a job uses it.
        let successor = records.service(&self.state.candidate, name);
        let gained = successor
            .iter()
            .flat_map(|successor| successor.spec.checkouts.keys());
        let is_claimed = own.keys().chain(gained).any(|volume| {
            let claim = records.claimed_checkouts.get(volume);
            claim.is_some() && claim != own.get(volume)
        });
        let mut scheduled = records
            .services(version)
            .flat_map(|(_, other)| &other.spec.checkouts);
        is_claimed
            || scheduled.any(|(volume, revision)| {
                !records.claimed_checkouts.contains_key(volume)
                    && own.get(volume).is_some_and(|own| own != revision)
            })
    }
}

impl RolloutStep<'_> {
    /// Gives the checkouts of `process`, which starts before the rollout, the candidate's files.
    pub(super) fn claim_checkouts(&mut self, process: &ScheduledProcess) {
        let claimed = &mut self.rollout.claimed_checkouts;
        claimed.extend(process.spec.checkouts.clone());
    }

    /// Passes the claims of a superseded candidate on to the prepared one.
    pub(super) fn renew_checkout_claims(&mut self) {
        let records = &mut self.rollout;
        let claimed = std::mem::take(&mut records.claimed_checkouts);
        let processes = records.release(&self.state.candidate).values();
        let revisions = processes.flat_map(|process| process.spec.checkouts.clone());
        records.claimed_checkouts = revisions
            .filter(|(volume, _)| claimed.contains_key(volume))
            .collect();
    }
}
