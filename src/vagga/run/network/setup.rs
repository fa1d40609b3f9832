//! Creates the network of a service group: user, network and UTS namespaces, the bridge and the veth pairs.
//!
//! ```text
//! outer user namespace: all IDs the caller may map; root file systems of bridge commands are mounted here
//! └ bridge user and network namespaces: bridge commands; their root user controls all namespaces below
//!   ├ user, network and UTS namespaces of the first service (with the IDs of its container)
//!   └ … of the second service
//! ```
//!
//! A helper process creates the namespaces, sends their file descriptors to the main vagga process and
//! exits. A service's root user has all capabilities in its own network namespace and none
//! in the others. A bridge command (`!BridgeCommand`) is a service that controls the network. Its root user
//! has all capabilities in every network namespace of the service group.

use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;
use std::{fs, io};

use sys::namespace::{self, UserNamespaceIdMap};
use sys::netlink::nftables::{
    NetfilterHook, NftablesChain, NftablesFamily, NftablesMatchCondition, NftablesRule, NftablesTable,
    NftablesVerdict,
};
use sys::netlink::{CidrAddress, Ipv4DeviceSetting, NetlinkSocket, NetworkDeviceKind, NetworkRoute};
use sys::process::{HelperChannel, HelperProcess, NamespaceFlags, ScopedChild};
use vagga_base::failure::VaggaError;
use vagga_base::ids::{self, ContainerIdMaps, method_inside, translate_to_namespace};
use vagga_base::sandbox::namespaces_refused;

use super::dns_server::ServiceDnsServer;
use super::gateway::GatewayNamespaces;
use super::namespaces::JoinableNetworkNamespaces;
use super::steps::GUEST_ADDRESS;
use super::topology::{
    BRIDGE_ADDRESS, BRIDGE_DEVICE, GatewayUplink, SERVICE_DEVICE, SUBNET_PREFIX_LEN, ServiceNetworkTopology,
};
use super::{fall_back_to_ip_tables, install_rules, isolation};

/// Maximum time to wait until a network device can carry packets.
pub(super) const LINK_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// By default, a bridge takes the lowest address of its ports. A new service would then invalidate the ARP caches
/// of the running ones.
const BRIDGE_HARDWARE_ADDRESS: [u8; 6] = [2, 0, 172, 23, 0, 254];

/// The namespaces of one service that has its own network.
#[derive(Debug)]
pub struct ServiceNamespaces {
    /// The user namespace, with the ID mapping of the service's container.
    pub user: OwnedFd,
    /// The network namespace.
    pub net: OwnedFd,
    /// The UTS namespace, which holds the hostname.
    pub uts: OwnedFd,
}

impl ServiceNamespaces {
    pub(super) fn send(&self, parent: &HelperChannel) -> io::Result<()> {
        parent.send(&[self.user.as_fd(), self.net.as_fd(), self.uts.as_fd()])
    }

    pub(super) fn receive(helper: &mut HelperProcess) -> io::Result<ServiceNamespaces> {
        let [user, net, uts] = helper.receive()?;
        Ok(ServiceNamespaces { user, net, uts })
    }
}

/// The network of a running service group. It is destroyed once this value is dropped and the containers have
/// exited.
#[derive(Debug)]
pub struct ServiceGroupNamespaces {
    outer: OwnedFd,
    /// The user namespace of `!BridgeCommand` services, which control the network of all other services.
    pub bridge_user: OwnedFd,
    /// The network namespace of the bridge.
    pub bridge: OwnedFd,
    /// The namespaces of the services, in the same order as in `ServiceNetworkTopology`.
    pub nodes: Vec<Rc<ServiceNamespaces>>,
    /// The netlink socket that owns this service group's packet filter rules in the gateway network
    /// namespace. The kernel removes the rules when the socket is closed, even if vagga is killed.
    _rules: Option<OwnedFd>,
    /// The slirp4netns or pasta process that carries the outbound connections.
    pub outbound: Option<ScopedChild>,
    pub dns_server: Option<ServiceDnsServer>,
}

