//! Announces a new container's IP address to its neighbors, and probes for address conflicts.
//!
//! The container starts regardless of the result, because the conflicting host may be its predecessor on
//! another node that is about to exit. The host process waits for the response after it has released the
//! container.
//!
//! The MAC address is the same for the same bridge and IP address, so neighbor caches stay valid. Switches do
//! need updating when a container moves between nodes. They learn the new port from the announcement frame.
//!
//! The local bridge forgets a predecessor when its veth pair is removed. A surge instance has its own IP
//! address.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use super::frames::{announcement, holder, kind, question, Mac};
use super::Attachment;
use crate::sys::netlink::Netlink;
use crate::sys::packet::Wire;
use crate::sys::poll;

/// Maximum time to wait for a response. On a local network, it arrives in under a millisecond.
const PATIENCE: Duration = Duration::from_millis(50);
/// Size of the receive buffer. Only this prefix of a frame is inspected.
const LOOKED_AT: usize = 128;

/// The pending announcement of a newly connected container's IP address.
#[derive(Debug)]
pub struct Claim {
    pub(super) plan: Attachment,
    pub(super) host: Netlink,
    pub(super) container: Netlink,
    /// A packet socket in the container's network namespace.
    pub(super) wire: io::Result<Wire>,
}

impl Claim {
    /// Returns the IP address to announce.
    pub fn ip(&self) -> IpAddr {
        self.plan.address.ip
    }

    /// Announces the address. Returns the MAC address of another host that uses it too, if any. Returns early
    /// when `cancel` becomes readable.
    ///
    /// Fails with `NotFound` or `NetworkDown` if the container has exited, and with `PermissionDenied`
    /// without `CAP_NET_RAW`.
    pub fn make(mut self, end: Option<BorrowedFd<'_>>) -> io::Result<Option<Mac>> {
        let (ip, own) = (self.ip(), self.plan.hardware_address());
        let wire = self.wire?;
        // The bridge drops frames from a port until the kernel has marked its link as running.
        self.host.wait_running(&self.plan.outer(), PATIENCE)?;
        wire.bind(self.container.link(&self.plan.inner())?.index, kind(ip))?;
        wire.send(&question(ip, asker(own)))?;
        wire.send(&announcement(ip, own))?;
        let deadline = Instant::now() + PATIENCE;
        let fds: Vec<BorrowedFd<'_>> = [wire.as_fd()].into_iter().chain(end).collect();
        let mut buffer = [0; LOOKED_AT];
        loop {
            let ready = poll::wait(&fds, Some(deadline))?;
            if ready.first() != Some(&true) || Instant::now() > deadline {
                return Ok(None);
            }
            let other = holder(wire.receive(&mut buffer)?, ip, asker(own));
            if other.is_some() {
                // Announce again, because the response may have redirected switches to the other host.
                wire.send(&announcement(ip, own))?;
                return Ok(other);
            }
        }
    }
}

/// Returns the source MAC address for conflict probes.
///
/// It must differ from the container's. An identically configured container on another node has the same MAC
/// address, so switches would not deliver its response here.
fn asker([_, b, c, d, e, f]: Mac) -> Mac {
    [0x06, b, c, d, e, f]
}
