//! Single-use challenges that protect state-changing requests against replay.
//!
//! The daemon issues a challenge, and the client includes it in the MAC of its request. The daemon accepts
//! that request only once, only within one minute, and only in the process that issued the challenge. This
//! works even if the clocks of client and daemon differ.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use rustc_serialize::hex::ToHex;
use sys::random;
use sys::time::MonotonicTime;

use crate::ClockReading;

const CHALLENGE_LIFETIME: Duration = Duration::from_secs(60);
/// Maximum number of used authentication challenges to remember for replay detection. Only clients that have
/// the cluster key can add to this set.
const MAX_USED_CHALLENGES: usize = 10_000;

/// Issues single-use authentication challenges and checks that each is used only once. A challenge has the
/// form `NUMBER-NONCE`, where `NONCE` identifies this process.
#[derive(Debug)]
pub struct AuthChallengeIssuer {
    /// A random value that distinguishes this process from other nodes and from earlier runs on this node.
    process_nonce: String,
    /// Number of the most recently issued challenge. A challenge's number is its monotonic issue time in
    /// milliseconds, increased if necessary to exceed the previous number.
    last_issued: u64,
    /// The numbers of the challenges that a client has already used.
    used: BTreeSet<u64>,
    /// Challenges up to and including this number are rejected.
    expired_up_to: u64,
}

impl AuthChallengeIssuer {
    /// Creates a challenge issuer with a new nonce. Fails if the system cannot provide random bytes.
    pub fn new() -> io::Result<AuthChallengeIssuer> {
        let last = MonotonicTime::now().as_millis();
        Ok(AuthChallengeIssuer {
            process_nonce: random::bytes::<8>()?.to_hex(),
            last_issued: last,
            used: BTreeSet::new(),
            expired_up_to: last,
        })
    }

    /// Returns a new, unique challenge.
    pub fn issue(&mut self, now: ClockReading) -> String {
        self.last_issued = now.monotonic.as_millis().max(self.last_issued + 1);
        format!("{}-{}", self.last_issued, self.process_nonce)
    }

    /// Marks `challenge` as used. Call this only after verifying the request's MAC.
    ///
    /// Returns a message for the user if the challenge has expired, was already used or was issued by another
    /// process.
    pub fn redeem(&mut self, challenge: &str, now: ClockReading) -> Result<(), &'static str> {
        let number = self.check(challenge, now)?;
        self.used.insert(number);
        if self.used.len() > MAX_USED_CHALLENGES {
            self.expired_up_to = self.used.pop_first().unwrap_or_default();
        }
        Ok(())
    }

    /// Returns the number of `challenge` if it can still be redeemed.
    pub(super) fn check(&self, challenge: &str, now: ClockReading) -> Result<u64, &'static str> {
        let (number, process) = challenge.split_once('-').unwrap_or_default();
        let number: u64 = number.parse().unwrap_or_default();
        let is_ours = process == self.process_nonce && number <= self.last_issued;
        let expires_at = MonotonicTime::from_millis(number) + CHALLENGE_LIFETIME;
        if !is_ours || number <= self.expired_up_to || expires_at < now.monotonic {
            return Err("the signed request has expired or was meant for another node; send it again");
        }
        if self.used.contains(&number) {
            return Err(
                "the signed request was already used and cannot be replayed; run the command again \
             to send a newly signed request",
            );
        }
        Ok(number)
    }
}

#[cfg(test)]
mod tests {
    use sys::time::UnixTime;

    use super::*;

    #[test]
    fn challenge_is_single_use_expires_and_is_bound_to_its_process() {
        let mut local = AuthChallengeIssuer::new().unwrap();
        let mut other = AuthChallengeIssuer::new().unwrap();
        let start = local.last_issued;
        let at = |later| ClockReading {
            wall: UnixTime::ZERO,
            monotonic: MonotonicTime::from_millis(start + later),
        };
        let [one, two] = [local.issue(at(1)), local.issue(at(1))];
        assert_ne!(one, two);
        assert_eq!(local.redeem(&one, at(2)), Ok(()));
        assert!(local.redeem(&one, at(2)).unwrap_err().contains("already used"));
        assert_eq!(local.redeem(&two, at(60_001)), Ok(()));
        other.issue(at(9));
        let late = local.issue(at(10));
        for (challenge, elapsed_ms) in [
            (&*late, 60_011),
            ("", 10),
            ("-", 10),
            (&late.replace('-', "0-"), 10),
        ] {
            assert!(local.redeem(challenge, at(elapsed_ms)).is_err(), "{challenge}");
        }
        assert!(other.redeem(&late, at(10)).is_err(), "another process");
    }

    #[test]
    fn evicted_challenge_cannot_be_replayed() {
        let mut local = AuthChallengeIssuer::new().unwrap();
        let now = ClockReading {
            wall: UnixTime::ZERO,
            monotonic: MonotonicTime::from_millis(local.last_issued),
        };
        let first = local.issue(now);
        assert_eq!(local.redeem(&first, now), Ok(()));
        for _ in 0..MAX_USED_CHALLENGES + 1 {
            let next = local.issue(now);
            assert_eq!(local.redeem(&next, now), Ok(()));
        }
        assert_eq!(local.used.len(), MAX_USED_CHALLENGES);
        assert!(local.redeem(&first, now).is_err());
    }
}