impl ServiceGroupNamespaces {
    /// Creates all namespaces and devices of a service group's network. `maps` holds the UID and GID maps of
    /// the services' containers, in the order of `topology`. `gateway` is the persistent network namespace
    /// that provides external access. If it is given, the new namespaces are nested in its user namespace,
    /// and a veth pair connects it to the bridge.
    ///
    /// Failures exit with code 121 and name the operation that the kernel refused.
    pub fn create(
        topology: &ServiceNetworkTopology,
        maps: &[&ContainerIdMaps],
        gateway: Option<&GatewayNamespaces>,
    ) -> Result<ServiceGroupNamespaces, VaggaError> {
        let outer = ids::maximal_maps()?;
        let new_namespaces = match gateway {
            Some(_) => NamespaceFlags::empty(),
            None => NamespaceFlags::USER,
        };
        let helper = HelperProcess::start(new_namespaces, |parent| {
            set_up_network(parent, gateway, &outer, topology, maps)
        })
        .map_err(|e| namespaces_refused("cannot create the network's user namespace", &e))?;
        if gateway.is_none() {
            outer.write(helper.pid())?;
        }
        Self::receive(helper, maps.len()).map_err(setup_failure)
    }

    /// Receives the descriptors that [`set_up_network`] sends.
    fn receive(mut helper: HelperProcess, service_count: usize) -> io::Result<ServiceGroupNamespaces> {
        let [outer, bridge_user, bridge] = helper.receive()?;
        let (_, mut rules) = helper.receive_value()?;
        let nodes = (0..service_count).map(|_| ServiceNamespaces::receive(&mut helper).map(Rc::new));
        let nodes = nodes.collect::<io::Result<_>>()?;
        helper.finish()?;
        Ok(ServiceGroupNamespaces {
            outer,
            bridge_user,
            bridge,
            nodes,
            _rules: rules.pop(),
            outbound: None,
            dns_server: None,
        })
    }

    /// Connects the first service of `topology` that has no namespaces yet to the running network.
    pub fn add_service(
        &mut self,
        topology: &ServiceNetworkTopology,
        maps: &ContainerIdMaps,
    ) -> Result<(), VaggaError> {
        let index = self.nodes.len();
        let connect = |parent: &HelperChannel| {
            namespace::setns(self.outer.as_fd(), NamespaceFlags::USER)?;
            let mut bridge = EnteredBridge::enter(self.bridge.as_fd())?;
            let namespaces = bridge.connect_service(topology, index, maps)?;
            bridge
                .netlink
                .wait_running(&ServiceNetworkTopology::bridge_port(index), LINK_UP_TIMEOUT)?;
            namespaces.send(parent)
        };
        let mut helper = HelperProcess::start(NamespaceFlags::empty(), connect).map_err(setup_failure)?;
        let namespaces = ServiceNamespaces::receive(&mut helper).map_err(setup_failure)?;
        self.nodes.push(Rc::new(namespaces));
        Ok(())
    }

    /// Applies the `networks` and `internal` of all services to their namespaces.
    pub fn isolate(&self, topology: &ServiceNetworkTopology) -> Result<(), VaggaError> {
        let helper = HelperProcess::start(NamespaceFlags::empty(), |_| {
            namespace::setns(self.outer.as_fd(), NamespaceFlags::USER)?;
            for (service, namespaces) in topology.nodes.iter().zip(&self.nodes) {
                namespace::setns(namespaces.net.as_fd(), NamespaceFlags::NET)?;
                isolation::apply(&mut NetlinkSocket::route()?, service, &topology.nodes)?;
            }
            Ok(())
        });
        helper.and_then(HelperProcess::finish).map_err(setup_failure)
    }

    /// Returns the namespaces in which the service at `index` is started.
    pub fn service_namespaces(&self, index: usize) -> io::Result<Option<JoinableNetworkNamespaces>> {
        let Some(node) = self.nodes.get(index) else {
            return Ok(None);
        };
        Ok(Some(JoinableNetworkNamespaces {
            user: Some(node.user.try_clone()?),
            net: node.net.try_clone()?,
            uts: Some(node.uts.try_clone()?),
            outer_id_maps: None,
        }))
    }

    /// Returns the namespaces in which a `!BridgeCommand` (a service that controls the network bridge) is
    /// started. The user namespace `bridge_user` is not among them, because the command enters it later.
    pub fn bridge_namespaces(&self) -> io::Result<JoinableNetworkNamespaces> {
        Ok(JoinableNetworkNamespaces {
            user: Some(self.outer.try_clone()?),
            net: self.bridge.try_clone()?,
            uts: None,
            outer_id_maps: None,
        })
    }
}

pub(super) fn setup_failure(e: io::Error) -> VaggaError {
    VaggaError::new(format!("cannot create the network for the services: {e}"))
        .with_hint("run `vagga doctor` to check this host's network support")
}

