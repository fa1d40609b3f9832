//! Networking for service groups in which services have their own network namespaces, or run in the namespace
//! of the network bridge (`!BridgeCommand`). This module determines the namespaces and the name resolution
//! files of each service.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, OwnedFd};

use common::application::process::are_separated;
use common::container::plan::FileOwnerOverride;
use common::container::{BindMountSource, MountOperation};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::ids::ContainerIdMaps;
use vagga_project::config::{ServiceCommandConfig, ServiceSpec};
use vagga_project::container::hosts;

use crate::network::dns_server::{ServiceDnsServer, settings_entries};
use crate::network::forward::PublishedPorts;
use crate::network::gateway::{GatewayNamespaces, NetworkGateway};
use crate::network::namespaces::JoinableNetworkNamespaces;
use crate::network::outbound::{DNS_FORWARDER, HOST_LOOPBACK_ALIAS, UserModeNetworkProgram};
use crate::network::setup::ServiceGroupNamespaces;
use crate::network::steps::HOST_ADDRESS;
use crate::network::topology::{NetworkedService, ServiceNetworkTopology, validate_service};
use crate::network::{BRIDGE_INFO_DIR, NAMESPACES_DIR, NETWORK_TABLE_FILE, dns};
use crate::planning::spec::{GeneratedDnsFileContents, VaggaProcessSpec};
use crate::planning::volumes::DefaultMountConvention;

/// Size of the tmpfs in which a `!BridgeCommand` service finds the namespace files of the other services.
const BRIDGE_TMPFS_BYTES: u64 = 1 << 20;
const LOOPBACK_ENTRIES: &str = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n";

/// The way a service is attached to its group's network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServiceNetworkAttachment {
    /// The service uses the host's network.
    Host,
    /// The service has its own network namespace. The value is its index in the `ServiceNetworkTopology`.
    Node(usize),
    /// The service runs in the network namespace of the bridge.
    Bridge,
}

/// Returns the effective configuration of a service. A `!BridgeCommand` service always runs as root in the
/// user namespace that owns the network, so its configured user and group IDs are ignored.
pub fn effective_config(command: &ServiceCommandConfig) -> Cow<'_, ServiceSpec> {
    match command {
        ServiceCommandConfig::Command(info) => Cow::Borrowed(info),
        ServiceCommandConfig::BridgeCommand(info) => Cow::Owned(ServiceSpec {
            user_id: 0,
            external_user_id: None,
            group_id: 0,
            supplementary_gids: Vec::new(),
            ..info.clone()
        }),
    }
}

/// The virtual network of a service group.
#[derive(Debug)]
pub struct ServiceGroupNetwork {
    topology: ServiceNetworkTopology,
    /// How each service is attached to the network, by service index.
    roles: Vec<ServiceNetworkAttachment>,
    /// `None` if the host's file works unchanged.
    resolv_conf: Option<Vec<u8>>,
    /// The gateway network namespace, through which services reach external hosts, if `vagga create_netns`
    /// has set it up.
    gateway: Option<GatewayNamespaces>,
    /// Whether slirp4netns or pasta provides outbound connections instead of the gateway.
    uses_user_mode_network: bool,
    /// The address of `host.docker.internal`.
    host_address: Option<Ipv4Addr>,
    /// The servers to which the group's DNS server forwards queries.
    name_servers: Vec<IpAddr>,
    /// The lines of `/etc/hosts` that do not come from the group.
    inherited_hosts: String,
    /// Whether the hosts outside the group are private to the service that lists them, as in Docker.
    has_private_hosts: bool,
    /// The name of the Compose project, with which each service also resolves as `PROJECT-SERVICE-1`.
    pub project_name: Option<String>,
}

