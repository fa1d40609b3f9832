//! Runs the readiness check of a service. Polling stops once the service is ready or the check times out.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::daemon::ready;
use crate::lithos::knot::decide::design::{Condition, Ready};
use crate::lithos::knot::watch::health::place;
use crate::sys::listeners::Holder;

/// Interval between readiness probes.
const PAUSE: Duration = Duration::from_millis(50);
/// Timeout for the connection of a TCP readiness probe.
const CONNECT: Duration = Duration::from_millis(200);

/// The result of polling a readiness check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The state has not changed.
    Pending,
    /// The service became ready. Returned only once.
    Ready,
    /// The service did not become ready in time. Returned only once.
    TooLate,
}

/// Polls a service until it is ready. Inactive if there is no check or the check has finished.
#[derive(Debug, Default)]
pub struct Readiness {
    wanted: Option<Wanted>,
}

#[derive(Debug)]
struct Wanted {
    condition: Condition,
    ids: (u32, u32),
    /// Sockets that were listening on the port before the service started, and so cannot belong to it.
    before: Vec<u64>,
    until: Instant,
    next: Instant,
}

impl Readiness {
    /// Starts the check, with the timeout counting from `now`. `preexisting_sockets` were listening on the
    /// port before the service started.
    pub fn begin(ready: Option<&Ready>, before: &[u64], now: Instant) -> Readiness {
        let wanted = ready.map(|ready| Wanted {
            condition: ready.condition.clone(),
            ids: ready.ids,
            before: before.to_vec(),
            until: now + ready.timeout,
            next: now,
        });
        Readiness { wanted }
    }

    /// Returns the time at which `poll` must be called next.
    pub fn deadline(&self) -> Option<Instant> {
        let wanted = self.wanted.as_ref()?;
        Some(match wanted.condition {
            Condition::Notify => wanted.until,
            _ => wanted.next.min(wanted.until),
        })
    }

    /// Extends the timeout to at least `at`.
    pub fn extend(&mut self, at: Instant) {
        if let Some(wanted) = &mut self.wanted {
            wanted.until = wanted.until.max(at);
        }
    }

    /// Runs a probe if one is due. `has_notified` is `true` if the service has sent `READY=1`.
    pub fn look(&mut self, now: Instant, said: bool) -> Verdict {
        let Some(wanted) = &mut self.wanted else {
            return Verdict::Pending;
        };
        let is_ready = match &wanted.condition {
            Condition::Notify => said,
            _ if now < wanted.next => false,
            Condition::Tcp(address) => serves(*address, wanted.ids, &wanted.before),
            Condition::File(path) => ready::exists(path),
        };
        if now >= wanted.next {
            wanted.next = now + PAUSE;
        }
        if is_ready {
            self.wanted = None;
            return Verdict::Ready;
        }
        if now >= wanted.until {
            self.wanted = None;
            return Verdict::TooLate;
        }
        Verdict::Pending
    }
}

/// Returns `true` if a process in the container, rather than another program on the host, listens on
/// `address`.
///
/// If the socket's owner cannot be determined, the socket must accept connections and must not be one of
/// `preexisting_sockets`.
fn serves(address: SocketAddr, ids: (u32, u32), before: &[u64]) -> bool {
    let address = place::find(address, |other| place::holder(other, ids) == Holder::Ours);
    if ready::holder(&address) == Holder::Nobody {
        return false;
    }
    match place::holder(address, ids) {
        Holder::Ours => true,
        Holder::Nobody | Holder::Other => false,
        Holder::Unknown => {
            let sockets = ready::sockets(&address);
            sockets.iter().any(|socket| !before.contains(socket)) && ready::accepts(&[address], CONNECT)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::unistd::{getegid, geteuid};

    #[test]
    fn port_is_ready_once_it_answers() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let ready = Ready {
            condition: Condition::Tcp(listener.local_addr().unwrap()),
            ids: (geteuid().as_raw(), getegid().as_raw()),
            timeout: Duration::from_secs(5),
        };
        let now = Instant::now();
        let begin = || Readiness::begin(Some(&ready), &[], now);
        let mut watch = begin();
        assert_eq!(watch.look(now, false), Verdict::Ready);
        assert_eq!(watch.look(now, false), Verdict::Pending, "said once");
        drop(listener);
        let mut watch = begin();
        assert_eq!(watch.look(now, true), Verdict::Pending);
        assert_eq!(watch.look(now + Duration::from_secs(6), false), Verdict::TooLate);
    }
}
