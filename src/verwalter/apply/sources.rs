//! Selects the input from which each role on this node is rendered: either the schedule, or an earlier state
//! that the operator has restored.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::fingerprint::{Fingerprint, Templates};
use super::records::{History, Hold, Source};
use super::Variables;

/// Selects the render input of each role and maintains the roles' state history.
#[derive(Debug)]
pub struct Sources {
    history: History,
    holds: BTreeMap<String, Hold>,
    /// The fingerprint of each role according to the schedule, ignoring restored states.
    fingerprints: BTreeMap<String, Fingerprint>,
}

impl Sources {
    /// Loads the restored states of the `known` roles. Fails if `storage` is missing or not writable.
    pub fn open(storage: &Path, known: &[String]) -> io::Result<Sources> {
        let history = History::open(storage)?;
        let hold = |role: &String| Some((role.clone(), history.states(role).hold?));
        Ok(Sources {
            holds: known.iter().filter_map(hold).collect(),
            history,
            fingerprints: BTreeMap::new(),
        })
    }

    /// Returns the fingerprint of each role's render input for the schedule with `schedule_hash`. A restored
    /// state is dropped if the role's scheduled variables or templates have changed.
    pub fn survey(
        &mut self,
        roles: &BTreeMap<String, Variables>,
        templates: &mut Templates,
        schedule: &str,
    ) -> BTreeMap<String, String> {
        self.fingerprints.clear();
        let mut wanted = BTreeMap::new();
        for (role, variables) in roles {
            let own = templates.fingerprint(variables);
            if self.holds.get(role).is_some_and(|hold| hold.against != own.own) {
                self.release(role);
            }
            let text = match self.holds.get(role) {
                Some(Hold { source, .. }) if source.full_schedule.is_some() => {
                    templates.fingerprint(&source.variables).own
                }
                Some(hold) => templates.fingerprint(&hold.source.variables).text(schedule),
                None => own.text(schedule),
            };
            wanted.insert(role.clone(), text);
            self.fingerprints.insert(role.clone(), own);
        }
        wanted
    }

    /// Returns the render input of `role`: its restored state if there is one, otherwise its scheduled state.
    pub fn of(&self, role: &str, variables: &Variables, schedule: &Variables) -> Source {
        let hold = self.holds.get(role).map(|hold| hold.source.clone());
        hold.unwrap_or_else(|| self.scheduled(role, variables, schedule))
    }

    fn scheduled(&self, role: &str, variables: &Variables, schedule: &Variables) -> Source {
        let mut variables = variables.clone();
        variables.remove("timestamp");
        let uses_schedule = self
            .fingerprints
            .get(role)
            .is_some_and(|print| print.uses_schedule);
        Source {
            variables,
            full_schedule: uses_schedule.then(|| schedule.clone()),
        }
    }

    /// Restores the most recent state of `role` that differs from the current state. Fails if there is no
    /// such state or if it cannot be saved.
    pub fn put_back(
        &mut self,
        role: &str,
        variables: &Variables,
        schedule: &Variables,
    ) -> Result<(), String> {
        let mut states = self.history.states(role);
        let earlier = states.earlier(&self.of(role, variables, schedule)).cloned();
        let source = earlier.ok_or(
            "this node has no earlier state of the role to roll back to; deploy a working version \
             instead",
        )?;
        let against = self.fingerprints.get(role).map(|print| print.own.clone());
        let hold = Hold {
            against: against.unwrap_or_default(),
            source,
        };
        // No override is needed if the restored state equals the scheduled state.
        states.hold = Some(hold).filter(|hold| hold.source != self.scheduled(role, variables, schedule));
        self.history.keep(role, &states).map_err(|e| {
            format!(
                "cannot save the earlier state of the role: {e}; check free space and permissions in \
                 the daemon's --storage-dir (default /var/lib/verwalter)"
            )
        })?;
        self.holds.remove(role);
        self.holds
            .extend(states.hold.map(|hold| (role.to_string(), hold)));
        Ok(())
    }

    /// Drops the restored state of `role`, so that the role follows the schedule again.
    pub fn release(&mut self, role: &str) {
        if self.holds.remove(role).is_some() {
            let mut states = self.history.states(role);
            states.hold = None;
            self.keep(role, &states);
        }
    }

    /// Returns whether a restored state overrides the schedule for `role`.
    pub fn is_held(&self, role: &str) -> bool {
        self.holds.contains_key(role)
    }

    /// Marks a render of `role` as started. Returns `true` if the previous render did not finish.
    pub fn begin(&self, role: &str) -> bool {
        self.history.begin(role)
    }

    /// Records that `role` has been rendered successfully from `source`.
    pub fn applied(&self, role: &str, source: &Source) {
        self.history.finish(role);
        let mut states = self.history.states(role);
        if states.last.as_ref() != Some(source) {
            states.applied(source.clone());
            self.keep(role, &states);
        }
    }

    /// Deletes all state of a role that is no longer present on this node.
    pub fn forget(&mut self, role: &str) {
        self.holds.remove(role);
        self.history.forget(role);
    }

    fn keep(&self, role: &str, states: &super::records::States) {
        if let Err(e) = self.history.keep(role, states) {
            log::warn!(
                "role {role:?}: cannot save its state for rollbacks: {e}; check free space and \
                 permissions in --storage-dir (default /var/lib/verwalter)"
            );
        }
    }
}
