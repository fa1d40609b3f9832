//! Builds the application's part of the role that configures the private network and the proxy on every node.

use std::collections::BTreeMap;
use std::time::Duration;

use common::application::process::{HTTPS_PORT, ReleaseProcessKind};
use common::application::replicas::replica_name;
use common::lithos_config::ConfiguredProcessKind;
use sys::time::UnixTime;
use verwalter_model::application::published_ports::PublishedPort;
use verwalter_model::application::variables::{
    ApplicationNetwork, NetworkService, ServiceInstancesOnNode, ServiceRollout,
};

use super::NetworkStep;
use crate::releases::output::NodeRole;
use crate::releases::process::ScheduledRelease;
use crate::releases::rollout::Phase;
use crate::releases::{ApplicationView, period_start};

/// A node keeps forwarding a service's address for this long after its last instance there was unscheduled.
const FORWARDING_GRACE_PERIOD: Duration = Duration::from_secs(10);

impl ApplicationView<'_, '_> {
    /// Returns the service of each alias. A name that another service takes over moves when that service is scheduled.
    pub fn service_aliases(&self) -> BTreeMap<String, String> {
        let (state, records) = (self.state, self.rollout);
        let versions = [state.candidate(), state.running(), state.target()];
        let all = versions.into_iter().flat_map(|version| records.release(version));
        let candidates = records.release(state.candidate()).iter();
        let early = candidates.filter(|(name, _)| records.starts_early(name));
        let mut aliases = BTreeMap::new();
        for (name, service) in all
            .chain(early)
            .filter(|(_, process)| process.is_active_service() || process.is_stopped)
        {
            aliases.remove(name);
            aliases.extend(service.spec.aliases().map(|alias| (alias.clone(), name.clone())));
        }
        aliases
    }

    fn proxy_ports(&self, version: &str) -> Vec<PublishedPort> {
        let mut ports = Vec::new();
        for (name, service) in self.rollout.release(version) {
            let own = PublishedPort::of_proxy(name, &service.spec).into_iter();
            ports.extend(Vec::from_iter(own.filter(|port| !port.conflicts_with(&ports))));
        }
        ports
    }

    /// Returns the ports of the application's own proxy, or `None` if Caddy gets the requests. Caddy keeps serving a
    /// release that was planned for it.
    pub fn own_proxy_ports(&self) -> Option<Vec<PublishedPort>> {
        let version = self.settings.own_proxy.then(|| self.state.target())?;
        Some(self.proxy_ports(version)).filter(|ports| version.is_empty() || !ports.is_empty())
    }

    pub fn serves_tls(&self, version: &str) -> bool {
        self.proxy_ports(version)
            .iter()
            .any(|port| port.name() == HTTPS_PORT)
    }
}

