//! Extracts the input of one application's step from the scheduler's input.

use std::collections::BTreeMap;

use serde_json::Value;
use verwalter_model::application::data::OPERATION_ACTION;
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::application::status::STATE_KEY;
use verwalter_model::application::variables::NETWORK_ROLE;

use super::SchedulerRun;
use super::stored::networks;
use crate::json::{decode, fields, items};
use crate::placement::{ClusterNode, Resource};
use crate::releases::input::{NodeAction, ObservedNode, StepInput};

impl SchedulerRun<'_> {
    /// Leaves out `previous`, which an idle application does not need.
    pub(super) fn step_input(&self, name: &str) -> Result<StepInput, String> {
        let used = &networks(self.parent)[name];
        let (input, cluster) = (self.input, &self.placer.cluster);
        let settings: Option<ApplicationSettings> = decode(&input["applications"][name])?;
        let copy_of = settings.as_ref().and_then(|settings| settings.copy_of.as_deref());
        let mut step = StepInput {
            name: name.into(),
            now: cluster.now,
            leader_id: cluster.leader_id.clone(),
            are_sandboxes_unknown: input["applications_unknown"] == true,
            is_network_claimed: settings.is_none()
                && !used.is_null()
                && items(&input["applications"])
                    .any(|other| other["network"] == used["network"] || other["bridge"] == used["bridge"]),
            is_replicated: cluster.is_replicated,
            members: self.members.clone(),
            ..StepInput::default()
        };
        if let Some(parent) = copy_of {
            step.parent_network = decode(&networks(self.parent)[parent])?;
        }
        for (host, node) in &cluster.nodes {
            step.nodes
                .insert(host.clone(), self.observe_node(name, host, node));
        }
        for (image, fractions) in fields(&input["images"]) {
            let is_owner = |owner: &str| {
                image
                    .strip_prefix(owner)
                    .is_some_and(|rest| rest.starts_with('.'))
            };
            if is_owner(name) || copy_of.is_some_and(is_owner) {
                step.images.insert(image.clone(), decode(fractions)?);
            }
        }
        for action in cluster.actions.iter().filter(|action| action["role"] == name) {
            let text = |key: &str| action[key].as_str().map(String::from);
            step.actions.push(NodeAction {
                action: text("action").unwrap_or_default(),
                host: text("host").unwrap_or_default(),
                version: text("version"),
                volumes: text("volumes"),
                request: text("request"),
            });
        }
        let state = &self.parent[STATE_KEY]["applications"][name];
        self.add_releases(&mut step, &state["retained"]["records"]["candidate"])?;
        Ok(StepInput { settings, ..step })
    }

    /// `retained` is the newest release from before a removal of the application.
    fn add_releases(&self, step: &mut StepInput, retained: &Value) -> Result<(), String> {
        let runtime = fields(&self.input["runtime"][&step.name]);
        let mut releases = Vec::from_iter(runtime.filter(|(_, release)| !release["processes"].is_null()));
        releases.sort_by_cached_key(|(version, _)| {
            // A release from a file in `runtime/` has no sequence number.
            let numbers = version
                .split(|c: char| !c.is_ascii_digit())
                .filter_map(|digits| digits.parse::<u64>().ok());
            (
                self.input["releases"][&step.name][*version]["sequence"].as_u64(),
                Vec::from_iter(numbers),
            )
        });
        // A restore can return to any release.
        let needs_all = step
            .actions
            .iter()
            .any(|action| action.action == OPERATION_ACTION);
        for (index, &(version, release)) in releases.iter().enumerate() {
            step.versions.push(version.clone());
            if let Some(commit) = release["commit"].as_str() {
                let suffix = if release["dirty"] == true { "-dirty" } else { "" };
                step.commits.insert(version.clone(), format!("{commit}{suffix}"));
            }
            if needs_all || index + 1 == releases.len() || retained == version {
                step.uploaded.insert(version.clone(), decode(release)?);
            }
        }
        Ok(())
    }

    fn observe_node(&self, name: &str, host: &str, node: &ClusterNode) -> ObservedNode {
        fn own<T: Clone + Default>(by_application: &BTreeMap<String, T>, name: &str) -> T {
            by_application.get(name).cloned().unwrap_or_default()
        }
        let is_drained = self.placer.is_drained(host);
        let Some(allocatable) = self.placer.capacity.allocatable.get(host) else {
            return ObservedNode {
                is_drained,
                ..ObservedNode::default()
            };
        };
        let report = &node.applications;
        let has_network_role = !self.input["parents"][0]["nodes"][host]["roles"][NETWORK_ROLE].is_null();
        ObservedNode {
            id: node.id.clone(),
            is_up: true,
            is_drained,
            is_applied: node.has_applied(name),
            is_network_applied: has_network_role && node.has_confirmed(NETWORK_ROLE),
            has_network_errors: node
                .role_errors
                .iter()
                .any(|errors| errors.contains_key(NETWORK_ROLE)),
            has_reported: report.services.is_some(),
            errors: self.count_errors(name, node),
            has_crash_loop: node
                .instances
                .get(name)
                .is_some_and(|instances| instances.crashing > 0),
            memory_mib: allocatable.get(&Resource::Memory).copied(),
            services: report
                .services
                .as_ref()
                .map(|services| own(services, name))
                .unwrap_or_default(),
            pending_checks: own(&report.pending_checks, name),
            jobs: own(&report.jobs, name),
            data: report.data_directories.get(name).cloned(),
            requests: own(&report.requests, name),
        }
    }

    /// Until a node's report has reached the leader, only its total over all roles is known.
    fn count_errors(&self, name: &str, node: &ClusterNode) -> u32 {
        let Some(by_role) = &node.role_errors else {
            return node.errors;
        };
        // A role may run in a sandbox with another name, so a sandbox that matches no role counts for it.
        let is_unmatched = |sandbox: &str| {
            !node.instances.contains_key(name)
                && node.instances.contains_key(sandbox)
                && items(&self.input["parents"][0]["nodes"]).all(|node| node["roles"][sandbox].is_null())
        };
        let own = by_role
            .iter()
            .filter(|(role, _)| *role == name || is_unmatched(role));
        own.map(|(_, errors)| errors).sum()
    }
}
