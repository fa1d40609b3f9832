//! Tracks the health of each role (application) on a node separately, so that one failing role does not delay
//! or roll back the rollout of another role.

use std::collections::{BTreeMap, BTreeSet};

use serde_derive::{Deserialize, Serialize};

use super::{InstancesByRole, instance_problems};

/// A node's progress in applying its roles (applications). This is part of the health report at
/// `/v1/instances`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleApplyProgress {
    /// The roles (applications) for which the last attempt to render or remove them failed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub failed: BTreeSet<String>,
    /// Present while the node has applied only a part of its schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partial: Option<PartiallyAppliedSchedule>,
}

/// Identifies a schedule that a node has applied only partly, and lists the roles that are not applied yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartiallyAppliedSchedule {
    /// Hash of the schedule.
    pub hash: String,
    /// The roles (applications) that are not applied yet: they are waiting, being rendered, being removed or
    /// failing.
    pub unapplied: BTreeSet<String>,
}

/// The health of each role (application) on one node, as it appears in the scheduler's input. Both fields are
/// absent until the node has reported.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct NodeRoleHealthFields {
    /// The number of errors of each role (application). A failure to render the role's templates counts as
    /// one error. Each service with unhealthy instances also counts as one error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role_errors: Option<BTreeMap<String, u32>>,
    /// The roles (applications) of the newest schedule that the node has not applied yet. If this field is
    /// present, the node has applied all other roles.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unapplied_roles: Option<BTreeMap<String, bool>>,
}

impl NodeRoleHealthFields {
    /// Computes the health of each role on a node.
    ///
    /// `newest_schedule` is the hash of the schedule that the scheduler continues from. If the node's list of
    /// unapplied roles refers to a different schedule, that list is ignored.
    pub fn new(
        progress: &RoleApplyProgress,
        services: &InstancesByRole,
        newest_schedule: Option<&str>,
    ) -> NodeRoleHealthFields {
        let mut role_errors = BTreeMap::new();
        let unhealthy = instance_problems("", services).map(|problem| problem.role);
        for role in progress.failed.iter().cloned().chain(unhealthy) {
            *role_errors.entry(role).or_default() += 1;
        }
        let current = progress
            .partial
            .as_ref()
            .filter(|partial| newest_schedule == Some(&partial.hash));
        NodeRoleHealthFields {
            role_errors: Some(role_errors),
            unapplied_roles: current.map(|partial| {
                partial
                    .unapplied
                    .iter()
                    .map(|role| (role.clone(), true))
                    .collect()
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::instances::ServiceInstanceStatus;

    #[test]
    fn errors_are_counted_per_role_and_progress_counts_only_for_the_newest_schedule() {
        let crashing = vec![ServiceInstanceStatus {
            crashes: true,
            ..ServiceInstanceStatus::default()
        }];
        let services = InstancesByRole::from([
            ("staging".into(), BTreeMap::from([("web".into(), crashing)])),
            (
                "shop".into(),
                BTreeMap::from([("web".into(), vec![ServiceInstanceStatus::default()])]),
            ),
        ]);
        let progress = RoleApplyProgress {
            failed: ["staging".into()].into(),
            partial: Some(PartiallyAppliedSchedule {
                hash: "new".into(),
                unapplied: ["staging".into()].into(),
            }),
        };
        assert_eq!(
            json!(NodeRoleHealthFields::new(&progress, &services, Some("new"))),
            json!({"role_errors": {"staging": 2}, "unapplied_roles": {"staging": true}})
        );
        assert_eq!(
            json!(NodeRoleHealthFields::new(&progress, &services, Some("newer"))),
            json!({"role_errors": {"staging": 2}})
        );
    }
}
