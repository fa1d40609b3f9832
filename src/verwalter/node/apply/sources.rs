//! Selects the variables from which each role (application) on this node is rendered. They come either from
//! the schedule, or from an earlier state that the operator has restored.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::RoleTemplateVariables;
use super::fingerprint::{RoleRenderFingerprint, TemplateDigestCache};
use super::records::{RoleHistoryStore, RoleRollbackOverride, RoleTemplateValuesSnapshot};

/// Selects the variables from which each role (application) is rendered, and stores the earlier variables so
/// that the operator can restore them.
#[derive(Debug)]
pub struct RoleSnapshotSelector {
    history: RoleHistoryStore,
    restored: BTreeMap<String, RoleRollbackOverride>,
    /// The digest of each role's scheduled variables and templates. An earlier state that the operator has
    /// restored does not affect this digest.
    fingerprints: BTreeMap<String, RoleRenderFingerprint>,
}

impl RoleSnapshotSelector {
    /// Creates the selector. For each role (application) in `known`, loads the earlier state that the
    /// operator has restored, if any. Fails if `storage` is missing or not writable.
    pub fn open(storage: &Path, known: &[String]) -> io::Result<RoleSnapshotSelector> {
        let history = RoleHistoryStore::open(storage)?;
        let hold = |role: &String| Some((role.clone(), history.load(role).hold?));
        Ok(RoleSnapshotSelector {
            restored: known.iter().filter_map(hold).collect(),
            history,
            fingerprints: BTreeMap::new(),
        })
    }

    /// Returns, by role name, a digest of the input from which each role is to be rendered. `schedule_hash`
    /// identifies the current schedule.
    ///
    /// If the operator has restored an earlier state of a role, that state is dropped when the role's
    /// scheduled variables or templates have changed.
    pub fn update_fingerprints(
        &mut self,
        roles: &BTreeMap<String, RoleTemplateVariables>,
        templates: &mut TemplateDigestCache,
        schedule_hash: &str,
    ) -> BTreeMap<String, String> {
        self.fingerprints.clear();
        let mut effective = BTreeMap::new();
        for (role, variables) in roles {
            let scheduled = templates.fingerprint(variables);
            if self
                .restored
                .get(role)
                .is_some_and(|hold| hold.against != scheduled.digest)
            {
                self.clear_restored(role);
            }
            let text = match self.restored.get(role) {
                Some(RoleRollbackOverride { source, .. }) if source.full_schedule.is_some() => {
                    templates.fingerprint(&source.variables).digest
                }
                Some(hold) => templates
                    .fingerprint(&hold.source.variables)
                    .with_schedule(schedule_hash),
                None => scheduled.with_schedule(schedule_hash),
            };
            effective.insert(role.clone(), text);
            self.fingerprints.insert(role.clone(), scheduled);
        }
        effective
    }

    /// Returns the variables from which `role` is rendered. If the operator has restored an earlier state of
    /// the role, they come from that state. Otherwise they come from the schedule.
    pub fn input_for(
        &self,
        role: &str,
        variables: &RoleTemplateVariables,
        schedule: &RoleTemplateVariables,
    ) -> RoleTemplateValuesSnapshot {
        let hold = self.restored.get(role).map(|hold| hold.source.clone());
        hold.unwrap_or_else(|| self.scheduled(role, variables, schedule))
    }

    fn scheduled(
        &self,
        role: &str,
        variables: &RoleTemplateVariables,
        schedule: &RoleTemplateVariables,
    ) -> RoleTemplateValuesSnapshot {
        let mut variables = variables.clone();
        variables.remove("timestamp");
        let uses_schedule = self
            .fingerprints
            .get(role)
            .is_some_and(|fingerprint| fingerprint.uses_schedule);
        RoleTemplateValuesSnapshot {
            variables,
            full_schedule: uses_schedule.then(|| schedule.clone()),
        }
    }

    /// Restores the most recent state of `role` that differs from the current state. Fails if there is no
    /// such state or if it cannot be saved.
    pub fn restore_previous(
        &mut self,
        role: &str,
        variables: &RoleTemplateVariables,
        schedule: &RoleTemplateVariables,
    ) -> Result<(), String> {
        let mut states = self.history.load(role);
        let earlier = states
            .previous(&self.input_for(role, variables, schedule))
            .cloned();
        let source = earlier.ok_or(
            "this node has no earlier state of the role to roll back to; deploy a working version \
             instead",
        )?;
        let overridden = self
            .fingerprints
            .get(role)
            .map(|fingerprint| fingerprint.digest.clone());
        let hold = RoleRollbackOverride {
            against: overridden.unwrap_or_default(),
            source,
        };
        // No override is needed if the restored state equals the scheduled state.
        states.hold = Some(hold).filter(|hold| hold.source != self.scheduled(role, variables, schedule));
        self.history.save(role, &states).map_err(|e| {
            format!(
                "the role was not restored: cannot save the earlier state of the role: {e}; check free \
                 space and permissions in the daemon's --storage-dir (default /var/lib/verwalter)"
            )
        })?;
        self.restored.remove(role);
        self.restored
            .extend(states.hold.map(|hold| (role.to_string(), hold)));
        Ok(())
    }

    /// Discards the earlier state of `role` that the operator has restored, so that the role follows the
    /// schedule again.
    pub fn clear_restored(&mut self, role: &str) {
        if self.restored.remove(role).is_some() {
            let mut states = self.history.load(role);
            states.hold = None;
            self.save_or_warn(role, &states);
        }
    }

    /// Returns whether the operator has restored an earlier state of `role`, which overrides the schedule.
    pub fn is_restored(&self, role: &str) -> bool {
        self.restored.contains_key(role)
    }

    /// Marks a render of `role` as started. Returns `true` if the previous render did not finish.
    pub fn begin_render(&self, role: &str) -> bool {
        self.history.begin_render(role)
    }

    /// Records that `role` has been rendered successfully from `source`.
    pub fn record_applied(&self, role: &str, source: &RoleTemplateValuesSnapshot) {
        self.history.finish_render(role);
        let mut states = self.history.load(role);
        if states.last.as_ref() != Some(source) {
            states.record_applied(source.clone());
            self.save_or_warn(role, &states);
        }
    }

    /// Deletes all state of a role that is no longer present on this node.
    pub fn remove(&mut self, role: &str) {
        self.restored.remove(role);
        self.history.remove(role);
    }

    fn save_or_warn(&self, role: &str, states: &super::records::AppliedRoleHistory) {
        if let Err(e) = self.history.save(role, states) {
            log::warn!(
                "role {role:?}: cannot save its state for rollbacks: {e}; rendering continues, but \
                 `verwalter restore` may use an outdated state; check free space and permissions in \
                 --storage-dir (default /var/lib/verwalter)"
            );
        }
    }
}
