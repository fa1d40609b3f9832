//! The differences between a copy and other applications. Only a deployment's refill gives a copy its data, together
//! with an *inherited* release of its parent. The copy runs nothing while that data is missing.

use verwalter_model::application::copies::eviction_error;
use verwalter_model::application::status::CopyStatus;

use super::DataStep;
use crate::releases::jobs::{JobChange, RunSelection};
use crate::releases::rollout::{Phase, RolloutChange};
use crate::releases::{ApplicationView, Changes};

impl<'r> ApplicationView<'_, 'r> {
    /// Returns whether the application is a copy that was never filled, or whose data was erased.
    pub(super) fn is_empty_copy(&self) -> bool {
        let is_filled = self
            .data
            .node
            .as_ref()
            .is_some_and(|data| data.active.generation > 0);
        self.settings.copy_of.is_some()
            && (!is_filled || self.data.lacks_current_disk(self.input) || self.evicting_node().is_some())
    }

    fn evicting_node(&self) -> Option<&'r String> {
        let data = self.data.node()?;
        self.data.report(self.input)?.is_evicted.then_some(&data.host)
    }

    pub fn copy_status(&self) -> Option<CopyStatus> {
        Some(CopyStatus {
            parent: self.settings.copy_of.clone()?,
            newest_upload: self.input.versions.last().cloned(),
        })
    }
}

impl DataStep<'_> {
    pub(super) fn stop_empty_copy(&mut self, changes: &mut Changes) {
        if !self.view().is_empty_copy()
            || self.data.operation.is_some()
            || *self.state.phase() == Phase::Empty
        {
            return;
        }
        let name = &self.input.name;
        let reason = match self.view().evicting_node() {
            Some(node) => eviction_error(name, node),
            None => format!(
                "the copy has no data, because its refill was interrupted or its volumes were deleted; run \
                 `vagga deploy --on {name}` without --keep-data"
            ),
        };
        changes.jobs.push(JobChange::Cancel(RunSelection::All));
        if matches!(self.state.phase(), Phase::Preparing { .. }) {
            changes
                .rollout
                .push(RolloutChange::FailPreparation(reason.clone()));
        } else if self.view().evicting_node().is_some() {
            changes
                .rollout
                .push(RolloutChange::EndPendingRelease(reason.clone()));
        }
        self.effects.error(None, reason);
    }
}