impl ServiceGroupNetwork {
    /// Plans the network of a service group. Returns `None` if all services use the host's network.
    /// With `needs_outbound`, the services can reach other hosts even without `vagga create_netns`.
    ///
    /// Fails with exit code 121 if the services' `network` settings are invalid. Also fails if the services
    /// have their own network and `isolate` is set.
    pub fn new(
        children: &[(&str, &ServiceCommandConfig)],
        isolate: bool,
        needs_outbound: bool,
    ) -> Result<Option<ServiceGroupNetwork>, VaggaError> {
        let mut nodes = 0..;
        let roles: Vec<ServiceNetworkAttachment> = children
            .iter()
            .map(|(_, command)| match command {
                ServiceCommandConfig::BridgeCommand(_) => ServiceNetworkAttachment::Bridge,
                c if c.info().network.is_some() => {
                    ServiceNetworkAttachment::Node(nodes.next().unwrap_or_default())
                }
                _ => ServiceNetworkAttachment::Host,
            })
            .collect();
        if roles.iter().all(|role| *role == ServiceNetworkAttachment::Host) {
            return Ok(None);
        }
        if isolate {
            return Err(VaggaError::new(
                "isolate-network cannot be combined with services that set `network`, or with a \
                 !BridgeCommand; remove `isolate-network` from the command in vagga.yaml, and do not pass \
                 --isolate-network or --no-net",
            ));
        }
        let mut topology = ServiceNetworkTopology::new(
            children
                .iter()
                .filter_map(|(name, c)| Some((*name, c.info().network.as_ref()?))),
        )?;
        topology.has_dns_server = needs_outbound;
        let gateway = NetworkGateway::for_current_user().open();
        let (host_address, resolv_conf) = if gateway.is_some() {
            (Some(HOST_ADDRESS), dns::resolv_conf())
        } else if needs_outbound {
            (
                Some(HOST_LOOPBACK_ALIAS),
                Some(dns::resolv_conf_with_forwarder(DNS_FORWARDER)),
            )
        } else {
            log::info!("services cannot reach external hosts; run `vagga create_netns` once to allow this");
            (None, None)
        };
        let host_address = host_address.filter(|_| needs_outbound);
        // As in Docker, Compose services do not get the host's file. It could hide a service that is added later.
        let follows_compose = |(_, command): &(&str, &ServiceCommandConfig)| {
            DefaultMountConvention::of(command.info()).hides_project()
        };
        let has_private_hosts = children.iter().all(follows_compose);
        let inherited_hosts = match has_private_hosts {
            true => LOOPBACK_ENTRIES.into(),
            false => hosts::contents(),
        };
        let name_servers = dns::name_servers(resolv_conf.as_deref());
        let resolv_conf = if topology.has_dns_server {
            Some(dns::resolv_conf_with_forwarder(common::dns::SERVER_ADDRESS))
        } else {
            resolv_conf
        };
        Ok(Some(ServiceGroupNetwork {
            resolv_conf,
            uses_user_mode_network: needs_outbound && gateway.is_none(),
            host_address,
            name_servers,
            inherited_hosts,
            has_private_hosts,
            project_name: None,
            gateway,
            topology,
            roles,
        }))
    }

    /// Returns the topology without the hosts that are private to other services than `client`.
    fn topology_for(&self, client: Option<ServiceNetworkAttachment>) -> ServiceNetworkTopology {
        let mut topology = self.topology.clone();
        for (position, node) in topology.nodes.iter_mut().enumerate() {
            if self.has_private_hosts && client != Some(ServiceNetworkAttachment::Node(position)) {
                node.hosts.retain(|(_, ip)| *ip == node.ip);
                node.host_aliases.clear();
            }
        }
        topology
    }

