//! Creates, configures, deletes and queries network devices (`RTM_NEWLINK`, `RTM_SETLINK`, `RTM_DELLINK`,
//! `RTM_GETLINK`).

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

use super::message::{NetlinkMessageBuilder, attribute, read_string, read_u16, read_u32};
use super::{NetlinkSocket, operation_error};
use crate::deadline;

const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MASTER: u16 = 10;
const IFLA_OPERSTATE: u16 = 16;
const IFLA_LINKINFO: u16 = 18;
const IFLA_IFALIAS: u16 = 20;
const IFLA_AF_SPEC: u16 = 26;
const IFLA_NET_NS_FD: u16 = 28;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_INFO_SLAVE_DATA: u16 = 5;
const IFLA_BRPORT_MODE: u16 = 4;
const VETH_INFO_PEER: u16 = 1;
const IFLA_INET_CONF: u16 = 1;
/// Size of `struct ifinfomsg`.
const IFINFOMSG_BYTES: usize = 16;
const IF_OPER_UP: u8 = 6;
/// Polling interval while waiting for a device to become operational.
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum length of a device name, excluding the NUL terminator.
const MAX_DEVICE_NAME_BYTES: usize = 15;

/// A network device as reported by the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkDeviceAttributes {
    /// Interface index within the network namespace.
    pub index: u32,
    /// Interface name, such as `eth0`.
    pub name: String,
    /// True if the device is administratively up (`IFF_UP`).
    pub up: bool,
    /// True if the device can carry packets (`IF_OPER_UP`). For a veth device, both ends of the pair must be
    /// up. Always false for the loopback device.
    pub running: bool,
    /// Interface index of the bridge or other master device that this device is attached to.
    pub master: Option<u32>,
    /// Device type, such as `veth` or `bridge`. Empty for physical and loopback devices.
    pub kind: String,
    /// Free-form description of the device, as shown by `ip link`.
    pub alias: String,
    /// Hardware (MAC) address.
    pub address: Vec<u8>,
}

/// The type of network device to create.
#[derive(Debug, Clone, Copy)]
pub enum NetworkDeviceKind<'a> {
    /// A bridge without ports.
    Bridge,
    /// A veth pair.
    Veth {
        /// Name of the peer device.
        peer: &'a str,
        /// Network namespace in which the peer device is created. `None` means the socket's own namespace.
        netns: Option<BorrowedFd<'a>>,
    },
}

/// A per-device IPv4 setting (`net.ipv4.conf.DEVICE.*`) that is set over netlink instead of procfs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ipv4DeviceSetting {
    /// Forwards packets that arrive on this device.
    Forwarding,
    /// Allows routing of 127.0.0.0/8 addresses on this device.
    RouteLocalnet,
}

impl Ipv4DeviceSetting {
    /// Returns the `IPV4_DEVCONF_*` constant from `linux/ip.h`.
    fn number(self) -> u16 {
        match self {
            Ipv4DeviceSetting::Forwarding => 1,
            Ipv4DeviceSetting::RouteLocalnet => 26,
        }
    }
}

impl NetlinkSocket {
    /// Creates a device, which is initially down.
    ///
    /// Fails with `AlreadyExists`, `Unsupported` (the kernel lacks this device type), `InvalidInput` (invalid
    /// name) or `PermissionDenied`.
    pub fn add_link(&mut self, name: &str, kind: NetworkDeviceKind<'_>) -> io::Result<()> {
        let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE | libc::NLM_F_EXCL;
        let mut m = NetlinkMessageBuilder::new(libc::RTM_NEWLINK, flags as u16, &[0; IFINFOMSG_BYTES]);
        m.put_str(IFLA_IFNAME, name);
        let info = m.open_nested(IFLA_LINKINFO);
        let label = match kind {
            NetworkDeviceKind::Bridge => "bridge",
            NetworkDeviceKind::Veth { .. } => "veth",
        };
        m.put_str(IFLA_INFO_KIND, label);
        if let NetworkDeviceKind::Veth { peer, netns } = kind {
            check_name(peer)?;
            let data = m.open_nested(IFLA_INFO_DATA);
            let peer_info = m.open_nested(VETH_INFO_PEER);
            m.put_raw(&[0; IFINFOMSG_BYTES]).put_str(IFLA_IFNAME, peer);
            if let Some(fd) = netns {
                m.put_u32(IFLA_NET_NS_FD, fd.as_raw_fd() as u32);
            }
            m.close_nested(peer_info);
            m.close_nested(data);
        }
        m.close_nested(info);
        check_name(name)?;
        self.request(&format!("add {label} device {name}"), m)
    }

    /// Deletes a device. Deleting one end of a veth pair deletes both. Fails with `NotFound` if the device
    /// does not exist.
    pub fn delete_link(&mut self, name: &str) -> io::Result<()> {
        let m = link_message(libc::RTM_DELLINK, name, 0)?;
        self.request(&format!("delete device {name}"), m)
    }

    /// Brings a device up or down.
    pub fn set_up(&mut self, name: &str, up: bool) -> io::Result<()> {
        let m = link_message(libc::RTM_NEWLINK, name, if up { libc::IFF_UP as u32 } else { 0 })?;
        self.request(
            &format!("set device {name} {}", if up { "up" } else { "down" }),
            m,
        )
    }

    /// Attaches a device to the bridge `master`, or detaches it if `master` is `None`.
    pub fn set_master(&mut self, name: &str, master: Option<&str>) -> io::Result<()> {
        let index = master.map(|m| self.index(m)).transpose()?.unwrap_or(0);
        let mut m = link_message(libc::RTM_SETLINK, name, 0)?;
        m.put_u32(IFLA_MASTER, index);
        let operation = match master {
            Some(bridge) => format!("attach device {name} to bridge {bridge}"),
            None => format!("detach device {name} from its bridge"),
        };
        self.request(&operation, m)
    }