/// Creates the namespaces of the bridge and of all services, and sends them to `parent`. Without a gateway, this
/// helper must have started in the group's outer user namespace.
fn set_up_network(
    parent: &HelperChannel,
    gateway: Option<&GatewayNamespaces>,
    maps: &ContainerIdMaps,
    topology: &ServiceNetworkTopology,
    children: &[&ContainerIdMaps],
) -> io::Result<()> {
    if let Some(gateway) = gateway {
        namespace::setns(gateway.user.as_fd(), NamespaceFlags::USER)?;
        namespace::setns(gateway.net.as_fd(), NamespaceFlags::NET)?;
    }
    let [user, net] = create_bridge_namespaces(maps)?;
    parent.send(&[
        namespace::open("self", "user")?.as_fd(),
        user.as_fd(),
        net.as_fd(),
    ])?;
    let connection = gateway
        .map(|_| connect_gateway(net.as_fd(), topology))
        .transpose()?;
    let rules = connection.as_ref().and_then(|(_, rules)| rules.as_ref());
    parent.send(rules.map(AsFd::as_fd).as_slice())?;
    let mut bridge = EnteredBridge::enter(net.as_fd())?;
    create_bridge_device(&mut bridge.netlink, topology)?;
    if let Some((uplink, _)) = connection {
        connect_uplink(&mut bridge.netlink, uplink, topology)?;
    }
    for (index, child) in children.iter().enumerate() {
        bridge.connect_service(topology, index, child)?.send(parent)?;
    }
    for index in 0..children.len() {
        bridge
            .netlink
            .wait_running(&ServiceNetworkTopology::bridge_port(index), LINK_UP_TIMEOUT)?;
    }
    if !children.is_empty() {
        bridge.netlink.wait_running(BRIDGE_DEVICE, LINK_UP_TIMEOUT)?;
    }
    Ok(())
}

/// Returns new user and network namespaces that have all IDs of the current user namespace.
fn create_bridge_namespaces(maps: &ContainerIdMaps) -> io::Result<[OwnedFd; 2]> {
    let [uids, gids] = UserNamespaceIdMap::read_both("self")?;
    let namespaces = NamespaceFlags::USER | NamespaceFlags::NET;
    let mut helper = namespace::create(namespaces, &["user", "net"], || Ok(()))?;
    namespace::write_maps(
        helper.pid(),
        &uids.identity(),
        &gids.identity(),
        &method_inside(&maps.method),
    )?;
    helper.receive()
}

/// Creates a veth pair to a service group's bridge, and the packet filter rules that forward the group's
/// published ports. Runs in the gateway network namespace, which connects services to the host.
///
/// The rules are removed when the returned socket is closed. On kernels before 5.12 and with ip_tables, the
/// rules remain until another service group reuses the same veth pair name and subnet.
fn connect_gateway(
    bridge: BorrowedFd<'_>,
    topology: &ServiceNetworkTopology,
) -> io::Result<(GatewayUplink, Option<NetlinkSocket>)> {
    let mut netlink = NetlinkSocket::route()?;
    let uplink = claim_uplink(&mut netlink, bridge)?;
    let device = uplink.device();
    netlink.add_address(
        &device,
        CidrAddress::v4(uplink.gateway_side(), GatewayUplink::PREFIX_LEN),
    )?;
    netlink.set_ipv4_option(&device, Ipv4DeviceSetting::Forwarding, true)?;
    netlink.set_up(&device, true)?;
    let ports = topology.nodes.iter().flat_map(|n| &n.ports);
    let rules = ports.map(|(port, _)| NftablesRule {
        matches: vec![
            NftablesMatchCondition::Destination(GUEST_ADDRESS, 32),
            NftablesMatchCondition::TcpPort(*port),
        ],
        verdict: NftablesVerdict::Redirect(uplink.bridge_side(), *port),
    });
    let table = table(device, vec![(NetfilterHook::Prerouting, rules.collect())]);
    let filter =
        install_socket_owned_rules(&table).or_else(|e| fall_back_to_ip_tables(e, &table).map(|()| None))?;
    Ok((uplink, filter))
}

