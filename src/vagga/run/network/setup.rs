//! Creates the network of a service group: user, network and UTS namespaces, the bridge and the veth pairs.
//!
//! ```text
//! outer user namespace: all IDs the caller may map; root file systems of bridge commands are mounted here
//! └ bridge user and network namespaces: bridge commands; their root user controls all namespaces below
//!   ├ user, network and UTS namespaces of the first service (with the IDs of its container)
//!   └ … of the second service
//! ```
//!
//! One helper process per nesting level creates the namespaces, sends their file descriptors to the main
//! vagga process and exits. A service's root user has all capabilities in its own network namespace and none
//! in the others. A bridge command (`!BridgeCommand`) is a service that controls the network. Its root user
//! has all capabilities in every network namespace of the service group.

use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;
use std::{fs, io};

use sys::fd_passing::FdPassingSocket;
use sys::namespace::{self, UserNamespaceIdMap};
use sys::netlink::nftables::{
    NetfilterHook, NftablesChain, NftablesFamily, NftablesMatchCondition, NftablesRule, NftablesTable,
    NftablesVerdict,
};
use sys::netlink::{CidrAddress, Ipv4DeviceSetting, NetlinkSocket, NetworkDeviceKind, NetworkRoute};
use sys::process::{self, ChildWaitOptions, ForkParentOrChild, NamespaceFlags};
use vagga_base::failure::{VaggaError, exit};
use vagga_base::ids::{self, ContainerIdMaps, method_inside, translate_to_namespace};
use vagga_base::sandbox::namespaces_refused;

