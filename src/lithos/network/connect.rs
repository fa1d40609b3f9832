//! Creates and configures the veth pair of a `BridgeAttachment`. The calling process must be in the host's
//! network namespace and have `CAP_NET_ADMIN` in both namespaces.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use super::frames::Mac;
use super::{Attachment, Claim};
use crate::sys::namespace::setns;
use crate::sys::netlink::{LinkKind, Netlink, Route};
use crate::sys::packet::Wire;
use crate::sys::process::Namespaces;

/// The network namespace of the current process.
const OWN: &str = "/proc/self/ns/net";
/// The MAC address of the host end of every veth pair.
///
/// A bridge without its own MAC address uses the lowest address among its ports. With distinct addresses,
/// starting or stopping a container could change it, and the other containers would lose their gateway until
/// they resolve it again.
const OUTER_ADDRESS: Mac = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff];

impl Attachment {
    /// Attaches the network namespace `netns` to the bridge, first deleting any interface that has the host
    /// end's name. Returns the announcement to send once the container resumes.
    ///
    /// The veth pair is created in the container's namespace. If setup fails or the container dies, the pair
    /// disappears with that namespace and leaves nothing on the host. Errors describe the failed operation.
    pub fn connect(&self, netns: BorrowedFd<'_>) -> io::Result<Claim> {
        let here = File::open(OWN)?;
        let (inner, outer) = (self.inner(), self.outer());
        let mut host = Netlink::route()?;
        // Check that the bridge exists before creating anything.
        host.link(&self.bridge)?;
        remove(&mut host, &outer)?;
        let (mut container, wire) = within(netns, || Ok((Netlink::route()?, Wire::open())))?;
        let cable = LinkKind::Veth {
            peer: &outer,
            netns: Some(here.as_fd()),
        };
        container.add_link(&inner, cable)?;
        host.set_hardware_address(&outer, &OUTER_ADDRESS)?;
        host.set_master(&outer, Some(&self.bridge))?;
        host.set_up(&outer, true)?;
        container.set_hardware_address(&inner, &self.hardware_address())?;
        container.set_up("lo", true)?;
        container.add_address(&inner, self.address)?;
        container.set_up(&inner, true)?;
        if let Some(gateway) = self.gateway {
            // Specify the device, because IPv6 gateways often have link-local addresses.
            let device = Some(inner);
            container.add_route(&Route {
                device,
                ..Route::default_via(gateway)
            })?;
        }
        Ok(Claim {
            plan: self.clone(),
            host,
            container,
            wire,
        })
    }
}

