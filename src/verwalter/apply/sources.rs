//! What the roles of this machine are rendered from: what the schedule says, or an earlier state that the
//! operator has put back.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::fingerprint::{Fingerprint, Templates};
use super::records::{History, Hold, Source};
use super::Variables;

/// The sources of all roles, with their history.
#[derive(Debug)]
pub struct Sources {
    history: History,
    holds: BTreeMap<String, Hold>,
    /// Of what the schedule says.
    fingerprints: BTreeMap<String, Fingerprint>,
}

impl Sources {
    /// Reads what is held of the roles that are here. Errors: `storage` is not there, or not ours.
    pub fn open(storage: &Path, known: &[String]) -> io::Result<Sources> {
        let history = History::open(storage)?;
        let hold = |role: &String| Some((role.clone(), history.states(role).hold?));
        Ok(Sources {
            holds: known.iter().filter_map(hold).collect(),
            history,
            fingerprints: BTreeMap::new(),
        })
    }

    /// The fingerprints of what roles are to be rendered from, given what the schedule with this hash says.
    /// An earlier state is held until variables or templates of the role are new.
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

    /// What a role is to be rendered from.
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

    /// Puts the last state back that is another one than the present. Errors: there is none, or it cannot be
    /// kept.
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
        // Back to what the schedule says is no exception from it.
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

    /// What the schedule says holds again.
    pub fn release(&mut self, role: &str) {
        if self.holds.remove(role).is_some() {
            let mut states = self.history.states(role);
            states.hold = None;
            self.keep(role, &states);
        }
    }

    /// Whether an earlier state was put back.
    pub fn is_held(&self, role: &str) -> bool {
        self.holds.contains_key(role)
    }

    /// A rendering begins. Returns whether the last one did not finish.
    pub fn begin(&self, role: &str) -> bool {
        self.history.begin(role)
    }

    /// It has succeeded.
    pub fn applied(&self, role: &str, source: &Source) {
        self.history.finish(role);
        let mut states = self.history.states(role);
        if states.last.as_ref() != Some(source) {
            states.applied(source.clone());
            self.keep(role, &states);
        }
    }

    /// Nothing of the role is on this machine any more.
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