use super::dns_server::ServiceDnsServer;
use super::gateway::GatewayNamespaces;
use super::helper_process::NetworkHelperProcess;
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
/// First byte of an error message between the processes that set up the network. Success is reported with
/// `DONE`.
const ERROR_PREFIX: u8 = b'!';
pub(super) const DONE: &[u8] = b"done";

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
    pub outbound: Option<NetworkHelperProcess>,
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
        let (parent_socket, child_socket) = FdPassingSocket::pair().map_err(setup_failure)?;
        let new_namespaces = match gateway {
            Some(_) => NamespaceFlags::empty(),
            None => NamespaceFlags::USER,
        };
        let fork = process::fork(new_namespaces)
            .map_err(|e| namespaces_refused("cannot create the network's user namespace", &e))?;
        let ForkParentOrChild::Parent(helper) = fork else {
            drop(parent_socket);
            exit_helper(
                &child_socket,
                set_up_outer(&child_socket, gateway, outer, topology, maps),
            );
        };
        drop(child_socket);
        let mapped = match gateway {
            Some(_) => Ok(()),
            None => outer.write(helper.pid),
        };
        let started = mapped.and_then(|()| parent_socket.send(DONE, &[]).map_err(setup_failure));
        let collected = started.and_then(|()| receive_namespaces(&parent_socket, topology.nodes.len()));
        drop(parent_socket);
        process::wait(Some(helper.pid), ChildWaitOptions::default()).map_err(setup_failure)?;
        collected
    }

    /// Connects the first service of `topology` that has no namespaces yet to the running network.
    pub fn add_service(
        &mut self,
        topology: &ServiceNetworkTopology,
        maps: &ContainerIdMaps,
    ) -> Result<(), VaggaError> {
        let (index, outer) = (self.nodes.len(), ids::maximal_maps()?);
        let (parent_socket, child_socket) = FdPassingSocket::pair().map_err(setup_failure)?;
        let ForkParentOrChild::Parent(helper) =
            process::fork(NamespaceFlags::empty()).map_err(setup_failure)?
        else {
            let connect = || {
                namespace::setns(self.outer.as_fd(), NamespaceFlags::USER)?;
                let outer = current_maps(outer)?;
                namespace::setns(self.bridge_user.as_fd(), NamespaceFlags::USER)?;
                namespace::setns(self.bridge.as_fd(), NamespaceFlags::NET)?;
                let mut bridge = NetlinkSocket::route()?;
                let CreatedServiceNamespaces(ServiceNamespaces { user, net, uts }, socket) =
                    create_service_namespaces(hostname(topology, index), maps, &outer)?;
                attach_service(&mut bridge, index, topology, (net.as_fd(), socket))?;
                bridge.wait_running(&ServiceNetworkTopology::bridge_port(index), LINK_UP_TIMEOUT)?;
                child_socket.send(DONE, &[user.as_fd(), net.as_fd(), uts.as_fd()])
            };
            exit_helper(&child_socket, connect());
        };
        drop(child_socket);
        let _helper = NetworkHelperProcess(helper);
        let (user, net, uts) = take_three_fds(&mut receive_from_helper(&parent_socket)?.into_iter())?;
        self.nodes.push(Rc::new(ServiceNamespaces { user, net, uts }));
        Ok(())
    }

    /// Applies the `networks` and `internal` of all services to their namespaces.
    pub fn isolate(&self, topology: &ServiceNetworkTopology) -> Result<(), VaggaError> {
        let (parent_socket, child_socket) = FdPassingSocket::pair().map_err(setup_failure)?;
        let ForkParentOrChild::Parent(helper) =
            process::fork(NamespaceFlags::empty()).map_err(setup_failure)?
        else {
            let apply = || {
                namespace::setns(self.outer.as_fd(), NamespaceFlags::USER)?;
                for (service, namespaces) in topology.nodes.iter().zip(&self.nodes) {
                    namespace::setns(namespaces.net.as_fd(), NamespaceFlags::NET)?;
                    isolation::apply(&mut NetlinkSocket::route()?, service, &topology.nodes)?;
                }
                child_socket.send(DONE, &[])
            };
            exit_helper(&child_socket, apply());
        };
        drop(child_socket);
        let _helper = NetworkHelperProcess(helper);
        receive_from_helper(&parent_socket).map(drop)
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

/// Receives the namespace file descriptors in the main vagga process, in the order in which the helper
/// processes send them.
fn receive_namespaces(from: &FdPassingSocket, nodes: usize) -> Result<ServiceGroupNamespaces, VaggaError> {
    let next = || receive_from_helper(from).map(Vec::into_iter);
    let rules = next()?.next();
    let mut first = next()?;
    let (outer, bridge_user, bridge) = take_three_fds(&mut first)?;
    let mut spaces = ServiceGroupNamespaces {
        outer,
        bridge_user,
        bridge,
        nodes: Vec::with_capacity(nodes),
        _rules: rules,
        outbound: None,
        dns_server: None,
    };
    for _ in 0..nodes {
        let (user, net, uts) = take_three_fds(&mut next()?)?;
        spaces.nodes.push(Rc::new(ServiceNamespaces { user, net, uts }));
    }
    next()?;
    Ok(spaces)
}

/// Receives the file descriptors of a helper process's next message, or the error that the helper reports.
pub(super) fn receive_from_helper(from: &FdPassingSocket) -> Result<Vec<OwnedFd>, VaggaError> {
    match from.receive().map_err(setup_failure)? {
        Some((text, _)) if text.first() == Some(&ERROR_PREFIX) => Err(helper_failure(
            &String::from_utf8_lossy(text.get(1..).unwrap_or_default()),
        )),
        Some((_, fds)) => Ok(fds),
        None => Err(helper_exited()),
    }
}

pub(super) fn take_three_fds(
    fds: &mut impl Iterator<Item = OwnedFd>,
) -> Result<(OwnedFd, OwnedFd, OwnedFd), VaggaError> {
    match (fds.next(), fds.next(), fds.next()) {
        (Some(a), Some(b), Some(c)) => Ok((a, b, c)),
        _ => Err(helper_exited()),
    }
}

fn helper_exited() -> VaggaError {
    helper_failure("the helper process exited unexpectedly")
        .with_hint("run `vagga doctor` to check this host's network support")
}

/// Describes a failure of the helper process that configures the network.
fn helper_failure(reason: &str) -> VaggaError {
    VaggaError::new(format!("cannot create the network for the services: {reason}"))
}

pub(super) fn setup_failure(e: io::Error) -> VaggaError {
    VaggaError::new(format!(
        "cannot create the network for the services: {e}; check the process and open file limits \
         (`ulimit -a`)"
    ))
}

/// Exits a helper process. If `result` is an error, its message is first sent to `to`.
pub(super) fn exit_helper(to: &FdPassingSocket, result: io::Result<()>) -> ! {
    if let Err(e) = &result {
        let mut text = vec![ERROR_PREFIX];
        text.extend(e.to_string().bytes().take(1000));
        let _ = to.send(&text, &[]);
    }
    process::exit_now(if result.is_ok() { 0 } else { exit::LAUNCHER.into() })
}

/// Creates the namespaces of the network bridge and connects them to the gateway network namespace. Then lets
/// the helper process in the bridge's namespaces continue. Runs in the outermost user namespace of the
/// service group.
fn set_up_outer(
    to: &FdPassingSocket,
    gateway: Option<&GatewayNamespaces>,
    maps: ContainerIdMaps,
    topology: &ServiceNetworkTopology,
    children: &[&ContainerIdMaps],
) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    wait_for_parent(to)?;
    let maps = match gateway {
        Some(gateway) => enter_gateway(gateway, maps)?,
        None => maps,
    };
    let outer = open_current_namespace("user")?;
    let (parent_socket, child_socket) = FdPassingSocket::pair()?;
    let ForkParentOrChild::Parent(helper) = process::fork(NamespaceFlags::USER | NamespaceFlags::NET)? else {
        drop(parent_socket);
        exit_helper(
            to,
            set_up_bridge(&child_socket, to, outer.as_fd(), &maps, topology, children),
        );
    };
    let method = method_inside(&maps.method);
    namespace::write_maps(helper.pid, &maps.uid.identity(), &maps.gid.identity(), &method)?;
    if gateway.is_some() {
        let bridge = fs::File::open(format!("/proc/{}/ns/net", helper.pid))?;
        let (uplink, rules) = connect_gateway(bridge.as_fd(), topology)?;
        let rules: Vec<BorrowedFd> = rules.iter().map(AsFd::as_fd).collect();
        to.send(DONE, &rules)?;
        parent_socket.send(uplink.0.to_string().as_bytes(), &[])?;
    } else {
        to.send(DONE, &[])?;
        parent_socket.send(DONE, &[])?;
    }
    process::wait(Some(helper.pid), ChildWaitOptions::default()).map(drop)
}

