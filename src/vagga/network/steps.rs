//! The individual changes that creating or destroying the gateway makes to the host.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::mount::{mount, umount2, MntFlags, MsFlags};

use crate::sys::netlink::nftables::{Family, Table};
use crate::sys::netlink::{Address, Ipv4Option, LinkKind, Netlink};

use super::{by_ip_tables, install, legacy, said};

/// Name of the host's end of the veth pair to the gateway.
pub const HOST_DEVICE: &str = "vagga";
/// Name of the gateway's end of the veth pair to the host.
pub const GUEST_DEVICE: &str = "vagga_guest";
/// Address of the host's end of the veth pair to the gateway.
pub const HOST: Ipv4Addr = Ipv4Addr::new(172, 23, 255, 1);
/// Address of the gateway. The host reaches forwarded ports at this address.
pub const GUEST: Ipv4Addr = Ipv4Addr::new(172, 23, 255, 2);
/// Network address and prefix length of the link between the host and the gateway.
pub const CABLE: (Ipv4Addr, u8) = (Ipv4Addr::new(172, 23, 255, 0), 30);
/// Name of vagga's packet filter tables.
pub const TABLE: &str = "vagga";
/// The sysctl that enables IPv4 forwarding on the host.
pub const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";

/// One change to the host that creates or destroys part of the gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Forward,
    Cable(i32),
    HostAddress,
    HostUp,
    RouteLocalnet,
    Keep(i32, &'static str, PathBuf),
    Rules(Table),
    Release(PathBuf),
    RemoveCable,
    RemoveRules,
}

/// Formats the step as the equivalent shell command.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Forward => write!(f, "sysctl net.ipv4.ip_forward=1"),
            Step::Cable(pid) => write!(
                f,
                "ip link add {HOST_DEVICE} type veth peer name {GUEST_DEVICE} netns {pid}"
            ),
            Step::HostAddress => write!(f, "ip addr add {HOST}/{} dev {HOST_DEVICE}", CABLE.1),
            Step::HostUp => write!(f, "ip link set {HOST_DEVICE} up"),
            Step::RouteLocalnet => write!(f, "sysctl net.ipv4.conf.{HOST_DEVICE}.route_localnet=1"),
            Step::Keep(pid, kind, path) => write!(f, "mount --bind /proc/{pid}/ns/{kind} {}", path.display()),
            Step::Rules(table) => {
                let program = match by_ip_tables() {
                    true => "iptables-legacy-restore --noflush",
                    false => "nft -f -",
                };
                write!(f, "{program} <<'END'\n{}END", said(table))
            }
            Step::Release(path) => write!(f, "umount {}", path.display()),
            Step::RemoveCable => write!(f, "ip link delete {HOST_DEVICE}"),
            Step::RemoveRules => match by_ip_tables() {
                true => write!(
                    f,
                    "iptables-legacy-restore --noflush  # -X {TABLE}-post and the other chains"
                ),
                false => write!(f, "nft delete table ip {TABLE}"),
            },
        }
    }
}

impl Step {
    pub fn run(&self) -> io::Result<()> {
        match self {
            Step::Forward => fs::write(IP_FORWARD, "1"),
            Step::Cable(pid) => {
                let netns = File::open(format!("/proc/{pid}/ns/net"))?;
                let (peer, netns) = (GUEST_DEVICE, Some(netns.as_fd()));
                Netlink::route()?.add_link(HOST_DEVICE, LinkKind::Veth { peer, netns })
            }
            Step::HostAddress => Netlink::route()?.add_address(HOST_DEVICE, Address::v4(HOST, CABLE.1)),
            Step::HostUp => Netlink::route()?.set_up(HOST_DEVICE, true),
            Step::RouteLocalnet => {
                Netlink::route()?.set_ipv4_option(HOST_DEVICE, Ipv4Option::RouteLocalnet, true)
            }
            Step::Keep(pid, kind, path) => keep(*pid, kind, path),
            Step::Rules(table) => install(table),
            Step::Release(path) => Ok(umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?),
            Step::RemoveCable => Netlink::route()?.delete_link(HOST_DEVICE),
            Step::RemoveRules => Netlink::netfilter()
                .and_then(|mut filter| filter.delete_table(Family::Ip, TABLE))
                .or_else(|e| legacy::remove(TABLE).map_err(|_| e)),
        }
    }
}

/// Bind-mounts a namespace of the process `pid` onto `path`, which must not be a symlink.
fn keep(pid: i32, kind: &str, path: &Path) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::OpenOptionsExt;
    let target = fs::OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_PATH)
        .open(path)?;
    if !target.metadata()?.is_file() {
        return Err(io::Error::other(
            "the mount target is not a regular file; remove it and run `vagga _create_netns` again",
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