fn remove(host: &mut Netlink, name: &str) -> io::Result<()> {
    match host.delete_link(name) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// Calls `run` in the network namespace `netns`, then switches back. If switching back fails, the error is
/// returned and the process must not continue.
pub fn within<T>(netns: BorrowedFd<'_>, run: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let here = File::open(OWN)?;
    setns(netns, Namespaces::NET)?;
    let result = run();
    setns(here.as_fd(), Namespaces::NET)?;
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lithos::network::frames;
    use crate::sys::namespace::unshare;
    use crate::sys::netlink::Address;
    use crate::sys::process::{exit_now, fork, wait, Fork, Status, WaitOptions};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    const ROUTER: &str = "10.88.0.1";

    /// Runs `test` in a private network namespace that simulates the host. Its bridge `br0` has the gateway's
    /// address.
    fn on_a_host(test: impl FnOnce(&mut Netlink) -> io::Result<()>) {
        let Fork::Parent(child) = fork(Namespaces::USER | Namespaces::NET).unwrap() else {
            let result = Netlink::route().and_then(|mut host| {
                host.add_link("br0", LinkKind::Bridge)?;
                host.add_address("br0", address(ROUTER, 24))?;
                host.set_up("br0", true)?;
                test(&mut host)
            });
            if let Err(e) = &result {
                eprintln!("{e}");
            }
            exit_now(if result.is_ok() { 0 } else { 1 });
        };
        let (_, status) = wait(Some(child.pid), WaitOptions::default()).unwrap().unwrap();
        assert_eq!(status, Status::Exited(0));
    }

    fn address(ip: &str, prefix: u8) -> Address {
        Address {
            ip: ip.parse().unwrap(),
            prefix,
        }
    }

    fn attachment(bridge: &str) -> Attachment {
        Attachment {
            bridge: bridge.into(),
            address: address("10.88.0.10", 24),
            gateway: Some(ROUTER.parse().unwrap()),
        }
    }

    /// Creates a network namespace for a container.
    fn container() -> io::Result<File> {
        let here = File::open(OWN)?;
        unshare(Namespaces::NET)?;
        let fresh = File::open(OWN);
        setns(here.as_fd(), Namespaces::NET)?;
        fresh
    }

    fn must(holds: bool, what: &str) -> io::Result<()> {
        if holds {
            Ok(())
        } else {
            Err(io::Error::other(what.to_string()))
        }
    }

    #[test]
    fn a_container_is_reached_over_the_bridge_and_reaches_the_router() {
        on_a_host(|host| {
            let netns = container()?;
            let plan = attachment("br0");
            plan.connect(netns.as_fd())?;
            let listener = within(netns.as_fd(), || TcpListener::bind(("10.88.0.10", 80)))?;
            must(TcpStream::connect(("10.88.0.10", 80)).is_ok(), "from the host")?;
            let router = TcpListener::bind((ROUTER, 0))?;
            let port = router.local_addr()?.port();
            within(netns.as_fd(), || TcpStream::connect((ROUTER, port)))?;
            let outer = host.link(&plan.outer())?;
            must(
                outer.up && outer.master == Some(host.link("br0")?.index),
                "a port of the bridge",
            )?;
            let mut inside = within(netns.as_fd(), Netlink::route)?;
            let routes = within(netns.as_fd(), || {
                std::fs::read_to_string("/proc/thread-self/net/route")
            })?;
            must(
                routes.contains(&format!("{}\t00000000\t", plan.inner())),
                "default route",
            )?;
            must(
                inside.link(&plan.inner())?.address == plan.hardware_address(),
                "fixed address",
            )?;
            drop(listener);
            Ok(())
        });
    }

    #[test]
    fn a_successor_takes_the_name_over_and_nothing_remains() {
        on_a_host(|host| {
            let plan = attachment("br0");
            let first = container()?;
            plan.connect(first.as_fd())?;
            let second = container()?;
            plan.connect(second.as_fd())?;
            let mut old = within(first.as_fd(), Netlink::route)?;
            must(old.link(&plan.inner()).is_err(), "the first has lost its cable")?;
            must(host.link(&plan.outer()).is_ok(), "the second has one")
        });
    }

    #[test]
    fn neighbours_are_told_and_the_twin_on_another_machine_is_found() {
        on_a_host(|host| {
            let ear = Wire::open()?;
            ear.bind(host.link("br0")?.index, frames::kind([10, 88, 0, 10].into()))?;
            let bridge = |host: &mut Netlink| host.link("br0").map(|link| link.address);
            for ip in ["10.88.0.10", "fd00:88::10"] {
                let plan = Attachment {
                    address: address(ip, 24),
                    gateway: None,
                    ..attachment("br0")
                };
                let (own, first) = (plan.hardware_address(), container()?);
                must(plan.connect(first.as_fd())?.make(None)?.is_none(), "nobody else")?;
                must(
                    bridge(host)? == OUTER_ADDRESS,
                    "the bridge has the address of all cables",
                )?;
                // Simulate an identically configured container on another node.
                let twin = container()?;
                let mut inside = within(twin.as_fd(), Netlink::route)?;
                let netns = Some(twin.as_fd());
                host.add_link("twin", LinkKind::Veth { peer: "eth0", netns })?;
                host.set_hardware_address("twin", &OUTER_ADDRESS)?;
                host.set_master("twin", Some("br0"))?;
                host.set_up("twin", true)?;
                inside.set_hardware_address("eth0", &own)?;
                inside.add_address("eth0", plan.address)?;
                inside.set_up("eth0", true)?;
                host.wait_running("twin", Duration::from_secs(5))?;
                let second = container()?;
                must(plan.connect(second.as_fd())?.make(None)? == Some(own), ip)?;
                must(bridge(host)? == OUTER_ADDRESS, "and keeps it")?;
                host.delete_link("twin")?;
            }
            let (ip, plan) = ([10, 88, 0, 10].into(), attachment("br0"));
            let told = frames::announcement(ip, plan.hardware_address());
            let mut buffer = [0; 128];
            while ear.receive(&mut buffer)? != told {}
            Ok(())
        });
    }

    #[test]
    fn a_missing_bridge_is_named_and_nothing_is_made() {
        on_a_host(|host| {
            let netns = container()?;
            let error = attachment("br7").connect(netns.as_fd()).unwrap_err();
            must(error.to_string().contains("br7"), &error.to_string())?;
            must(host.link(&attachment("br7").outer()).is_err(), "no cable")
        });
    }

    #[test]
    fn an_ipv6_address_is_usable_at_once() {
        on_a_host(|host| {
            host.add_address("br0", address("fd00:88::1", 64))?;
            let netns = container()?;
            let plan = Attachment {
                address: address("fd00:88::10", 64),
                gateway: Some("fd00:88::1".parse().unwrap()),
                ..attachment("br0")
            };
            plan.connect(netns.as_fd())?;
            let _listener = within(netns.as_fd(), || TcpListener::bind(("fd00:88::10", 80)))?;
            must(TcpStream::connect(("fd00:88::10", 80)).is_ok(), "reached")
        });
    }
}
