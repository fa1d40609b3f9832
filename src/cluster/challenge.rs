//! Single-use challenges that protect state-changing requests against replay.
//!
//! The daemon issues a challenge, and the client includes it in the request's MAC. The request is then valid
//! only once, for one minute and for this daemon process, even if the clocks of client and daemon differ.

use std::collections::BTreeSet;
use std::io;

use rustc_serialize::hex::ToHex;

use super::Now;
use crate::sys::{monotonic, random};

const VALID: u64 = 60_000;
/// Maximum number of used challenges to remember. Only clients that have the cluster key can add entries.
const MOST: usize = 10_000;

/// Issues and redeems the authentication challenges of this process. A challenge has the form `NUMBER-NONCE`.
#[derive(Debug)]
pub struct Challenges {
    /// A random value that distinguishes this process from other nodes and from earlier runs on this node.
    process: String,
    /// Number of the latest challenge: its monotonic issue time in milliseconds, or the previous number plus
    /// one if that is larger.
    last: u64,
    /// Numbers of the challenges that have already been redeemed.
    answered: BTreeSet<u64>,
    /// Challenges up to and including this number are rejected.
    over: u64,
}

impl Challenges {
    /// Creates a challenge issuer with a new nonce. Fails if the system cannot provide random bytes.
    pub fn new() -> io::Result<Challenges> {
        let last = monotonic::millis();
        Ok(Challenges {
            process: random::bytes::<8>()?.to_hex(),
            last,
            answered: BTreeSet::new(),
            over: last,
        })
    }

    /// Returns a new, unique challenge.
    pub fn next(&mut self, now: Now) -> String {
        self.last = now.steady.max(self.last + 1);
        format!("{}-{}", self.last, self.process)
    }

    /// Marks `challenge` as used. Call this only after verifying the request's MAC.
    ///
    /// Returns a message for the user if the challenge has expired, was already used or was issued by another
    /// process.
    pub fn answer(&mut self, challenge: &str, now: Now) -> Result<(), &'static str> {
        let (number, process) = challenge.split_once('-').unwrap_or_default();
        let number: u64 = number.parse().unwrap_or_default();
        let is_ours = process == self.process && number <= self.last;
        if !is_ours || number <= self.over || number + VALID < now.steady {
            return Err("the signed request has expired or was meant for another node; send it again");
        }
        if !self.answered.insert(number) {
            return Err("the signed request was already used and cannot be replayed; sign a new request");
        }
        if self.answered.len() > MOST {
            self.over = self.answered.pop_first().unwrap_or_default();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_challenge_is_good_here_for_a_minute_and_once() {
        let mut here = Challenges::new().unwrap();
        let mut there = Challenges::new().unwrap();
        let begin = here.last;
        let at = |later| Now {
            wall: 0,
            steady: begin + later,
        };
        let [one, two] = [here.next(at(1)), here.next(at(1))];
        assert_ne!(one, two);
        assert_eq!(here.answer(&one, at(2)), Ok(()));
        assert!(here.answer(&one, at(2)).unwrap_err().contains("already used"));
        assert_eq!(here.answer(&two, at(60_001)), Ok(()));
        there.next(at(9));
        let late = here.next(at(10));
        for (challenge, moment) in [
            (&*late, 60_011),
            ("", 10),
            ("-", 10),
            (&late.replace('-', "0-"), 10),
        ] {
            assert!(here.answer(challenge, at(moment)).is_err(), "{challenge}");
        }
        assert!(there.answer(&late, at(10)).is_err(), "another process");
    }

    #[test]
    fn what_is_forgotten_counts_no_more() {
        let mut here = Challenges::new().unwrap();
        let now = Now {
            wall: 0,
            steady: here.last,
        };
        let first = here.next(now);
        assert_eq!(here.answer(&first, now), Ok(()));
        for _ in 0..MOST + 1 {
            let next = here.next(now);
            assert_eq!(here.answer(&next, now), Ok(()));
        }
        assert_eq!(here.answered.len(), MOST);
        assert!(here.answer(&first, now).is_err());
    }
}