impl NetworkStep<'_> {
    pub fn build_network(
        &mut self,
        roles: &BTreeMap<String, NodeRole>,
    ) -> Result<ApplicationNetwork, String> {
        let mut services = BTreeMap::new();
        // The running release comes last, so its port takes precedence.
        for version in [self.state.candidate(), self.state.target(), self.state.running()] {
            for (name, process) in self
                .rollout
                .release(version)
                .iter()
                .filter(|(_, process)| process.is_active_service() || process.is_stopped)
            {
                let service = services.entry(name.clone()).or_insert(NetworkService {
                    address: [0; 4].into(),
                    port: None,
                    stops_first: false,
                    nodes: BTreeMap::new(),
                    rollout: None,
                });
                service.port = process.spec.port;
                service.stops_first |= process.spec.stops_first;
            }
        }
        self.add_parent_services(&mut services);
        let domains = self.route_domains();
        let draining = std::mem::take(&mut self.network.draining);
        for (name, service) in &mut services {
            service.address = self.allocate_service_address(name)?;
            service.stops_first |= roles
                .values()
                .filter_map(|role| role.entries.get(name))
                .any(|entry| entry.stops_first);
            service.nodes = self.route_service(name, roles, &draining)?;
            if !service.stops_first && domains.values().any(|public| public == name) {
                service.rollout = self.service_rollout(name, service);
            }
        }
        self.add_replica_names(&mut services)?;
        self.report_closed_entrances(&services);
        let proxy_ports = self.view().own_proxy_ports();
        Ok(ApplicationNetwork {
            has_own_proxy: proxy_ports.is_some(),
            is_copy: self.settings.copy_of.is_some(),
            network: self.settings.network.clone(),
            bridge: self.settings.bridge.clone(),
            services,
            domains,
            ports: [self.settings.ports.clone(), proxy_ports.unwrap_or_default()].concat(),
            withheld_ports: Vec::new(),
            maintenance: self.settings.maintenance.clone(),
            sites: self.settings.sites.clone(),
            host_ports: self.settings.host_ports.clone(),
            isolation: self.isolation_rules(),
        })
    }

    /// Adds a service with a single instance for each replica. The nodes forward to that instance whether or not
    /// it is ready, and the address stays the same when the replica's node is replaced.
    fn add_replica_names(&mut self, services: &mut BTreeMap<String, NetworkService>) -> Result<(), String> {
        let replicated = services
            .iter()
            .filter(|(name, _)| self.view().is_replicated_service(name));
        for (name, service) in
            Vec::from_iter(replicated.map(|(name, service)| (name.clone(), service.clone())))
        {
            for number in 0..self.view().replica_count() {
                let (own_name, mut replica) = (replica_name(&name, number), service.clone());
                replica.address = self.allocate_service_address(&own_name)?;
                replica
                    .nodes
                    .retain(|host, _| self.data.replicas().any(|assigned| assigned == (number, host)));
                for (host, node) in &mut replica.nodes {
                    node.address = self.allocate_addresses(host, &format!("{name}:replica"), 1)?[0];
                    node.weight = 1;
                }
                services.insert(own_name, replica);
            }
        }
        Ok(())
    }

    /// The result outlasts the rollout until the last old instance has stopped.
    fn service_rollout(&self, name: &str, service: &NetworkService) -> Option<ServiceRollout> {
        let network = self.input.previous.network.as_ref()?;
        let previous = network.services.get(name)?.rollout.clone();
        if let Some(rollout) = self.state.rollout().filter(|_| !self.state.running().is_empty()) {
            let new = ServiceRollout {
                version: rollout.to.clone(),
                started_at: self.now,
            };
            return previous
                .filter(|previous| previous.version == new.version)
                .or(Some(new));
        }
        let mut counts = service
            .nodes
            .keys()
            .filter_map(|host| self.input.instance_counts(host, name));
        let is_mixed = *self.state.phase() == Phase::Stabilizing || counts.any(|counts| counts.stopping > 0);
        previous.filter(|_| is_mixed)
    }

    /// Reports the settings that keep visitors from a running release.
    fn report_closed_entrances(&mut self, services: &BTreeMap<String, NetworkService>) {
        if self.settings.maintenance.is_some() {
            let name = &self.input.name;
            self.effects.warn(
                None,
                format!("visitors get the maintenance page; end it with `verwalter maintenance {name} off`"),
            );
        }
        let (name, version) = (&self.input.name, self.state.target());
        if !version.is_empty()
            && self.settings.copy_of.is_none()
            && self.settings.own_proxy == self.view().proxy_ports(version).is_empty()
        {
            let plan = if self.settings.own_proxy {
                "Caddy"
            } else {
                "its own proxy"
            };
            let text = format!(
                "{version} was planned for {plan}, but `own-proxy` has changed; run `vagga deploy --on {name}`"
            );
            self.effects.warn(None, text);
        }
        for port in &self.settings.ports {
            if !self.state.running().is_empty() && !services.contains_key(&port.service) {
                let (name, service) = (port.name(), &port.service);
                self.effects.error(None, format!("cannot publish port {name}: the release has no service {service}; correct `ports` in the sandbox"));
            }
        }
    }

    fn route_service(
        &mut self,
        name: &str,
        roles: &BTreeMap<String, NodeRole>,
        draining: &BTreeMap<String, UnixTime>,
    ) -> Result<BTreeMap<String, ServiceInstancesOnNode>, String> {
        let input = self.input;
        let previous = input
            .previous
            .network
            .as_ref()
            .and_then(|network| Some(&network.services.get(name)?.nodes));
        let mut nodes = BTreeMap::new();
        for (host, role) in roles {
            let Some(entry) = role
                .entries
                .get(name)
                .filter(|entry| entry.kind == ConfiguredProcessKind::Daemon)
            else {
                continue;
            };
            let last_weight = || Some(input.node_if_up(host).and(previous)?.get(host)?.weight);
            let ready = input
                .instance_counts(host, name)
                .map(|counts| counts.ready)
                .or_else(last_weight);
            let serving = self
                .network
                .placements
                .get(name)
                .and_then(|placement| placement.serving.get(host).copied());
            let node = ServiceInstancesOnNode {
                address: self.allocate_addresses(host, &format!("{name}:forward"), 1)?[0],
                weight: ready.min(serving).unwrap_or_default(),
                instances: entry.addresses.clone(),
                is_replaced: !role.daemons.contains_key(name),
            };
            nodes.insert(host.clone(), node);
        }
        for (host, node) in previous.into_iter().flatten() {
            if nodes.contains_key(host)
                || input.node_if_up(host).is_none()
                || !self.network.connected.contains_key(host)
            {
                continue;
            }
            let key = format!("{name}/{host}");
            let since = period_start(draining.get(&key).copied(), self.now);
            if !self.clock.has_elapsed(since, FORWARDING_GRACE_PERIOD) {
                nodes.insert(
                    host.clone(),
                    ServiceInstancesOnNode {
                        weight: 0,
                        ..node.clone()
                    },
                );
                self.network.draining.insert(key, since);
            }
        }
        Ok(nodes)
    }

    /// Returns the service of each domain, or an empty name. The running release takes precedence.
    fn route_domains(&mut self) -> BTreeMap<String, String> {
        let mut domains = BTreeMap::new();
        for (domain, wanted) in &self.settings.domains {
            let find = |version| domain_service(self.rollout.release(version), wanted);
            let service =
                find(self.state.running()).or_else(|problem| find(self.state.target()).or(Err(problem)));
            if let (Err(problem), false) = (&service, self.state.running().is_empty()) {
                self.effects
                    .error(None, format!("cannot serve {domain}: {problem}"));
            }
            domains.insert(
                domain.clone(),
                service
                    .ok()
                    .or_else(|| self.parent_service(wanted))
                    .unwrap_or_default(),
            );
        }
        domains
    }

    /// Adds the parent's public services that the copy lacks. Caddy's configuration then stays the same when the copy
    /// gets its first release, so that production is not reloaded.
    fn add_parent_services(&self, services: &mut BTreeMap<String, NetworkService>) {
        let Some(parent) = &self.input.parent_network else {
            return;
        };
        for (name, service) in &parent.services {
            if self.state.running().is_empty() && parent.domains.values().any(|public| public == name) {
                services.entry(name.clone()).or_insert(NetworkService {
                    nodes: BTreeMap::new(),
                    rollout: None,
                    ..service.clone()
                });
            }
        }
    }

    /// Returns the service that a domain with the setting `wanted` will have once the copy runs its parent's release.
    fn parent_service(&self, wanted: &str) -> Option<String> {
        let routes = &self.input.parent_network.as_ref()?.domains;
        let matches = |(route, service): &(&String, &String)| match wanted {
            "" => !route.contains('/'),
            _ => *service == wanted,
        };
        let (_, service) = routes.iter().find(matches)?;
        self.state.running().is_empty().then(|| service.clone())
    }
}

pub fn domain_service(release: &ScheduledRelease, wanted: &str) -> Result<String, String> {
    let matching = release.iter().filter(|(name, process)| {
        process.spec.kind == ReleaseProcessKind::Service
            && (*name == wanted || wanted.is_empty() && process.spec.is_web)
    });
    let names = Vec::from_iter(matching.map(|(name, _)| &**name));
    Err(match names[..] {
        [name] if release[name].spec.port.is_some() => return Ok(name.into()),
        [name] => format!("service {name} has no port; add it to `ports` in the deploy file"),
        [] if wanted.is_empty() => "the release has no web service with a known port; add `ports: {SERVICE: PORT}` to the deploy file".into(),
        [] => format!("the release has no service {wanted}; correct `domains` in the sandbox"),
        _ => format!("the release has several web services ({}); name the service under `domains` in the sandbox", names.join(", ")),
    })
}