    /// Lets a bridge send frames back through the port `name` on which they arrived, and brings the port up.
    pub fn enable_hairpin(&mut self, name: &str) -> io::Result<()> {
        let mut m = link_message(libc::RTM_NEWLINK, name, libc::IFF_UP as u32)?;
        let info = m.open_nested(IFLA_LINKINFO);
        let port = m.open_nested(IFLA_INFO_SLAVE_DATA);
        m.put(IFLA_BRPORT_MODE, &[1]);
        m.close_nested(port);
        m.close_nested(info);
        self.request(&format!("enable hairpin mode on device {name}"), m)
    }

    /// Sets the hardware address of a device. Ethernet-like devices take six bytes.
    pub fn set_hardware_address(&mut self, name: &str, address: &[u8]) -> io::Result<()> {
        let mut m = link_message(libc::RTM_SETLINK, name, 0)?;
        m.put(IFLA_ADDRESS, address);
        self.request(&format!("set the hardware address of device {name}"), m)
    }

    /// Sets the device description that `ip link` shows, truncated to 255 bytes.
    pub fn set_alias(&mut self, name: &str, alias: &str) -> io::Result<()> {
        let mut m = link_message(libc::RTM_SETLINK, name, 0)?;
        m.put(IFLA_IFALIAS, &alias.as_bytes()[..alias.floor_char_boundary(255)]);
        self.request(&format!("set the alias of device {name}"), m)
    }

    /// Sets an IPv4 option of one device.
    pub fn set_ipv4_option(&mut self, name: &str, option: Ipv4DeviceSetting, on: bool) -> io::Result<()> {
        let mut m = link_message(libc::RTM_SETLINK, name, 0)?;
        let families = m.open_nested(IFLA_AF_SPEC);
        let ipv4 = m.open_nested(libc::AF_INET as u16);
        let options = m.open_nested(IFLA_INET_CONF);
        m.put_u32(option.number(), on.into());
        m.close_nested(options);
        m.close_nested(ipv4);
        m.close_nested(families);
        self.request(&format!("set {option:?} of device {name}"), m)
    }

    /// Looks up a device by name. Fails with `NotFound` if it does not exist.
    pub fn link(&mut self, name: &str) -> io::Result<NetworkDeviceAttributes> {
        let operation = format!("find device {name}");
        let m = link_message(libc::RTM_GETLINK, name, 0)?;
        let links = self.query(&operation, m, read_link)?;
        let missing = || {
            operation_error(
                &operation,
                io::Error::from_raw_os_error(libc::ENODEV),
                String::new(),
            )
        };
        links.into_iter().next().ok_or_else(missing)
    }

    /// Waits until a device can carry packets, which happens shortly after it is brought up. Returns `false`
    /// on timeout.
    pub fn wait_running(&mut self, name: &str, timeout: Duration) -> io::Result<bool> {
        deadline::try_wait_until(timeout, LINK_POLL_INTERVAL, || Ok(self.link(name)?.running))
    }

    pub(super) fn index(&mut self, name: &str) -> io::Result<u32> {
        self.link(name).map(|link| link.index)
    }
}

/// Builds a netlink request of type `kind` for the network device `name`. `up` is the desired value of the
/// `IFF_UP` flag and only applies to `RTM_NEWLINK`.
fn link_message(kind: u16, name: &str, up: u32) -> io::Result<NetlinkMessageBuilder> {
    check_name(name)?;
    let mut family_header = [0; IFINFOMSG_BYTES];
    let change = match kind {
        libc::RTM_NEWLINK => libc::IFF_UP as u32,
        _ => 0,
    };
    family_header[8..12].copy_from_slice(&up.to_ne_bytes());
    family_header[12..16].copy_from_slice(&change.to_ne_bytes());
    let mut m = NetlinkMessageBuilder::new(
        kind,
        (libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16,
        &family_header,
    );
    m.put_str(IFLA_IFNAME, name);
    Ok(m)
}

/// Rejects device names that the kernel would misinterpret. The kernel rejects other invalid names itself.
fn check_name(name: &str) -> io::Result<()> {
    if name.is_empty() || name.len() > MAX_DEVICE_NAME_BYTES || name.contains(['\0', '%', '/']) {
        let error = io::Error::from_raw_os_error(libc::EINVAL);
        return Err(operation_error(
            &format!("device name {name:?}"),
            error,
            "must be 1 to 15 bytes long and contain no / or %".into(),
        ));
    }
    Ok(())
}

fn read_link(body: &[u8]) -> Option<NetworkDeviceAttributes> {
    let rest = body.get(IFINFOMSG_BYTES..)?;
    // The device type is read only to check that the `ifinfomsg` header is complete.
    read_u16(body, 2)?;
    let string_attribute = |kind| attribute(rest, kind).map(read_string).unwrap_or_default();
    let info = attribute(rest, IFLA_LINKINFO).unwrap_or_default();
    Some(NetworkDeviceAttributes {
        index: read_u32(body, 4)?,
        name: string_attribute(IFLA_IFNAME),
        up: read_u32(body, 8)? & libc::IFF_UP as u32 != 0,
        running: attribute(rest, IFLA_OPERSTATE) == Some(&[IF_OPER_UP]),
        master: attribute(rest, IFLA_MASTER).and_then(|v| read_u32(v, 0)),
        kind: attribute(info, IFLA_INFO_KIND)
            .map(read_string)
            .unwrap_or_default(),
        alias: string_attribute(IFLA_IFALIAS),
        address: attribute(rest, IFLA_ADDRESS).unwrap_or_default().to_vec(),
    })
}