    /// Returns the name resolution files for the service at `index`, or `None` if it uses the host's files.
    pub fn name_resolution(&self, index: usize) -> Option<GeneratedDnsFileContents> {
        let mut visible = self.topology_for(self.roles.get(index).copied());
        let mut overrides = match self.roles.get(index)? {
            ServiceNetworkAttachment::Host => return None,
            ServiceNetworkAttachment::Bridge => Default::default(),
            ServiceNetworkAttachment::Node(position) => {
                let own = self.topology.nodes.get(*position)?;
                visible
                    .nodes
                    .retain(|other| !are_separated(&own.networks, &other.networks));
                own.resolver.clone()
            }
        };
        // These entries come first, because some hosts map the same names to their own loopback address.
        let hosts = visible.host_entries(self.host_address) + &self.inherited_hosts;
        let mut files = GeneratedDnsFileContents {
            hosts: visible.hosts_with_precedence(&hosts).into_bytes(),
            resolv_conf: self.resolv_conf.clone(),
        };
        if self.topology.has_dns_server {
            overrides.servers.clear();
        }
        if overrides != Default::default() {
            files.resolv_conf = Some(dns::with_overrides(files.resolv_conf.as_deref(), &overrides));
        }
        Some(files)
    }

    /// Returns the data of the group's DNS server.
    fn dns_entries(&self) -> String {
        let shared = self.topology_for(None);
        let mut text = shared.host_entries(self.host_address) + &shared.hosts();
        for node in &self.topology.nodes {
            let container_name = self
                .project_name
                .iter()
                .map(|project| format!("{project}-{}-1", node.name));
            let entries = container_name.chain(settings_entries(node));
            text.extend(entries.map(|entry| format!("{}\t{entry}\n", node.ip)));
        }
        text
    }

    /// Opens listening sockets on the host ports that are forwarded to services.
    pub fn open_ports(&self) -> PublishedPorts {
        PublishedPorts::open(&self.topology)
    }

    /// Like `open_ports`, for the service at `index` only. See [`PublishedPorts::for_service`].
    pub fn open_service_ports(
        &self,
        index: usize,
        movable: &BTreeMap<u16, u16>,
    ) -> Result<PublishedPorts, VaggaError> {
        let node = match self.roles.get(index) {
            Some(ServiceNetworkAttachment::Node(node)) => self.topology.nodes.get(*node),
            _ => None,
        };
        node.map_or(Ok(PublishedPorts::default()), |node| {
            PublishedPorts::for_service(node, movable)
        })
        .map_err(VaggaError::new)
    }

    /// Creates the network, given the ID maps of all services. The result keeps the network alive. Fails with
    /// exit code 121.
    pub fn create_namespaces(&self, maps: &[ContainerIdMaps]) -> Result<ServiceGroupNamespaces, VaggaError> {
        let maps: Vec<_> = self
            .roles
            .iter()
            .zip(maps)
            .filter(|(role, _)| matches!(role, ServiceNetworkAttachment::Node(_)))
            .map(|(_, maps)| maps)
            .collect();
        let mut namespaces = ServiceGroupNamespaces::create(&self.topology, &maps, self.gateway.as_ref())?;
        if self.has_isolation() {
            namespaces.isolate(&self.topology)?;
        }
        let has_bridge_command = self.roles.contains(&ServiceNetworkAttachment::Bridge);
        if has_bridge_command || self.topology.nodes.iter().any(|node| !node.is_internal) {
            self.connect_outbound(&mut namespaces)?;
        }
        if self.topology.has_dns_server {
            let hosts = self.dns_entries();
            namespaces.dns_server = Some(ServiceDnsServer::start(&namespaces, &hosts, &self.name_servers)?);
        }
        Ok(namespaces)
    }

    /// Starts slirp4netns or pasta. Only a service outside internal networks needs that program and its tun device.
    fn connect_outbound(&self, namespaces: &mut ServiceGroupNamespaces) -> Result<(), VaggaError> {
        if self.uses_user_mode_network && namespaces.outbound.is_none() {
            namespaces.outbound = Some(UserModeNetworkProgram::find()?.start(namespaces)?);
        }
        Ok(())
    }

    fn has_isolation(&self) -> bool {
        self.topology.nodes.iter().any(NetworkedService::is_isolated)
    }