/// Installs rules that are removed when the returned socket is closed, if the kernel supports that.
fn install_socket_owned_rules(table: &NftablesTable) -> io::Result<Option<NetlinkSocket>> {
    let mut filter = NetlinkSocket::netfilter()?;
    match filter.replace_table(table, true) {
        Err(e) if matches!(e.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => {
            filter.replace_table(table, false)
        }
        result => result,
    }?;
    Ok(Some(filter))
}

/// Reserves the first free uplink. An uplink is a numbered veth pair between the gateway network namespace
/// and a service group's bridge. Creating the veth pair reserves its number.
fn claim_uplink(netlink: &mut NetlinkSocket, bridge: BorrowedFd<'_>) -> io::Result<GatewayUplink> {
    for uplink in (0..GatewayUplink::MAX_COUNT).map(GatewayUplink) {
        let (peer, netns) = (&uplink.peer(), Some(bridge));
        match netlink.add_link(&uplink.device(), NetworkDeviceKind::Veth { peer, netns }) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            result => return result.map(|()| uplink),
        }
    }
    Err(io::Error::other(format!(
        "all {} subnets for service groups are in use (each running group with a network uses one); stop \
         another service group first",
        GatewayUplink::MAX_COUNT
    )))
}

/// Sets up the default route to the gateway network namespace and the forwarding of published ports. Runs in
/// the network namespace of the service group's bridge.
fn connect_uplink(
    netlink: &mut NetlinkSocket,
    uplink: GatewayUplink,
    topology: &ServiceNetworkTopology,
) -> io::Result<()> {
    let device = uplink.peer();
    netlink.add_address(
        &device,
        CidrAddress::v4(uplink.bridge_side(), GatewayUplink::PREFIX_LEN),
    )?;
    netlink.set_ipv4_option(&device, Ipv4DeviceSetting::Forwarding, true)?;
    netlink.set_up(&device, true)?;
    netlink.add_route(&NetworkRoute::default_via(uplink.gateway_side().into()))?;
    let nodes = topology.nodes.iter();
    let ports = nodes.flat_map(|n| {
        n.ports
            .iter()
            .map(|(host_port, service_port)| (n.ip, *host_port, *service_port))
    });
    let inbound = ports.map(|(ip, host_port, service_port)| NftablesRule {
        matches: vec![
            NftablesMatchCondition::InputDevice(device.clone()),
            NftablesMatchCondition::TcpPort(host_port),
        ],
        verdict: NftablesVerdict::Redirect(ip, service_port),
    });
    let chains = vec![
        (NetfilterHook::Prerouting, inbound.collect()),
        (NetfilterHook::Postrouting, vec![masquerade_services(&device)]),
    ];
    install_rules(&table("vagga".into(), chains))?;
    netlink.wait_running(&device, LINK_UP_TIMEOUT).map(drop)
}

/// Returns the rule that masquerades the services' traffic through `device`. All service groups use the same
/// addresses, so these have no meaning outside the bridge.
pub(super) fn masquerade_services(device: &str) -> NftablesRule {
    NftablesRule {
        matches: vec![
            NftablesMatchCondition::Source(BRIDGE_ADDRESS, SUBNET_PREFIX_LEN),
            NftablesMatchCondition::OutputDevice(device.into()),
        ],
        verdict: NftablesVerdict::Masquerade,
    }
}

pub(super) fn table(name: String, chains: Vec<(NetfilterHook, Vec<NftablesRule>)>) -> NftablesTable {
    NftablesTable {
        family: NftablesFamily::Ip,
        name,
        chains: chains
            .into_iter()
            .map(|(hook, rules)| NftablesChain { hook, rules })
            .collect(),
    }
}

fn create_bridge_device(bridge: &mut NetlinkSocket, topology: &ServiceNetworkTopology) -> io::Result<()> {
    bridge.set_up("lo", true)?;
    bridge.add_link(BRIDGE_DEVICE, NetworkDeviceKind::Bridge)?;
    bridge.set_hardware_address(BRIDGE_DEVICE, &BRIDGE_HARDWARE_ADDRESS)?;
    bridge.add_address(BRIDGE_DEVICE, CidrAddress::v4(BRIDGE_ADDRESS, SUBNET_PREFIX_LEN))?;
    // Enable forwarding on the bridge, so that services get an immediate "unreachable" error if there is no
    // route to the outside.
    bridge.set_ipv4_option(BRIDGE_DEVICE, Ipv4DeviceSetting::Forwarding, true)?;
    if topology.has_dns_server {
        bridge.set_ipv4_option(BRIDGE_DEVICE, Ipv4DeviceSetting::RouteLocalnet, true)?;
    }
    bridge.set_up(BRIDGE_DEVICE, true)
}

/// The sysctl that sets the lowest port that an unprivileged process can bind in a network namespace.
const UNPRIVILEGED_PORT_START_SYSCTL: &str = "/proc/sys/net/ipv4/ip_unprivileged_port_start";

