//! Changes the main routing table with `RTM_NEWROUTE` and `RTM_DELROUTE`.

use std::fmt;
use std::io;
use std::net::IpAddr;

use super::NetlinkSocket;
use super::address::{CidrAddress, family, octets};
use super::message::NetlinkMessageBuilder;

const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;

/// A route in the main routing table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkRoute {
    /// Destination network. `None` means the default route.
    pub destination: Option<CidrAddress>,
    /// Gateway address. `None` means that the destination is directly reachable.
    pub via: Option<IpAddr>,
    /// Outgoing device. If `None`, the kernel derives it from the gateway address.
    pub device: Option<String>,
}

impl NetworkRoute {
    /// Creates a default route through `gateway`.
    pub fn default_via(gateway: IpAddr) -> NetworkRoute {
        NetworkRoute {
            destination: None,
            via: Some(gateway),
            device: None,
        }
    }
}

impl fmt::Display for NetworkRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.destination {
            Some(to) => write!(f, "{to}")?,
            None => f.write_str("default")?,
        }
        if let Some(via) = &self.via {
            write!(f, " via {via}")?;
        }
        match &self.device {
            Some(device) => write!(f, " dev {device}"),
            None => Ok(()),
        }
    }
}

impl NetlinkSocket {
    /// Adds a route. Fails with `AlreadyExists`, or with `NetworkUnreachable` if there is no route to the
    /// gateway.
    pub fn add_route(&mut self, route: &NetworkRoute) -> io::Result<()> {
        let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE | libc::NLM_F_EXCL;
        let m = self.route_message(libc::RTM_NEWROUTE, flags, libc::RTN_UNICAST, route)?;
        self.request(&format!("add route {route}"), m)
    }

    /// Adds or removes a route that makes connections to `destination` fail at once. Succeeds if nothing changes.
    pub fn set_unreachable(&mut self, destination: CidrAddress, is_unreachable: bool) -> io::Result<()> {
        let route = NetworkRoute {
            destination: Some(destination),
            via: None,
            device: None,
        };
        let (kind, flags) = match is_unreachable {
            true => (libc::RTM_NEWROUTE, libc::NLM_F_CREATE | libc::NLM_F_REPLACE),
            false => (libc::RTM_DELROUTE, 0),
        };
        let flags = flags | libc::NLM_F_REQUEST | libc::NLM_F_ACK;
        let m = self.route_message(kind, flags, libc::RTN_UNREACHABLE, &route)?;
        match self.request(&format!("change the unreachable route {route}"), m) {
            Err(e) if super::errno(&e) == Some(libc::ESRCH) => Ok(()),
            result => result,
        }
    }

    fn route_message(
        &mut self,
        kind: u16,
        flags: i32,
        route_type: u8,
        route: &NetworkRoute,
    ) -> io::Result<NetlinkMessageBuilder> {
        let ip = route.destination.map(|to| to.ip).or(route.via);
        let ip = ip.ok_or(io::ErrorKind::InvalidInput)?;
        let scope = match route.via {
            Some(_) => libc::RT_SCOPE_UNIVERSE,
            None => libc::RT_SCOPE_LINK,
        };
        let prefix = route.destination.map_or(0, |to| to.prefix);
        let (table, protocol) = (libc::RT_TABLE_MAIN, libc::RTPROT_BOOT);
        let family_header = [
            family(ip),
            prefix,
            0,
            0,
            table,
            protocol,
            scope,
            route_type,
            0,
            0,
            0,
            0,
        ];
        let mut m = NetlinkMessageBuilder::new(kind, flags as u16, &family_header);
        if let Some(to) = route.destination {
            m.put(RTA_DST, &octets(to.ip));
        }
        if let Some(via) = route.via {
            m.put(RTA_GATEWAY, &octets(via));
        }
        if let Some(device) = &route.device {
            let index = self.index(device)?;
            m.put_u32(RTA_OIF, index);
        }
        Ok(m)
    }
}
