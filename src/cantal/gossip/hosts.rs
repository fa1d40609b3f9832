//! Tracks seed addresses and manually added addresses. Each is pinged until a packet arrives from it or its
//! attempts run out.

use std::collections::BTreeMap;
use std::net::SocketAddr;

const MAX_HOSTS: usize = 1000;
/// Number of unanswered pings after which a non-persistent address is dropped.
const ATTEMPTS: u32 = 8;
/// Maximum delay between two pings to a persistent address.
const LONGEST: u64 = 30_000;

/// The retry state of an address that has not responded yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Host {
    attempts: u32,
    next: u64,
    /// True if the address is retried indefinitely.
    lasts: bool,
}

/// The addresses that were added as possible peers and have not responded yet.
#[derive(Debug, Default)]
pub struct Hosts(BTreeMap<SocketAddr, Host>);

impl Hosts {
    /// Adds `address` or resets its retry state. A persistent address is pinged until it responds. Returns
    /// false if there are too many pending addresses.
    pub fn add(&mut self, address: SocketAddr, lasts: bool, now: u64) -> bool {
        let has_room = self.0.len() < MAX_HOSTS || self.0.contains_key(&address);
        if has_room {
            self.0.insert(
                address,
                Host {
                    attempts: 0,
                    next: now,
                    lasts,
                },
            );
        }
        has_room
    }

    /// Stops pinging `address`. Returns false if the address was not pending.
    pub fn remove(&mut self, address: &SocketAddr) -> bool {
        self.0.remove(address).is_some()
    }

    /// Iterates over the addresses, each with the number of pings sent to it so far.
    pub fn iter(&self) -> impl Iterator<Item = (SocketAddr, u32)> + '_ {
        self.0.iter().map(|(address, host)| (*address, host.attempts))
    }

    /// Returns the addresses to ping now and the addresses that have run out of attempts. The delay doubles
    /// after each ping.
    pub fn due(&mut self, now: u64) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
        let (mut ask, mut given_up) = (Vec::new(), Vec::new());
        self.0.retain(|address, host| {
            if host.next > now {
                return true;
            }
            if host.attempts >= ATTEMPTS && !host.lasts {
                given_up.push(*address);
                return false;
            }
            let pause = 1000u64 << host.attempts.min(ATTEMPTS);
            host.next = now + if host.lasts { pause.min(LONGEST) } else { pause };
            host.attempts += 1;
            ask.push(*address);
            true
        });
        (ask, given_up)
    }
}
