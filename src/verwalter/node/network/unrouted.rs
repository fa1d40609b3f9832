//! Confirms to lithos which stopping instances get no new connections, so that their drain can end early.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use common::metrics::instance::ServiceInstancePhase;
use common::metrics::instance_files::{UnroutedInstances, publish_unrouted, read_unrouted};
use verwalter_model::instances::state::ReportedInstancePhase;
use verwalter_model::instances::{InstancesByRole, ServiceInstanceStatus};

use super::load_balancer::select_backends;
use super::topology::NetworkTopology;

pub struct UnroutedPublisher {
    metrics_prefix: PathBuf,
    published: UnroutedInstances,
    /// Whether the kernel has the rules of the latest update.
    is_loaded: bool,
}

impl UnroutedPublisher {
    pub fn new(metrics_prefix: &Path) -> UnroutedPublisher {
        UnroutedPublisher {
            metrics_prefix: metrics_prefix.into(),
            published: read_unrouted(metrics_prefix),
            is_loaded: false,
        }
    }

    pub fn mark_loaded(&mut self) {
        self.is_loaded = true;
    }

    /// `needs_update` is set if the rules that omit `instances` differ from those of the latest update.
    pub fn publish(&mut self, mut instances: UnroutedInstances, needs_update: bool) {
        self.is_loaded &= !needs_update;
        if !self.is_loaded {
            instances.retain(|name| self.published.contains(name));
        }
        // After an error, the instances wait for their whole drain timeout.
        if instances != self.published && publish_unrouted(&self.metrics_prefix, &instances).is_ok() {
            self.published = instances;
        }
    }
}

/// Returns the stopping instances that the rules for `states` omit.
pub fn unrouted_instances(topology: &NetworkTopology, states: &InstancesByRole) -> UnroutedInstances {
    let mut names = UnroutedInstances::new();
    for (application, _, network) in topology.networks() {
        for (name, states) in states.get(application).into_iter().flatten() {
            let local = network
                .services
                .get(name)
                .and_then(|service| service.nodes.get(topology.node()));
            let numbers = local
                .into_iter()
                .flat_map(|local| unrouted_numbers(&local.instances, states));
            names.extend(numbers.map(|number| format!("{application}/{name}.{number}")));
        }
    }
    names
}

fn unrouted_numbers(addresses: &[Ipv4Addr], states: &[ServiceInstanceStatus]) -> Vec<u32> {
    let selected = select_backends(addresses, states);
    let unrouted = states.iter().filter(|status| {
        status.state == ReportedInstancePhase::Reported(ServiceInstancePhase::Stopping)
            && addresses
                .get(status.number as usize)
                .is_some_and(|address| !selected.contains(address))
    });
    unrouted.map(|status| status.number).collect()
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn a_stopping_instance_stays_routed_until_another_one_is_ready() {
        let addresses = [2, 3].map(|byte| Ipv4Addr::new(10, 201, 1, byte));
        for (other, expected) in [("starting", vec![]), ("ready", vec![0])] {
            let states = [(0, "stopping"), (1, other)].map(|(number, state)| ServiceInstanceStatus {
                number,
                state: state.to_string().into(),
                ..ServiceInstanceStatus::default()
            });
            assert_eq!(unrouted_numbers(&addresses, &states), expected);
        }
    }

    #[test]
    fn an_instance_is_listed_only_while_the_kernel_omits_it() {
        let dir = TestTempDir::new();
        let prefix = dir.0.join("metrics");
        let mut publisher = UnroutedPublisher::new(&prefix);
        let web = UnroutedInstances::from(["shop/web.0".into()]);
        publisher.mark_loaded();
        for needs_update in [true, false] {
            publisher.publish(web.clone(), needs_update);
            assert!(read_unrouted(&prefix).is_empty());
        }
        publisher.mark_loaded();
        publisher.publish(web.clone(), false);
        assert_eq!(read_unrouted(&prefix), web);
        publisher.publish(UnroutedInstances::new(), true);
        assert!(read_unrouted(&prefix).is_empty());
    }
}
