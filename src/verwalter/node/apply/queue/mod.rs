//! The state machine that decides which role is rendered when. It performs no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use sys::time::MonotonicTime;
use verwalter_model::api::RoleRenderPhase;
use verwalter_model::application::variables::NETWORK_ROLE;

/// The desired or actual state of a role (application) on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoleRenderedOrRemoved {
    /// The role (application) is rendered. The string is a digest of the variables and templates that it is
    /// rendered from.
    Rendered(String),
    /// The role is removed from this node.
    Removed,
}

/// A failure to render the templates of a role (application), or to remove the role from this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleRenderFailure {
    /// The error message for the operator.
    pub message: String,
    /// Whether some commands that apply the role (application) may have run before the failure.
    pub may_have_side_effects: bool,
}

/// The concurrency limit and the retry backoff for rendering roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RenderQueueLimits {
    /// Maximum number of roles that are rendered at the same time. At least 1.
    pub max_parallel: usize,
    /// Delay after the first failure. It doubles with each further failure.
    pub initial_backoff: Duration,
    /// Upper limit for the retry delay.
    pub max_backoff: Duration,
}

impl Default for RenderQueueLimits {
    /// Allows 4 parallel renders, with a backoff from 5 s to 5 min.
    fn default() -> RenderQueueLimits {
        RenderQueueLimits {
            max_parallel: 4,
            initial_backoff: Duration::from_secs(5),
            max_backoff: Duration::from_secs(300),
        }
    }
}

/// A render that takes longer than this no longer counts against the concurrency limit.
const SLOW_RENDER_THRESHOLD: Duration = Duration::from_secs(60);

/// The state that the render queue tracks for one role (application).
#[derive(Debug, Clone, Default)]
pub struct RoleRenderQueueRecord {
    /// The desired state, or `None` if no schedule has arrived since the daemon started.
    goal: Option<RoleRenderedOrRemoved>,
    reached: Option<RoleRenderedOrRemoved>,
    in_progress: Option<RoleRenderedOrRemoved>,
    /// Whether files or processes of the role may exist on this node.
    may_be_present: bool,
    is_forced: bool,
    /// Whether the role (application) has been assigned to a batch of renders, and is waiting because of the
    /// limit on parallel renders.
    is_queued: bool,
    not_before: MonotonicTime,
    /// The number of consecutive failures.
    pub failures: u32,
    /// The error of the last attempt.
    pub error: Option<String>,
    /// The time at which the role entered its current state.
    pub since: MonotonicTime,
    /// The ID of the last deployment (batch of renders) that included this role (application).
    pub deployment: Option<String>,
}

impl RoleRenderQueueRecord {
    fn needs_work(&self) -> bool {
        self.in_progress.is_none() && self.goal.is_some() && (self.is_forced || self.reached != self.goal)
    }

    fn is_due(&self, now: MonotonicTime) -> bool {
        self.needs_work() && self.not_before <= now
    }

    pub fn state(&self) -> RoleRenderPhase {
        match self {
            role if role.in_progress.is_some() => RoleRenderPhase::Working,
            role if role.error.is_some() => RoleRenderPhase::Failed,
            role if role.needs_work() || role.goal.is_none() => RoleRenderPhase::Waiting,
            _ => RoleRenderPhase::Applied,
        }
    }

    /// Returns whether the role (application) is no longer scheduled on this node, but has not been removed
    /// from the node yet.
    pub fn is_leaving(&self) -> bool {
        self.goal == Some(RoleRenderedOrRemoved::Removed)
    }

    /// Returns the time of the next retry, if the last attempt failed.
    pub fn retry_at(&self) -> Option<MonotonicTime> {
        (self.needs_work() && self.failures > 0).then_some(self.not_before)
    }

    fn set_goal(&mut self, goal: RoleRenderedOrRemoved, now: MonotonicTime) {
        // If the role is still queued in an older deployment (batch of renders), take it out of that queue.
        // The role will join the next deployment.
        self.is_queued = false;
        if self.goal.as_ref() != Some(&goal) {
            self.goal = Some(goal);
            self.reset_backoff(now);
        }
    }

    fn reset_backoff(&mut self, now: MonotonicTime) {
        self.failures = 0;
        self.not_before = MonotonicTime::ZERO;
        if self.in_progress.is_none() {
            self.since = now;
        }
    }
}

/// The queue that decides when each role (application) on this node is rendered or removed.
#[derive(Debug, Clone, Default)]
pub struct RoleRenderQueue {
    limits: RenderQueueLimits,
    roles: BTreeMap<String, RoleRenderQueueRecord>,
}

impl RoleRenderQueue {
    /// Creates a queue. `known` lists the roles that may have left files on this node.
    pub fn new(limits: RenderQueueLimits, known: impl IntoIterator<Item = String>) -> RoleRenderQueue {
        let role = |name| {
            let role = RoleRenderQueueRecord {
                may_be_present: true,
                ..RoleRenderQueueRecord::default()
            };
            (name, role)
        };
        RoleRenderQueue {
            limits,
            roles: known.into_iter().map(role).collect(),
        }
    }

    /// Returns all roles by name.
    pub fn roles(&self) -> &BTreeMap<String, RoleRenderQueueRecord> {
        &self.roles
    }

