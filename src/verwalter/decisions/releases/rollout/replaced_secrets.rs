//! Reports a running release that has a replaced secret, although nobody has asked for that value.
//!
//! This follows a failed or cancelled release, a recovery or a rebuild with an outdated image, and the restore of a
//! database with an earlier password.

use common::application::process::{ReleaseProcess, ReleaseProcesses};
use common::secrets::SecretFingerprints;
use verwalter_model::distribution::rollback_secrets::{identities, join, replaced_secrets};

use super::Phase;
use crate::releases::ReleaseMachine;
use crate::releases::input::UploadedRelease;
use crate::releases::process::{ScheduledProcess, ScheduledRelease, VariableSets};

fn with_secrets(release: &ScheduledRelease, sets: Option<&VariableSets>) -> ReleaseProcesses {
    let expand = |process: &ScheduledProcess| {
        let entry = process.expanded_entry(sets);
        ReleaseProcess {
            secrets: entry.secrets,
            secret_variables: entry.secret_variables,
            ..process.spec.clone()
        }
    };
    release
        .iter()
        .map(|(name, process)| (name.clone(), expand(process)))
        .collect()
}

impl ReleaseMachine<'_> {
    fn secrets_of(&self, version: &str) -> ReleaseProcesses {
        with_secrets(self.rollout.release(version), self.rollout.variable_sets())
    }

    /// Must precede the change of the state for `release`. A restore passes `false` for `is_deployment`.
    pub(super) fn record_replaced_secrets(&mut self, release: &UploadedRelease, is_deployment: bool) {
        let current = with_secrets(&release.processes, Some(&release.variable_sets));
        let mut replaced = release.replaced_secrets.clone();
        for version in [&self.state.running, self.state.target()] {
            let earlier = self.secrets_of(version);
            replaced.extend(match is_deployment {
                true => replaced_secrets(&earlier, &current, &SecretFingerprints::default()),
                // A value that is out of use returns only if a person has asked for it, or if the release lists it.
                false => &self.rollout.replaced_secrets & &identities(&earlier),
            });
        }
        self.rollout.replaced_secrets = replaced;
    }

    pub(super) fn report_replaced_secrets(&mut self) {
        let is_changing = matches!(self.state.phase, Phase::Preparing { .. } | Phase::RollingOut);
        if self.rollout.replaced_secrets.is_empty() || is_changing || self.is_copy() {
            return;
        }
        let version = self.state.target();
        let in_use = &self.rollout.replaced_secrets & &identities(&self.secrets_of(version));
        let names = join(&in_use.into_iter().map(|(name, _)| name).collect());
        if !names.is_empty() {
            let text = format!(
                "{version} runs with the earlier value of {names}, which has been replaced; deploy again"
            );
            self.effects.warn(None, text);
        }
    }
}
