//! Which role is rendered when: states of roles and what happens to them, without I/O. Times are ms of one
//! clock that never goes back.

use std::collections::BTreeMap;

/// What a role of this machine shall be, or is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// Rendered from what has this fingerprint.
    Rendered(String),
    /// Gone from this machine.
    Removed,
}

/// Why a role is not what it shall be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// For the operator.
    pub message: String,
    /// Commands may have been run.
    pub is_touched: bool,
}

/// How much is done at a time, and how soon again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    /// Roles at work at a time, at least 1.
    pub parallel: usize,
    /// Wait after the first failure, ms; doubled with each further one.
    pub first_wait: u64,
    /// Longest wait, ms.
    pub longest_wait: u64,
}

impl Default for Pace {
    /// 4 roles, 5 s to 5 min.
    fn default() -> Pace {
        Pace {
            parallel: 4,
            first_wait: 5_000,
            longest_wait: 300_000,
        }
    }
}

/// A role that takes longer keeps no other one waiting, ms.
const SLOW: u64 = 60_000;

/// What the operator sees of a role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde_derive::Serialize, serde_derive::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Has its turn soon.
    Waiting,
    /// Is being rendered, or removed.
    Working,
    /// Is what it shall be.
    Applied,
    /// Is not, and will be tried again.
    Failed,
}

/// One role.
#[derive(Debug, Clone, Default)]
pub struct Role {
    /// `None`: no schedule has come since the start.
    goal: Option<Goal>,
    reached: Option<Goal>,
    working: Option<Goal>,
    /// Something of it may be on this machine.
    is_touched: bool,
    is_forced: bool,
    /// Belongs to its deployment, which has not had a place for it yet.
    is_queued: bool,
    not_before: u64,
    /// Failures in a row.
    pub failures: u32,
    /// What went wrong the last time.
    pub error: Option<String>,
    /// Begin of the state, ms.
    pub since: u64,
    /// The last deployment that it belonged to.
    pub deployment: Option<String>,
}

impl Role {
    fn needs_work(&self) -> bool {
        self.working.is_none() && self.goal.is_some() && (self.is_forced || self.reached != self.goal)
    }

    fn is_due(&self, now: u64) -> bool {
        self.needs_work() && self.not_before <= now
    }

    /// Its state.
    pub fn state(&self) -> State {
        match self {
            role if role.working.is_some() => State::Working,
            role if role.error.is_some() => State::Failed,
            role if role.needs_work() || role.goal.is_none() => State::Waiting,
            _ => State::Applied,
        }
    }

    /// It is gone from the schedule, and not yet from this machine.
    pub fn is_leaving(&self) -> bool {
        self.goal == Some(Goal::Removed)
    }

    /// When it is tried again, ms.
    pub fn retry_at(&self) -> Option<u64> {
        (self.needs_work() && self.failures > 0).then_some(self.not_before)
    }

    fn set_goal(&mut self, goal: Goal, now: u64) {
        // The new deployment takes over what an older one had no place for.
        self.is_queued = false;
        if self.goal.as_ref() != Some(&goal) {
            self.goal = Some(goal);
            self.try_soon(now);
        }
    }

    fn try_soon(&mut self, now: u64) {
        self.failures = 0;
        self.not_before = 0;
        if self.working.is_none() {
            self.since = now;
        }
    }
}

/// All roles of this machine.
#[derive(Debug, Clone, Default)]
pub struct Queue {
    pace: Pace,
    roles: BTreeMap<String, Role>,
}

impl Queue {
    /// With the roles that may have left files on this machine.
    pub fn new(pace: Pace, known: impl IntoIterator<Item = String>) -> Queue {
        let role = |name| {
            let role = Role {
                is_touched: true,
                ..Role::default()
            };
            (name, role)
        };
        Queue {
            pace,
            roles: known.into_iter().map(role).collect(),
        }
    }

