//! What a daemon gives those who want to change something, for their code to cover: so their request is good for this process only, for a
//! minute, and once, whatever the clocks of the machines say.

use std::collections::BTreeSet;
use std::io;

use rustc_serialize::hex::ToHex;

use super::Now;
use crate::sys::{monotonic, random};

/// A challenge can be answered for so long, milliseconds.
const VALID: u64 = 60_000;
/// Requests that are remembered; only those who have the key add to them.
const MOST: usize = 10_000;

/// The challenges of this process, `NUMBER-PROCESS`.
#[derive(Debug)]
pub struct Challenges {
    /// Other machines, and this one after a restart, have another.
    process: String,
    /// Number of the last one: the moment when it was given, or one more than the one before.
    last: u64,
    /// Numbers that were answered.
    answered: BTreeSet<u64>,
    /// Up to this number no answer counts.
    over: u64,
}

impl Challenges {
    /// Errors: the system has no random numbers.
    pub fn new() -> io::Result<Challenges> {
        let last = monotonic::millis();
        Ok(Challenges {
            process: random::bytes::<8>()?.to_hex(),
            last,
            answered: BTreeSet::new(),
            over: last,
        })
    }

    /// A challenge that no other client gets.
    pub fn next(&mut self, now: Now) -> String {
        self.last = now.steady.max(self.last + 1);
        format!("{}-{}", self.last, self.process)
    }

    /// Takes an answer, which does not count a second time. To be asked after its code was found to be right. Errors: what to do.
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