/// The state of a helper process in the user and network namespaces of the bridge.
pub(super) struct EnteredBridge {
    pub netlink: NetlinkSocket,
    /// The UID and GID maps of the outer user namespace, whose IDs are also those of the bridge.
    outer_maps: [UserNamespaceIdMap; 2],
}

impl EnteredBridge {
    /// Enters the network namespace `net` and its owner. The caller must be in the outer user namespace.
    pub fn enter(net: BorrowedFd<'_>) -> io::Result<EnteredBridge> {
        let outer_maps = UserNamespaceIdMap::read_both("self")?;
        namespace::setns(namespace::owner(net)?.as_fd(), NamespaceFlags::USER)?;
        namespace::setns(net, NamespaceFlags::NET)?;
        let netlink = NetlinkSocket::route()?;
        Ok(EnteredBridge { netlink, outer_maps })
    }

    /// Returns the namespaces for a new service, and a netlink socket in its network namespace.
    pub fn create_namespaces(
        &self,
        hostname: &str,
        maps: &ContainerIdMaps,
    ) -> io::Result<(ServiceNamespaces, NetlinkSocket)> {
        let namespaces = NamespaceFlags::USER | NamespaceFlags::NET | NamespaceFlags::UTS;
        let mut helper = HelperProcess::start(namespaces, |parent| {
            nix::unistd::sethostname(hostname)?;
            let mut socket = NetlinkSocket::route()?;
            socket.set_up("lo", true)?;
            // Allow any user in the service to bind any port, because server images rely on that. Kernels before
            // 4.11 lack this sysctl.
            let _ = fs::write(UNPRIVILEGED_PORT_START_SYSCTL, "0");
            let [user, net, uts] = ["user", "net", "uts"].map(|name| namespace::open("self", name));
            parent.send(&[user?.as_fd(), net?.as_fd(), uts?.as_fd(), socket.as_fd()])
        })?;
        let [outer_uids, outer_gids] = &self.outer_maps;
        let uids = translate_to_namespace(&maps.uid, outer_uids)?;
        let gids = translate_to_namespace(&maps.gid, outer_gids)?;
        namespace::write_maps(helper.pid(), &uids, &gids, &method_inside(&maps.method))?;
        let [user, net, uts, socket] = helper.receive()?;
        Ok((ServiceNamespaces { user, net, uts }, socket.into()))
    }

    /// Creates the namespaces of the service at `index`, with a veth pair to the bridge, an address and routes.
    fn connect_service(
        &mut self,
        topology: &ServiceNetworkTopology,
        index: usize,
        maps: &ContainerIdMaps,
    ) -> io::Result<ServiceNamespaces> {
        let node = topology.nodes.get(index).ok_or(io::ErrorKind::InvalidInput)?;
        let (namespaces, mut inside) = self.create_namespaces(&node.hostname, maps)?;
        let port = ServiceNetworkTopology::bridge_port(index);
        let veth = NetworkDeviceKind::Veth {
            peer: SERVICE_DEVICE,
            netns: Some(namespaces.net.as_fd()),
        };
        self.netlink.add_link(&port, veth)?;
        self.netlink.set_alias(&port, &node.name)?;
        configure_link(
            &mut self.netlink,
            &port,
            &mut inside,
            node.ip,
            topology.has_dns_server,
        )?;
        Ok(namespaces)
    }
}

/// Connects the veth device `port` to the bridge, and gives its peer an address and routes.
pub(super) fn configure_link(
    bridge: &mut NetlinkSocket,
    port: &str,
    inside: &mut NetlinkSocket,
    ip: Ipv4Addr,
    has_dns_server: bool,
) -> io::Result<()> {
    bridge.set_master(port, Some(BRIDGE_DEVICE))?;
    bridge.set_up(port, true)?;
    inside.add_address(SERVICE_DEVICE, CidrAddress::v4(ip, SUBNET_PREFIX_LEN))?;
    inside.set_up(SERVICE_DEVICE, true)?;
    if has_dns_server {
        inside.set_ipv4_option(SERVICE_DEVICE, Ipv4DeviceSetting::RouteLocalnet, true)?;
        // Without policy rules, the kernel prefers this route to the shorter prefix of the loopback device.
        inside.add_route(&NetworkRoute {
            destination: Some(CidrAddress::v4(common::dns::SERVER_ADDRESS, 32)),
            ..NetworkRoute::default_via(BRIDGE_ADDRESS.into())
        })?;
    }
    inside.add_route(&NetworkRoute::default_via(BRIDGE_ADDRESS.into()))
}
