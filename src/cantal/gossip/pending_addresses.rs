//! Tracks seed addresses and manually added addresses of possible peers. Each address is pinged until a
//! packet arrives from it or the maximum number of attempts is reached.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use sys::time::MonotonicTime;

const MAX_PENDING_ADDRESSES: usize = 1000;
/// Number of unanswered pings after which an address is dropped, unless it was added to be retried
/// indefinitely.
const MAX_ATTEMPTS: u32 = 8;
/// Maximum delay between two pings to a persistent address.
const MAX_PERSISTENT_BACKOFF: Duration = Duration::from_secs(30);

/// The retry state of an address that has not responded yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingAddressRetry {
    attempts: u32,
    next_attempt: MonotonicTime,
    /// True if the address is retried indefinitely.
    is_persistent: bool,
}

/// The addresses that were added as possible peers and have not responded yet.
#[derive(Debug, Default)]
pub struct PendingPeerAddresses(BTreeMap<SocketAddr, PendingAddressRetry>);

impl PendingPeerAddresses {
    /// Adds `address` or resets its retry state. If `is_persistent` is true, the address is pinged until it
    /// responds, with no limit on attempts. Returns false if there are too many pending addresses.
    pub fn add(&mut self, address: SocketAddr, is_persistent: bool, now: MonotonicTime) -> bool {
        let has_capacity = self.0.len() < MAX_PENDING_ADDRESSES || self.0.contains_key(&address);
        if has_capacity {
            self.0.insert(
                address,
                PendingAddressRetry {
                    attempts: 0,
                    next_attempt: now,
                    is_persistent,
                },
            );
        }
        has_capacity
    }

    /// Stops pinging `address`. Returns false if the address was not pending.
    pub fn remove(&mut self, address: &SocketAddr) -> bool {
        self.0.remove(address).is_some()
    }

    /// Iterates over the addresses, each with the number of pings sent to it so far.
    pub fn iter(&self) -> impl Iterator<Item = (SocketAddr, u32)> + '_ {
        self.0.iter().map(|(address, retry)| (*address, retry.attempts))
    }

    /// Returns the addresses to ping now, and the addresses that have reached the maximum number of attempts.
    /// The retry delay of an address doubles after each ping.
    pub fn take_due(&mut self, now: MonotonicTime) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
        let (mut to_ping, mut expired) = (Vec::new(), Vec::new());
        self.0.retain(|address, retry| {
            if retry.next_attempt > now {
                return true;
            }
            if retry.attempts >= MAX_ATTEMPTS && !retry.is_persistent {
                expired.push(*address);
                return false;
            }
            let delay = Duration::from_secs(1 << retry.attempts.min(MAX_ATTEMPTS));
            retry.next_attempt = now
                + if retry.is_persistent {
                    delay.min(MAX_PERSISTENT_BACKOFF)
                } else {
                    delay
                };
            retry.attempts += 1;
            to_ping.push(*address);
            true
        });
        (to_ping, expired)
    }
}
