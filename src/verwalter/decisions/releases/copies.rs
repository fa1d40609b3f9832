//! The differences between a copy and other applications. Only a deployment's refill gives a copy its data, together
//! with an *inherited* release of its parent. The copy runs nothing while that data is missing.

use std::collections::BTreeMap;

use verwalter_model::application::status::CopyStatus;
use verwalter_model::application::variables::NetworkService;
use verwalter_model::application::verdict::FailureCause;

use super::state::Phase;
use super::ReleaseMachine;

impl ReleaseMachine<'_> {
    pub(super) fn is_copy(&self) -> bool {
        self.settings.copy_of.is_some()
    }

    /// Returns whether the application is a copy that was never filled, or whose data was erased.
    pub(super) fn is_empty_copy(&self) -> bool {
        let is_filled = self
            .records
            .data
            .as_ref()
            .is_some_and(|data| data.active.generation > 0);
        self.is_copy() && (!is_filled || self.lacks_current_disk())
    }

    pub(super) fn stop_empty_copy(&mut self) {
        self.records.is_copy = self.is_copy();
        if !self.is_empty_copy() || self.records.data_operation.is_some() || self.state.phase == Phase::Empty
        {
            return;
        }
        let reason = format!(
            "the copy has no data, because its refill was interrupted or production needed the disk space; run \
             `vagga deploy --on {}` without --keep-data",
            self.input.name
        );
        self.cancel_runs(|_, _| true);
        if matches!(self.state.phase, Phase::Preparing { .. }) {
            self.fail_preparation(FailureCause::Preparation {
                problem: reason.clone(),
            });
        }
        self.effects.error(None, reason);
    }

    /// Adds the parent's public services that the copy lacks. Caddy's configuration then stays the same when the copy
    /// gets its first release, so that production is not reloaded.
    pub(super) fn add_parent_services(&self, services: &mut BTreeMap<String, NetworkService>) {
        let Some(parent) = &self.input.parent_network else {
            return;
        };
        for (name, service) in &parent.services {
            if self.state.running.is_empty() && parent.domains.values().any(|public| public == name) {
                services.entry(name.clone()).or_insert(NetworkService {
                    nodes: BTreeMap::new(),
                    rollout: None,
                    ..service.clone()
                });
            }
        }
    }

    /// Returns the service that a domain with the setting `wanted` will have once the copy runs its parent's release.
    pub(super) fn parent_service(&self, wanted: &str) -> Option<String> {
        let routes = &self.input.parent_network.as_ref()?.domains;
        let matches = |(route, service): &(&String, &String)| match wanted {
            "" => !route.contains('/'),
            _ => *service == wanted,
        };
        Some(routes.iter().find(matches)?.1.clone()).filter(|_| self.state.running.is_empty())
    }

    pub(super) fn copy_status(&self) -> Option<CopyStatus> {
        Some(CopyStatus {
            parent: self.settings.copy_of.clone()?,
            newest_upload: self.input.versions.last().cloned(),
        })
    }
}
