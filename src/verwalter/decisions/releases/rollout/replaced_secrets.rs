//! Reports a running release that has a replaced secret, although nobody has asked for that value.
//!
//! This follows a failed or cancelled release, a recovery or a rebuild with an outdated image, and the restore of a
//! database with an earlier password.

use std::collections::BTreeMap;

use common::application::process::{ReleaseProcess, ReleaseProcesses};
use common::secrets::SecretFingerprints;
use verwalter_model::distribution::rollback_secrets::{SecretIdentities, identities, join, replaced_secrets};

use super::{Phase, RolloutStep};
use crate::releases::input::UploadedRelease;
use crate::releases::process::{ScheduledProcess, ScheduledRelease, VariableSets};

/// Stands for the fingerprint of a secret in an image whose release does not list it.
const UNKNOWN: &str = "unknown";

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

impl RolloutStep<'_> {
    fn secrets_of(&self, version: &str) -> ReleaseProcesses {
        with_secrets(self.rollout.release(version), self.rollout.variable_sets())
    }

    fn has_unknown_images(&self, version: &str) -> bool {
        let mut processes = self.rollout.release(version).values();
        processes.any(|process| !process.lists_built_secrets)
    }

    /// Returns the replaced secrets that `version` has, or that its images may have.
    fn replaced_secrets_of(&self, version: &str) -> SecretIdentities {
        let secrets = identities(&self.secrets_of(version));
        let mut replaced = self.rollout.replaced_secrets.clone();
        replaced.retain(|secret| {
            secrets.contains(secret) || secret.1 == UNKNOWN && self.has_unknown_images(version)
        });
        replaced
    }

    /// Must precede the change of the state for `release`. A restore passes `false` for `is_deployment`.
    pub(super) fn record_replaced_secrets(&mut self, release: &UploadedRelease, is_deployment: bool) {
        let current = with_secrets(&release.processes, Some(&release.variable_sets));
        let mut replaced = release.replaced_secrets.clone();
        for version in [&self.state.running, self.state.target()] {
            if !is_deployment {
                // A value that is out of use returns only if a person has asked for it, or if the release lists it.
                replaced.extend(self.replaced_secrets_of(version));
                continue;
            }
            let earlier = self.secrets_of(version);
            replaced.extend(replaced_secrets(
                &earlier,
                &current,
                &SecretFingerprints::default(),
            ));
            if self.has_unknown_images(version) {
                // The leader cannot read images. A name that is also a variable has been compared.
                let compared = BTreeMap::from_iter(identities(&earlier));
                let built = current.values().flat_map(|process| process.built_secrets.keys());
                let unknown = built.filter(|name| !compared.contains_key(*name));
                replaced.extend(unknown.map(|name| (name.clone(), UNKNOWN.into())));
            }
        }
        self.rollout.replaced_secrets = replaced;
    }

    pub(super) fn report_replaced_secrets(&mut self) {
        let is_changing = matches!(self.state.phase, Phase::Preparing { .. } | Phase::RollingOut);
        if self.rollout.replaced_secrets.is_empty() || is_changing || self.settings.copy_of.is_some() {
            return;
        }
        let version = self.state.target();
        let in_use = self.replaced_secrets_of(version);
        let is_certain = in_use.iter().all(|(_, fingerprint)| fingerprint != UNKNOWN);
        let names = join(&in_use.into_iter().map(|(name, _)| name).collect());
        let text = match is_certain {
            true if names.is_empty() => return,
            true => format!("{version} runs with the earlier value of {names}, which has been replaced"),
            false => format!("{version} may run with an earlier value of {names}"),
        };
        self.effects.warn(None, text + "; deploy again");
    }
}