    /// All roles by name.
    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }

    /// A schedule has come: fingerprints by role. Roles that are not among them are removed.
    pub fn want(&mut self, wanted: BTreeMap<String, String>, now: u64) {
        for (name, role) in &mut self.roles {
            if !wanted.contains_key(name) {
                role.set_goal(Goal::Removed, now);
            }
        }
        for (name, fingerprint) in wanted {
            let role = self.roles.entry(name).or_default();
            role.set_goal(Goal::Rendered(fingerprint), now);
        }
        self.drop_gone();
    }

    /// Renders everything once more, and tries again what has failed.
    pub fn force(&mut self, now: u64) {
        let names: Vec<String> = self.roles.keys().cloned().collect();
        names.iter().for_each(|name| self.force_role(name, now));
    }

    /// The same for one role.
    pub fn force_role(&mut self, name: &str, now: u64) {
        if let Some(role) = self.roles.get_mut(name).filter(|role| role.goal.is_some()) {
            role.is_forced = true;
            role.is_queued = false;
            role.try_soon(now);
        }
    }

    /// Something is to be done that belongs to no deployment yet.
    pub fn has_new(&self, now: u64) -> bool {
        self.roles
            .values()
            .any(|role| role.is_due(now) && !role.is_queued)
    }

    /// Puts everything that is to be done now into a deployment.
    pub fn open(&mut self, deployment: &str, now: u64) {
        for role in self.roles.values_mut().filter(|role| role.is_due(now)) {
            role.is_queued = true;
            role.deployment = Some(deployment.to_string());
        }
    }

    /// Whether a deployment has roles that are at work or have their turn.
    pub fn is_open(&self, deployment: &str) -> bool {
        let mut members = self
            .roles
            .values()
            .filter(|r| r.deployment.as_deref() == Some(deployment));
        members.any(|role| role.is_queued || role.working.is_some())
    }

    /// The next role to be worked on, if there is a place for it.
    pub fn start(&mut self, now: u64) -> Option<(String, Goal)> {
        let quick = self.quick().filter(|end| now < *end).count();
        if quick >= self.pace.parallel.max(1) {
            return None;
        }
        let (name, role) = self
            .roles
            .iter_mut()
            .find(|(_, r)| r.is_queued && r.is_due(now))?;
        let goal = role.goal.clone()?;
        role.working = Some(goal.clone());
        role.is_queued = false;
        role.is_forced = false;
        role.since = now;
        Some((name.clone(), goal))
    }

    /// Of each role at work the moment from which on it is slow, ms.
    fn quick(&self) -> impl Iterator<Item = u64> + '_ {
        let working = self.roles.values().filter(|role| role.working.is_some());
        working.map(|role| role.since.saturating_add(SLOW))
    }

    /// The work on a role has ended.
    pub fn ended(&mut self, name: &str, result: Result<(), Failure>, now: u64) {
        let Some(role) = self.roles.get_mut(name) else {
            return;
        };
        let goal = role.working.take();
        role.since = now;
        match result {
            Ok(()) => {
                role.is_touched = goal != Some(Goal::Removed);
                role.reached = goal;
                role.error = None;
                role.failures = 0;
                role.not_before = 0;
            }
            Err(failure) => {
                role.is_touched |= failure.is_touched;
                role.error = Some(failure.message);
                // Whatever it was before, it need not be that now.
                role.reached = None;
                role.failures = role.failures.saturating_add(1);
                role.not_before = now.saturating_add(wait(self.pace, role.failures));
            }
        }
        self.drop_gone();
    }

    /// When something has to be done even if nothing happens, ms.
    pub fn deadline(&self, now: u64) -> Option<u64> {
        let waiting = self.roles.values().filter(|r| r.needs_work() && !r.is_queued);
        let is_queued = self.roles.values().any(|role| role.is_queued);
        let places = self.quick().filter(|end| is_queued && now < *end);
        waiting.map(|role| role.not_before).chain(places).min()
    }

    /// Forgets roles that are to be gone, and are.
    fn drop_gone(&mut self) {
        self.roles
            .retain(|_, role| !role.is_leaving() || role.is_touched || role.working.is_some());
    }
}

fn wait(pace: Pace, failures: u32) -> u64 {
    let factor = 1u64.checked_shl(failures.saturating_sub(1)).unwrap_or(u64::MAX);
    pace.first_wait.saturating_mul(factor).min(pace.longest_wait)
}

#[cfg(test)]
mod tests;