    /// Sets the target state of each role from a new schedule. `fingerprints` maps each scheduled role to the
    /// digest of its variables and templates. Roles that are not in `fingerprints` will be removed.
    pub fn set_goals(&mut self, fingerprints: BTreeMap<String, String>, now: MonotonicTime) {
        for (name, role) in &mut self.roles {
            if !fingerprints.contains_key(name) {
                role.set_goal(RoleRenderedOrRemoved::Removed, now);
            }
        }
        for (name, fingerprint) in fingerprints {
            let role = self.roles.entry(name).or_default();
            role.set_goal(RoleRenderedOrRemoved::Rendered(fingerprint), now);
        }
        self.drop_removed();
    }

    /// Marks all roles for another render, and retries failed roles immediately.
    pub fn force_all(&mut self, now: MonotonicTime) {
        let names: Vec<String> = self.roles.keys().cloned().collect();
        names.iter().for_each(|name| self.force_role(name, now));
    }

    /// Marks the role `name` for another render, without any retry delay.
    pub fn force_role(&mut self, name: &str, now: MonotonicTime) {
        if let Some(role) = self.roles.get_mut(name).filter(|role| role.goal.is_some()) {
            role.is_forced = true;
            role.is_queued = false;
            role.reset_backoff(now);
        }
    }

    /// Returns whether any role needs to be rendered or removed now, but has not been assigned to a
    /// deployment (a batch of renders) yet.
    pub fn has_unassigned_work(&self, now: MonotonicTime) -> bool {
        self.roles
            .values()
            .any(|role| role.is_due(now) && !role.is_queued)
    }

    /// Assigns all roles (applications) that are due to be rendered or removed to the batch of renders with
    /// the ID `deployment`.
    pub fn open_deployment(&mut self, deployment: &str, now: MonotonicTime) {
        for role in self.roles.values_mut().filter(|role| role.is_due(now)) {
            role.is_queued = true;
            role.deployment = Some(deployment.to_string());
        }
    }

    /// Returns whether the batch of renders with the ID `deployment` still has queued or running renders.
    pub fn is_open(&self, deployment: &str) -> bool {
        let mut members = self
            .roles
            .values()
            .filter(|r| r.deployment.as_deref() == Some(deployment));
        members.any(|role| role.is_queued || role.in_progress.is_some())
    }

    /// Marks the next queued role (application) as running, and returns its name and target state. Returns
    /// `None` if no role is queued or the limit on parallel renders is reached.
    pub fn start_next(&mut self, now: MonotonicTime) -> Option<(String, RoleRenderedOrRemoved)> {
        let used_slots = self.slot_expiry_times().filter(|end| now < *end).count();
        if used_slots >= self.limits.max_parallel.max(1) {
            return None;
        }
        // The containers of applications need their bridges and service addresses when they start.
        let is_network_pending = self
            .roles
            .get(NETWORK_ROLE)
            .is_some_and(|role| match role.in_progress {
                Some(_) => now < role.since + SLOW_RENDER_THRESHOLD,
                None => role.is_queued && role.is_due(now),
            });
        let (name, role) = self.roles.iter_mut().find(|(name, r)| {
            r.is_queued && r.is_due(now) && (!is_network_pending || *name == NETWORK_ROLE)
        })?;
        let goal = role.goal.clone()?;
        role.in_progress = Some(goal.clone());
        role.is_queued = false;
        role.is_forced = false;
        role.since = now;
        Some((name.clone(), goal))
    }

    /// Returns, for each running render, the time at which it stops counting against the limit on parallel
    /// renders. This happens once the render has run for `SLOW_RENDER_THRESHOLD`.
    fn slot_expiry_times(&self) -> impl Iterator<Item = MonotonicTime> + '_ {
        let working = self.roles.values().filter(|role| role.in_progress.is_some());
        working.map(|role| role.since + SLOW_RENDER_THRESHOLD)
    }

    /// Records the result of a render or removal.
    pub fn finish(&mut self, name: &str, result: Result<(), RoleRenderFailure>, now: MonotonicTime) {
        let Some(role) = self.roles.get_mut(name) else {
            return;
        };
        let goal = role.in_progress.take();
        role.since = now;
        match result {
            Ok(()) => {
                role.may_be_present = goal != Some(RoleRenderedOrRemoved::Removed);
                role.reached = goal;
                role.error = None;
                role.failures = 0;
                role.not_before = MonotonicTime::ZERO;
            }
            Err(failure) => {
                role.may_be_present |= failure.may_have_side_effects;
                role.error = Some(failure.message);
                // A failed attempt may have changed some files, so the result of the last successful render
                // may no longer be intact.
                role.reached = None;
                role.failures = role.failures.saturating_add(1);
                role.not_before = now + backoff(self.limits, role.failures);
            }
        }
        self.drop_removed();
    }

    /// Returns the next time at which a retry is due or a render slot is released.
    pub fn deadline(&self, now: MonotonicTime) -> Option<MonotonicTime> {
        let waiting = self.roles.values().filter(|r| r.needs_work() && !r.is_queued);
        let is_queued = self.roles.values().any(|role| role.is_queued);
        let slot_releases = self.slot_expiry_times().filter(|end| is_queued && now < *end);
        waiting.map(|role| role.not_before).chain(slot_releases).min()
    }

    /// Drops the roles whose removal is complete.
    fn drop_removed(&mut self) {
        self.roles
            .retain(|_, role| !role.is_leaving() || role.may_be_present || role.in_progress.is_some());
    }
}

fn backoff(limits: RenderQueueLimits, failures: u32) -> Duration {
    let factor = 1u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
    limits
        .initial_backoff
        .saturating_mul(factor)
        .min(limits.max_backoff)
}

#[cfg(test)]
mod tests;