    /// Applies the settings of the service at `index`, which may be the next new one, to the running network.
    pub fn update_service(
        &mut self,
        index: usize,
        (name, command): (&str, &ServiceCommandConfig),
        maps: &ContainerIdMaps,
        namespaces: &mut ServiceGroupNamespaces,
    ) -> Result<(), VaggaError> {
        let node = command
            .info()
            .network
            .as_ref()
            .map(|network| validate_service(name, network))
            .transpose()?;
        if node.as_ref().is_some_and(|node| !node.is_internal) {
            self.connect_outbound(namespaces)?;
        }
        let had_isolation = self.has_isolation();
        let nodes = &mut self.topology.nodes;
        match (self.roles.get(index), node) {
            (Some(ServiceNetworkAttachment::Node(position)), Some(node)) => {
                if let Some(slot) = nodes.get_mut(*position) {
                    *slot = node;
                }
            }
            (Some(_), _) => {}
            (None, None) => self.roles.push(ServiceNetworkAttachment::Host),
            (None, Some(node)) => {
                let position = nodes.len();
                nodes.push(node);
                namespaces
                    .add_service(&self.topology, maps)
                    .inspect_err(|_| self.topology.nodes.truncate(position))?;
                self.roles.push(ServiceNetworkAttachment::Node(position));
            }
        }
        if had_isolation || self.has_isolation() {
            namespaces.isolate(&self.topology)?;
        }
        let names = self.dns_entries();
        namespaces
            .dns_server
            .iter()
            .try_for_each(|server| server.set_hosts(&names))
            .with_action("update the names of the services")
    }

    /// Returns the namespaces of the service at `index`, or `None` for the host's network. Gives a
    /// `!BridgeCommand` service the access that it needs to manage the network.
    pub fn attach(
        &self,
        index: usize,
        process: &mut VaggaProcessSpec,
        namespaces: &ServiceGroupNamespaces,
    ) -> io::Result<Option<JoinableNetworkNamespaces>> {
        match self
            .roles
            .get(index)
            .copied()
            .unwrap_or(ServiceNetworkAttachment::Host)
        {
            ServiceNetworkAttachment::Host => Ok(None),
            ServiceNetworkAttachment::Node(index) => namespaces.service_namespaces(index),
            ServiceNetworkAttachment::Bridge => {
                self.set_up_bridge_command(process, namespaces)?;
                namespaces.bridge_namespaces().map(Some)
            }
        }
    }

    /// Makes a `!BridgeCommand` service run in the user namespace of the network bridge. Also mounts the
    /// namespaces of all services as files in its container.
    fn set_up_bridge_command(
        &self,
        process: &mut VaggaProcessSpec,
        namespaces: &ServiceGroupNamespaces,
    ) -> io::Result<()> {
        process.user_namespace = Some(namespaces.bridge_user.try_clone()?);
        let mut files: Vec<(String, OwnedFd)> = vec![("bridge".into(), namespaces.bridge.try_clone()?)];
        for (node, node_namespaces) in self.topology.nodes.iter().zip(&namespaces.nodes) {
            files.push((format!("net.{}", node.ip), node_namespaces.net.try_clone()?));
            files.push((format!("uts.{}", node.ip), node_namespaces.uts.try_clone()?));
        }
        let dir = |path: &str| MountOperation::Dir {
            path: path.into(),
            mode: 0o755,
            owner: FileOwnerOverride::default(),
        };
        let ops = &mut process.plan.ops;
        ops.extend([
            dir(BRIDGE_INFO_DIR),
            MountOperation::Tmpfs {
                target: BRIDGE_INFO_DIR.into(),
                size: Some(BRIDGE_TMPFS_BYTES),
                mode: 0o755,
                owner: FileOwnerOverride::default(),
            },
            dir(NAMESPACES_DIR),
            MountOperation::File {
                path: NETWORK_TABLE_FILE.into(),
                mode: 0o644,
                content: self.topology.table().into_bytes(),
            },
        ]);
        for (name, fd) in files {
            ops.push(MountOperation::Bind {
                source: BindMountSource::Host(format!("/proc/self/fd/{}", fd.as_raw_fd()).into()),
                target: format!("{NAMESPACES_DIR}/{name}").into(),
                write: true,
            });
            process.mount_fds.push(fd);
        }
        Ok(())
    }
}
