//! Notices when the DNS record of a domain without a certificate changes, so that Caddy can try again at once.
//!
//! After failed validations, Caddy pauses for up to six hours. Let's Encrypt allows five failures per hour and name, so
//! only a new address causes an attempt, and the attempts are limited.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::process::{Child, Stdio};
use std::time::Duration;

use sys::host_program;
use sys::time::MonotonicTime;

const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
const ATTEMPT_WINDOW: Duration = Duration::from_secs(3600);
/// A record that points to no address of this node may belong to another node or to a load balancer, but also to a CDN
/// whose addresses keep changing. Such records leave the last attempt for an address of this node.
const MAX_ATTEMPTS_FOR_OTHER_ADDRESSES: usize = 2;
const MAX_ATTEMPTS: usize = 3;
const MAX_KNOWN_ADDRESSES: usize = 256;
/// The exit code of getent for a name that does not resolve.
const EXIT_NOT_FOUND: i32 = 2;

#[derive(Default)]
struct DomainRecord {
    /// All addresses that have had an attempt. `None` before the first lookup.
    known: Option<BTreeSet<IpAddr>>,
    attempts: Vec<MonotonicTime>,
    next_lookup_at: MonotonicTime,
}

impl DomainRecord {
    /// Returns whether the `addresses` of a lookup call for an attempt. `own` has the addresses of this node.
    fn update(&mut self, addresses: BTreeSet<IpAddr>, own: &[IpAddr], now: MonotonicTime) -> bool {
        let Some(known) = &mut self.known else {
            self.known = Some(addresses);
            return false;
        };
        self.attempts.retain(|time| now < *time + ATTEMPT_WINDOW);
        let new = &addresses - known;
        let limit = match new.iter().any(|address| own.contains(address)) {
            true => MAX_ATTEMPTS,
            false => MAX_ATTEMPTS_FOR_OTHER_ADDRESSES,
        };
        if new.is_empty() || self.attempts.len() >= limit {
            return false;
        }
        if known.len() > MAX_KNOWN_ADDRESSES {
            known.clear();
        }
        known.extend(addresses);
        self.attempts.push(now);
        true
    }
}

/// Looks up one domain at a time. The resolver may block, so a child process calls it.
#[derive(Default)]
pub(super) struct DnsChangeDetector {
    records: BTreeMap<String, DomainRecord>,
    lookup: Option<(String, Child)>,
}

impl DnsChangeDetector {
    /// Watches the `domains` that lack a certificate. Returns one whose record has changed.
    pub(super) fn run_round(&mut self, domains: BTreeSet<String>, now: MonotonicTime) -> Option<String> {
        let changed = self.finish_lookup(now).filter(|domain| domains.contains(domain));
        self.records.retain(|domain, _| domains.contains(domain));
        // A wildcard domain always has the owner's certificate.
        for domain in domains.into_iter().filter(|domain| !domain.starts_with('*')) {
            self.records.entry(domain).or_default();
        }
        let next = self
            .records
            .iter_mut()
            .min_by_key(|(_, record)| record.next_lookup_at);
        if let Some((domain, record)) =
            next.filter(|(_, record)| self.lookup.is_none() && now >= record.next_lookup_at)
        {
            record.next_lookup_at = now + LOOKUP_INTERVAL;
            let mut getent = host_program::command("getent");
            getent
                .args(["ahosts", domain])
                .stdin(Stdio::null())
                .stdout(Stdio::piped());
            self.lookup = getent.spawn().ok().map(|child| (domain.clone(), child));
        }
        changed
    }

    fn finish_lookup(&mut self, now: MonotonicTime) -> Option<String> {
        let (domain, child) = self
            .lookup
            .take_if(|(_, child)| !matches!(child.try_wait(), Ok(None)))?;
        let output = child.wait_with_output().ok()?;
        output
            .status
            .code()
            .filter(|code| [0, EXIT_NOT_FOUND].contains(code))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let addresses = text
            .lines()
            .filter_map(|line| line.split_whitespace().next()?.parse().ok());
        let own = sys::interfaces::addresses().unwrap_or_default();
        self.records
            .get_mut(&domain)?
            .update(addresses.collect(), &own, now)
            .then_some(domain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: u8 = 200;

    fn look_up(record: &mut DomainRecord, hosts: &[u8], minute: u64) -> bool {
        let address = |host: &u8| IpAddr::from([192, 0, 2, *host]);
        let now = MonotonicTime::from_millis(minute * 60_000);
        record.update(hosts.iter().map(address).collect(), &[address(&OWN)], now)
    }

    #[test]
    fn only_a_new_address_causes_an_attempt() {
        let mut record = DomainRecord::default();
        let lookups: [&[u8]; 6] = [&[1], &[1], &[], &[1], &[OWN], &[OWN]];
        let attempts = lookups.map(|hosts| look_up(&mut record, hosts, 0));
        assert_eq!(attempts, [false, false, false, false, true, false]);
    }

    #[test]
    fn changing_addresses_stay_within_the_rate_limit_and_leave_an_attempt_for_this_node() {
        let mut record = DomainRecord::default();
        let attempts = (0..50).filter(|minute| look_up(&mut record, &[*minute], u64::from(*minute)));
        assert_eq!(attempts.count(), MAX_ATTEMPTS_FOR_OTHER_ADDRESSES);
        assert!(look_up(&mut record, &[OWN], 51));
        // A change that had to wait gets its attempt later.
        assert!(!look_up(&mut record, &[100], 52));
        assert!(look_up(&mut record, &[100], 70));
    }
}
