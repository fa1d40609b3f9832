//! Counts the instances that run in a simulated cluster, and checks them against `never` conditions.

use std::collections::BTreeSet;
use std::rc::Rc;

use serde_json::{Map, Value, json};
use verwalter_model::schedule::diff::sanitize_for_terminal;
use verwalter_model::schedule::roles;

use super::{SimulatedCluster, SimulatedNode};

impl SimulatedCluster {
    /// Counts `target` across the running nodes. If `target` is an application, written as `ROLE`, the result
    /// is the number of nodes that run it. If it is a service, written as `ROLE/DAEMON`, the result is the
    /// number of its instances. A suffix `@NODE` restricts the count to one node.
    pub fn count(&self, target: &str) -> u64 {
        let (target, node_filter) = self.split_node_suffix(target);
        self.active_schedules_by_node()
            .filter(|(name, _)| node_filter.is_none_or(|node_filter| node_filter == *name))
            .map(|(name, data)| scheduled_count(data, name, target))
            .sum()
    }

    /// Splits `target`, such as `shop/web@alpha`, into the application or service and the optional node name
    /// after the `@`.
    fn split_node_suffix<'a>(&self, target: &'a str) -> (&'a str, Option<&'a str>) {
        match target.rsplit_once('@') {
            Some((target, name)) if self.nodes.iter().any(|node| node.name == name) => (target, Some(name)),
            _ => (target, None),
        }
    }

    /// Fails if the condition of one of the script's `never` statements is true at this moment.
    ///
    /// Instances that a node is still stopping count as running. Nodes that have restarted and not yet
    /// received a schedule from a leader are ignored.
    pub(super) fn check_forbidden_conditions(&self) -> Result<(), String> {
        let max_instances = |node: &SimulatedNode, target: &str| {
            let schedules = node.schedule.iter().chain(&node.draining_schedules);
            schedules
                .map(|schedule| scheduled_count(schedule.data(), &node.name, target))
                .max()
        };
        for condition in &self.forbidden_conditions {
            let (target, node_filter) = self.split_node_suffix(&condition.target);
            let scheduled_nodes = self
                .nodes
                .iter()
                .filter(|node| node.is_up && node.has_received_schedule)
                .filter(|node| node_filter.is_none_or(|node_filter| node_filter == node.name));
            let actual = scheduled_nodes
                .filter_map(|node| max_instances(node, target))
                .sum();
            if condition.holds(actual) {
                return Err(format!("{} is temporarily {actual}", condition.target));
            }
        }
        Ok(())
    }

    /// Returns the data of each schedule that a running node has. Most nodes share one schedule.
    fn active_schedules(&self) -> impl Iterator<Item = &Map<String, Value>> {
        let running_nodes = self.nodes.iter().filter(|node| node.is_up);
        let mut seen = BTreeSet::new();
        running_nodes
            .filter_map(|node| node.schedule.as_ref())
            .filter(move |schedule| seen.insert(Rc::as_ptr(schedule)))
            .map(|schedule| schedule.data())
    }

    /// Returns a warning if the schedule of a running node is malformed, so that parts of it are ignored.
    pub fn structure_warning(&self) -> Option<String> {
        self.active_schedules().find_map(roles::structure_warning)
    }

    /// Returns the problems that the active schedules report, one line each.
    pub fn problems(&self) -> BTreeSet<String> {
        self.active_schedules()
            .flat_map(roles::problems)
            .map(|(subject, reason)| {
                format!("! {}\n", sanitize_for_terminal(&format!("{subject}: {reason}")))
            })
            .collect()
    }

    /// Returns the roles (applications) that are active on each running node, in the format of a schedule.
    pub fn active_schedule(&self) -> Map<String, Value> {
        let node_entry = |(name, data): (&str, &Map<String, Value>)| {
            (
                name.to_string(),
                json!({ "roles": roles::roles_for_node(data, name, "") }),
            )
        };
        let nodes: Map<String, Value> = self.active_schedules_by_node().map(node_entry).collect();
        Map::from_iter([("nodes".into(), nodes.into())])
    }

    /// Returns the name and the active schedule of each running node.
    fn active_schedules_by_node(&self) -> impl Iterator<Item = (&str, &Map<String, Value>)> {
        let running_nodes = self.nodes.iter().filter(|node| node.is_up);
        running_nodes.filter_map(|node| Some((node.name.as_str(), node.schedule.as_ref()?.data())))
    }
}

/// Counts `target` in the part of the schedule for `node`. If `target` is an application, written as `ROLE`,
/// the result is 1 if the node runs it and 0 otherwise. If it is a service, written as `ROLE/DAEMON`, the
/// result is the number of its instances.
fn scheduled_count(schedule: &Map<String, Value>, node: &str, target: &str) -> u64 {
    let (role, daemon) = target
        .split_once('/')
        .map_or((target, None), |(role, daemon)| (role, Some(daemon)));
    let Some((_, role)) = roles::on_node(schedule, node).find(|(name, _)| *name == role) else {
        return 0;
    };
    let Some(daemon) = daemon else {
        return 1;
    };
    let daemon = role.get("daemons").and_then(|daemons| daemons.get(daemon));
    daemon.map_or(0, |daemon| {
        daemon.get("instances").and_then(Value::as_u64).unwrap_or(1)
    })
}