/// Enters the namespaces of the gateway, which connects services to the host, and returns the UID and GID
/// maps that apply there.
fn enter_gateway(gateway: &GatewayNamespaces, maps: ContainerIdMaps) -> io::Result<ContainerIdMaps> {
    namespace::setns(gateway.user.as_fd(), NamespaceFlags::USER)?;
    namespace::setns(gateway.net.as_fd(), NamespaceFlags::NET)?;
    current_maps(maps)
}

/// Replaces the UID and GID maps in `maps` with those of the current user namespace.
pub(super) fn current_maps(maps: ContainerIdMaps) -> io::Result<ContainerIdMaps> {
    let read = |name: &str| UserNamespaceIdMap::parse(&fs::read_to_string(format!("/proc/self/{name}"))?);
    Ok(ContainerIdMaps {
        uid: read("uid_map")?,
        gid: read("gid_map")?,
        ..maps
    })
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

/// Creates the bridge device, then creates each service's namespaces and connects them to the bridge. Runs in
/// the bridge's own user and network namespaces.
fn set_up_bridge(
    from: &FdPassingSocket,
    to: &FdPassingSocket,
    outer: BorrowedFd<'_>,
    maps: &ContainerIdMaps,
    topology: &ServiceNetworkTopology,
    children: &[&ContainerIdMaps],
) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    let uplink = wait_for_parent(from)?;
    to.send(
        DONE,
        &[
            outer,
            open_current_namespace("user")?.as_fd(),
            open_current_namespace("net")?.as_fd(),
        ],
    )?;
    let mut bridge = NetlinkSocket::route()?;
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
    bridge.set_up(BRIDGE_DEVICE, true)?;
    if let Some(uplink) = uplink {
        connect_uplink(&mut bridge, uplink, topology)?;
    }
    for (index, child) in children.iter().enumerate() {
        let CreatedServiceNamespaces(ServiceNamespaces { user, net, uts }, socket) =
            create_service_namespaces(hostname(topology, index), child, maps)?;
        attach_service(&mut bridge, index, topology, (net.as_fd(), socket))?;
        to.send(DONE, &[user.as_fd(), net.as_fd(), uts.as_fd()])?;
    }
    for index in 0..children.len() {
        bridge.wait_running(&ServiceNetworkTopology::bridge_port(index), LINK_UP_TIMEOUT)?;
    }
    if !children.is_empty() {
        bridge.wait_running(BRIDGE_DEVICE, LINK_UP_TIMEOUT)?;
    }
    to.send(DONE, &[])
}

fn hostname(topology: &ServiceNetworkTopology, index: usize) -> &str {
    topology.nodes.get(index).map_or("", |node| &node.hostname)
}

/// The newly created namespaces of a service, and a netlink socket in its network namespace.
pub(super) struct CreatedServiceNamespaces(pub ServiceNamespaces, pub NetlinkSocket);

