//! The individual changes to the host that create or destroy the gateway, the network namespace that connects
//! services to the host.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use sys::netlink::nftables::{NftablesFamily, NftablesTable};
use sys::netlink::{CidrAddress, Ipv4DeviceSetting, NetlinkSocket, NetworkDeviceKind};

use super::{format_rules, install_rules, legacy, uses_ip_tables};

/// Name of the host's end of the veth pair to the gateway network namespace.
pub const HOST_DEVICE: &str = "vagga";
/// Name of the veth device inside the gateway network namespace that connects it to the host.
pub const GUEST_DEVICE: &str = "vagga_guest";
/// Address of the host's end of the veth pair to the gateway network namespace.
pub const HOST_ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 23, 255, 1);
/// Address of the gateway network namespace on its link to the host. The host reaches the forwarded ports of
/// services at this address.
pub const GUEST_ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 23, 255, 2);
/// Network address and prefix length of the link between the host and the gateway network namespace.
pub const GATEWAY_SUBNET: (Ipv4Addr, u8) = (Ipv4Addr::new(172, 23, 255, 0), 30);
/// Name of vagga's packet filter tables.
pub const FILTER_TABLE: &str = "vagga";
/// The sysctl that enables IPv4 forwarding on the host.
pub const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";

/// One change to the host that creates or destroys part of the gateway, the network namespace that connects
/// services to the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GatewaySetupStep {
    EnableForwarding,
    CreateVeth(i32),
    AddHostAddress,
    SetHostLinkUp,
    RouteLocalnet,
    MountNamespace(i32, &'static str, PathBuf),
    InstallRules(NftablesTable),
    UnmountNamespace(PathBuf),
    RemoveVeth,
    RemoveRules,
}

/// Formats the step as the equivalent shell command.
impl fmt::Display for GatewaySetupStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GatewaySetupStep::EnableForwarding => write!(f, "sysctl net.ipv4.ip_forward=1"),
            GatewaySetupStep::CreateVeth(pid) => write!(
                f,
                "ip link add {HOST_DEVICE} type veth peer name {GUEST_DEVICE} netns {pid}"
            ),
            GatewaySetupStep::AddHostAddress => write!(
                f,
                "ip addr add {HOST_ADDRESS}/{} dev {HOST_DEVICE}",
                GATEWAY_SUBNET.1
            ),
            GatewaySetupStep::SetHostLinkUp => write!(f, "ip link set {HOST_DEVICE} up"),
            GatewaySetupStep::RouteLocalnet => {
                write!(f, "sysctl net.ipv4.conf.{HOST_DEVICE}.route_localnet=1")
            }
            GatewaySetupStep::MountNamespace(pid, kind, path) => {
                write!(f, "mount --bind /proc/{pid}/ns/{kind} {}", path.display())
            }
            GatewaySetupStep::InstallRules(table) => {
                let program = if uses_ip_tables() {
                    "iptables-legacy-restore --noflush"
                } else {
                    "nft -f -"
                };
                write!(f, "{program} <<'END'\n{}END", format_rules(table))
            }
            GatewaySetupStep::UnmountNamespace(path) => write!(f, "umount {}", path.display()),
            GatewaySetupStep::RemoveVeth => write!(f, "ip link delete {HOST_DEVICE}"),
            GatewaySetupStep::RemoveRules => {
                if uses_ip_tables() {
                    write!(
                        f,
                        "iptables-legacy-restore --noflush  # -X {FILTER_TABLE}-post and the other chains"
                    )
                } else {
                    write!(f, "nft delete table ip {FILTER_TABLE}")
                }
            }
        }
    }
}

impl GatewaySetupStep {
    pub fn run(&self) -> io::Result<()> {
        match self {
            GatewaySetupStep::EnableForwarding => fs::write(IP_FORWARD, "1"),
            GatewaySetupStep::CreateVeth(pid) => {
                let netns = File::open(format!("/proc/{pid}/ns/net"))?;
                let (peer, netns) = (GUEST_DEVICE, Some(netns.as_fd()));
                NetlinkSocket::route()?.add_link(HOST_DEVICE, NetworkDeviceKind::Veth { peer, netns })
            }
            GatewaySetupStep::AddHostAddress => NetlinkSocket::route()?
                .add_address(HOST_DEVICE, CidrAddress::v4(HOST_ADDRESS, GATEWAY_SUBNET.1)),
            GatewaySetupStep::SetHostLinkUp => NetlinkSocket::route()?.set_up(HOST_DEVICE, true),
            GatewaySetupStep::RouteLocalnet => {
                NetlinkSocket::route()?.set_ipv4_option(HOST_DEVICE, Ipv4DeviceSetting::RouteLocalnet, true)
            }
            GatewaySetupStep::MountNamespace(pid, kind, path) => mount_namespace(*pid, kind, path),
            GatewaySetupStep::InstallRules(table) => install_rules(table),
            GatewaySetupStep::UnmountNamespace(path) => {
                Ok(umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?)
            }
            GatewaySetupStep::RemoveVeth => NetlinkSocket::route()?.delete_link(HOST_DEVICE),
            GatewaySetupStep::RemoveRules => NetlinkSocket::netfilter()
                .and_then(|mut filter| filter.delete_table(NftablesFamily::Ip, FILTER_TABLE))
                .or_else(|e| legacy::remove(FILTER_TABLE).map_err(|_| e)),
        }
    }
}

/// Bind-mounts a namespace of the process `pid` onto `path`, which must not be a symlink.
fn mount_namespace(pid: i32, kind: &str, path: &Path) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::OpenOptionsExt;
    let target = fs::OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_PATH)
        .open(path)?;
    if !target.metadata()?.is_file() {
        return Err(io::Error::other(
            "the mount target is not a regular file; remove it and run `vagga create_netns` again",
        ));
    }
    let source = format!("/proc/{pid}/ns/{kind}");
    let target = format!("/proc/self/fd/{}", target.as_raw_fd());
    let none = None::<&str>;
    Ok(mount(
        Some(source.as_str()),
        target.as_str(),
        none,
        MsFlags::MS_BIND,
        none,
    )?)
}
