//! Tracks the memory and the CPUs that instances have reserved. Only the placement of new instances depends on them.

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};

use super::InstanceCounts;
use super::cluster::ClusterState;

/// Fractions of CPUs do not add up exactly.
const TOLERANCE: f64 = 1e-6;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Resource {
    Cpus,
    /// In MiB.
    Memory,
}

pub type Resources = BTreeMap<Resource, f64>;

impl Resource {
    pub fn describe(self, amount: f64) -> String {
        match self {
            Resource::Cpus => format!("{} CPUs", round(amount)),
            Resource::Memory => format!("{} MiB of memory", round(amount)),
        }
    }
}

fn round(amount: f64) -> f64 {
    (amount * 1e6).round() / 1e6
}

#[derive(Debug, Default)]
pub struct Capacity {
    /// The resources that each reachable node has for instances. A resource that it does not report is unlimited.
    pub allocatable: BTreeMap<String, Resources>,
    used: BTreeMap<String, Resources>,
    /// The needs of one instance and the placement, by `ROLE/SERVICE`.
    reservations: BTreeMap<String, (Resources, InstanceCounts)>,
}

impl Capacity {
    /// Each node keeps `system_reserve` for itself. The running instances keep their reservations until they are placed
    /// again, so a service that comes earlier in the run cannot take them.
    pub fn new(cluster: &ClusterState, system_reserve: &Resources) -> Capacity {
        let mut capacity = Capacity::default();
        for (host, node) in cluster.up_nodes() {
            let allocatable = capacity.allocatable.entry(host.clone()).or_default();
            for (resource, total) in [(Resource::Cpus, node.cpus), (Resource::Memory, node.memory)] {
                allocatable.extend(
                    total.map(|total| (resource, total - system_reserve.get(&resource).unwrap_or(&0.0))),
                );
            }
        }
        for (key, needs) in &cluster.parent.records.needs {
            let placed = cluster.parent.instances.get(key).cloned();
            capacity.reserve(key, needs.clone(), placed.unwrap_or_default());
        }
        capacity
    }

    pub fn reserve(&mut self, key: &str, needs: Resources, placed: InstanceCounts) {
        self.add_usage(&needs, &placed, 1.0);
        self.reservations.insert(key.into(), (needs, placed));
    }

    pub fn release(&mut self, key: &str) {
        if let Some((needs, placed)) = self.reservations.remove(key) {
            self.add_usage(&needs, &placed, -1.0);
        }
    }

    fn add_usage(&mut self, needs: &Resources, placed: &InstanceCounts, sign: f64) {
        for (resource, amount) in needs {
            for (host, count) in placed {
                let used = self.used.entry(host.clone()).or_default();
                *used.entry(*resource).or_default() += sign * f64::from(*count) * amount;
            }
        }
    }

    /// Returns the number of instances with these `needs` that fit into the free resources of a node.
    pub fn fitting_instances(&self, host: &str, needs: &Resources) -> u32 {
        let limits = needs
            .iter()
            .filter(|(_, amount)| **amount > 0.0)
            .filter_map(|(resource, amount)| {
                let used = self.used.get(host).and_then(|used| used.get(resource));
                let free = self.allocatable.get(host)?.get(resource)? - used.unwrap_or(&0.0);
                Some((free / amount + TOLERANCE) as u32)
            });
        limits.min().unwrap_or(u32::MAX)
    }

    /// Returns a problem for each node whose instances need more than it has.
    pub fn overcommitted_nodes(&self) -> BTreeMap<String, String> {
        let mut problems = BTreeMap::new();
        for (host, allocatable) in &self.allocatable {
            for (resource, total) in allocatable {
                let used = self.used.get(host).and_then(|used| used.get(resource));
                if let Some(used) = used.filter(|used| **used > total + TOLERANCE) {
                    let text = format!(
                        "overcommitted: its instances need {}, but the node has {}; run `verwalter balance`",
                        resource.describe(*used),
                        round(*total)
                    );
                    problems.insert(host.clone(), text);
                }
            }
        }
        problems
    }
}