/// Creates the namespaces of one service in a helper process, which sends their file descriptors and exits.
pub(super) fn create_service_namespaces(
    hostname: &str,
    child: &ContainerIdMaps,
    outer: &ContainerIdMaps,
) -> io::Result<CreatedServiceNamespaces> {
    let (parent_socket, child_socket) = FdPassingSocket::pair()?;
    let namespaces = NamespaceFlags::USER | NamespaceFlags::NET | NamespaceFlags::UTS;
    let ForkParentOrChild::Parent(helper) = process::fork(namespaces)? else {
        drop(parent_socket);
        exit_helper(&child_socket, send_service_namespaces(&child_socket, hostname));
    };
    drop(child_socket);
    let (uid, gid) = (
        translate_to_namespace(&child.uid, &outer.uid)?,
        translate_to_namespace(&child.gid, &outer.gid)?,
    );
    namespace::write_maps(helper.pid, &uid, &gid, &method_inside(&child.method))?;
    parent_socket.send(DONE, &[])?;
    let response = parent_socket.receive()?;
    process::wait(Some(helper.pid), ChildWaitOptions::default())?;
    let helper_died =
        || io::Error::other("the helper process that creates a service's namespaces exited unexpectedly");
    let (text, fds) = response.ok_or_else(helper_died)?;
    if text.first() == Some(&ERROR_PREFIX) {
        let message = String::from_utf8_lossy(text.get(1..).unwrap_or_default()).into_owned();
        return Err(io::Error::other(message));
    }
    let mut fds = fds.into_iter();
    match (fds.next(), fds.next(), fds.next(), fds.next()) {
        (Some(user), Some(net), Some(uts), Some(socket)) => Ok(CreatedServiceNamespaces(
            ServiceNamespaces { user, net, uts },
            NetlinkSocket::from(socket),
        )),
        _ => Err(helper_died()),
    }
}

/// The sysctl that sets the lowest port that an unprivileged process can bind in a network namespace.
const UNPRIVILEGED_PORT_START_SYSCTL: &str = "/proc/sys/net/ipv4/ip_unprivileged_port_start";

/// Configures a service's new namespaces from inside and sends their file descriptors to the parent process.
fn send_service_namespaces(to: &FdPassingSocket, hostname: &str) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    wait_for_parent(to)?;
    nix::unistd::sethostname(hostname)?;
    let mut socket = NetlinkSocket::route()?;
    socket.set_up("lo", true)?;
    // Allow any user in the service to bind any port, because server images rely on that. Kernels before 4.11
    // lack this sysctl.
    let _ = fs::write(UNPRIVILEGED_PORT_START_SYSCTL, "0");
    let namespaces = [
        open_current_namespace("user")?,
        open_current_namespace("net")?,
        open_current_namespace("uts")?,
    ];
    let [user, net, uts] = &namespaces;
    to.send(DONE, &[user.as_fd(), net.as_fd(), uts.as_fd(), socket.as_fd()])
}

/// Creates the veth pair between the bridge and a service, and assigns the service's address and default
/// route.
fn attach_service(
    bridge: &mut NetlinkSocket,
    index: usize,
    topology: &ServiceNetworkTopology,
    (net, mut inside): (BorrowedFd<'_>, NetlinkSocket),
) -> io::Result<()> {
    let Some(node) = topology.nodes.get(index) else {
        return Ok(());
    };
    let port = ServiceNetworkTopology::bridge_port(index);
    let (peer, netns) = (SERVICE_DEVICE, Some(net));
    bridge.add_link(&port, NetworkDeviceKind::Veth { peer, netns })?;
    bridge.set_alias(&port, &node.name)?;
    configure_link(bridge, &port, &mut inside, node.ip, topology.has_dns_server)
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

/// Waits until the parent process has written this process's UID and GID maps. Returns the veth pair that
/// connects the bridge to the gateway network namespace, if the parent sent one.
fn wait_for_parent(from: &FdPassingSocket) -> io::Result<Option<GatewayUplink>> {
    match from.receive()? {
        Some((text, _)) => Ok(String::from_utf8_lossy(&text).parse().ok().map(GatewayUplink)),
        None => Err(io::ErrorKind::BrokenPipe.into()),
    }
}

/// Opens the namespace `name` of the current process.
fn open_current_namespace(name: &str) -> io::Result<OwnedFd> {
    fs::File::open(format!("/proc/self/ns/{name}")).map(OwnedFd::from)
}
