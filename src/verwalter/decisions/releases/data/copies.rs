//! The differences between a copy and other applications. Only a deployment's refill gives a copy its data, together
//! with an *inherited* release of its parent. The copy runs nothing while that data is missing.

use verwalter_model::application::status::CopyStatus;

use crate::releases::jobs::{JobChange, RunSelection};
use crate::releases::rollout::{Phase, RolloutChange};
use crate::releases::{Changes, ReleaseMachine};

impl ReleaseMachine<'_> {
    pub fn is_copy(&self) -> bool {
        self.settings.copy_of.is_some()
    }

    /// Returns whether the application is a copy that was never filled, or whose data was erased.
    pub(super) fn is_empty_copy(&self) -> bool {
        let is_filled = self
            .data
            .node
            .as_ref()
            .is_some_and(|data| data.active.generation > 0);
        self.is_copy() && (!is_filled || self.lacks_current_disk())
    }

    pub(super) fn stop_empty_copy(&mut self, changes: &mut Changes) {
        if !self.is_empty_copy() || self.data.operation.is_some() || *self.state.phase() == Phase::Empty {
            return;
        }
        let reason = format!(
            "the copy has no data, because its refill was interrupted or production needed the disk space; run \
             `vagga deploy --on {}` without --keep-data",
            self.input.name
        );
        changes.jobs.push(JobChange::Cancel(RunSelection::All));
        if matches!(self.state.phase(), Phase::Preparing { .. }) {
            changes
                .rollout
                .push(RolloutChange::FailPreparation(reason.clone()));
        }
        self.effects.error(None, reason);
    }

    pub fn copy_status(&self) -> Option<CopyStatus> {
        Some(CopyStatus {
            parent: self.settings.copy_of.clone()?,
            newest_upload: self.input.versions.last().cloned(),
        })
    }
}
