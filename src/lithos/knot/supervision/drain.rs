//! Decides when a stopping instance has finished its requests.
//!
//! Requests from other services pass no proxy of ours, so the evidence is the kernel's record of each connection: a
//! request is open if the client has sent data more recently than the service.

use std::io;
use std::time::{Duration, Instant};

use sys::netlink::tcp_sockets::{TcpActivity, incoming_connections};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time without connections after the instance's removal from the load balancer. It covers handshakes in progress.
const QUIET_PERIOD: Duration = Duration::from_millis(200);
/// The limit for a request on a connection that has carried a response. The last message of a WebSocket's client looks
/// the same, and never gets a response.
const REUSED_CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// A response counts as complete after a pause of this length.
const MAX_RESPONSE_PAUSE: Duration = Duration::from_secs(1);
/// The time after the grace period in which to wait for a gap between the requests of a connection pool.
const BUSY_POOL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct RequestDrain {
    started_at: Instant,
    /// The time in which clients may still send new requests.
    grace_period: Duration,
    /// `None` until the load balancer has removed the instance.
    quiet_since: Option<Instant>,
    next_poll_at: Instant,
}

impl RequestDrain {
    pub fn start(grace_period: Duration, now: Instant) -> RequestDrain {
        RequestDrain {
            started_at: now,
            grace_period,
            quiet_since: None,
            next_poll_at: now,
        }
    }

    pub fn deadline(&self) -> Instant {
        self.next_poll_at
    }

    pub fn mark_unrouted(&mut self, now: Instant) {
        self.quiet_since.get_or_insert(now);
    }

    /// Returns whether the stop signal is due.
    pub fn poll(&mut self, now: Instant) -> io::Result<bool> {
        if now < self.next_poll_at {
            return Ok(false);
        }
        self.next_poll_at = now + POLL_INTERVAL;
        Ok(self.is_finished(&incoming_connections()?, now))
    }

    fn is_finished(&mut self, connections: &[TcpActivity], now: Instant) -> bool {
        if let Some(overtime) = now.checked_duration_since(self.started_at + self.grace_period) {
            return !connections
                .iter()
                .any(|connection| has_open_request(connection, overtime));
        }
        // An idle connection can still bring a request.
        if !connections.is_empty() {
            self.quiet_since = self.quiet_since.and(Some(now));
        }
        self.quiet_since.is_some_and(|since| now >= since + QUIET_PERIOD)
    }
}

/// `overtime` is the time since the end of the grace period. Requests that began later count only briefly, because a
/// client that keeps using its connections would otherwise delay every release.
fn has_open_request(connection: &TcpActivity, overtime: Duration) -> bool {
    let TcpActivity {
        since_received,
        since_sent,
        has_received,
        has_sent,
        has_unsent_data,
    } = *connection;
    let is_recent = since_received.max(overtime) < REUSED_CONNECTION_TIMEOUT;
    let awaits_response = has_received && (!has_sent || since_received < since_sent);
    if awaits_response {
        (!has_sent || is_recent) && (since_sent >= overtime || overtime < BUSY_POOL_TIMEOUT)
    } else {
        let is_streaming =
            has_sent && is_recent && since_sent < MAX_RESPONSE_PAUSE && since_received > MAX_RESPONSE_PAUSE;
        since_received >= overtime && (has_unsent_data || is_streaming)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reused(received_millis: u64, sent_millis: u64) -> TcpActivity {
        TcpActivity {
            since_received: Duration::from_millis(received_millis),
            since_sent: Duration::from_millis(sent_millis),
            has_received: true,
            has_sent: true,
            has_unsent_data: false,
        }
    }

    #[test]
    fn only_open_requests_outlast_the_grace_period() {
        let first = |received, age| TcpActivity {
            has_sent: false,
            ..reused(received, age)
        };
        let download = TcpActivity {
            has_unsent_data: true,
            ..reused(60_000, 3000)
        };
        for (name, connection, overtime_secs, expected) in [
            ("slow request", first(25_000, 25_000), 20, true),
            ("upload", first(10, 25_000), 20, true),
            ("download", download, 20, true),
            ("slow request on a pooled connection", reused(7000, 7500), 5, true),
            ("streamed response", reused(7000, 200), 5, true),
            ("busy pool", reused(10, 20), 1, true),
            ("pool that stays busy", reused(10, 20), 4, false),
            ("late connection", first(10, 10), 4, false),
            ("unused connection", TcpActivity::default(), 0, false),
            ("idle pooled connection", reused(600, 590), 0, false),
            ("immediate response", reused(3000, 3000), 0, false),
            ("WebSocket after a pong", reused(11_000, 11_050), 0, false),
            ("WebSocket that only receives", reused(10, 60_000), 11, false),
            ("event stream", reused(60_000, 10), 0, false),
        ] {
            assert_eq!(
                has_open_request(&connection, Duration::from_secs(overtime_secs)),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn the_grace_period_ends_early_only_without_routes_and_connections() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut drain = RequestDrain::start(Duration::from_secs(2), start);
        assert!(!drain.is_finished(&[], at(500)));
        drain.mark_unrouted(at(500));
        assert!(!drain.is_finished(&[reused(900, 900)], at(1000)));
        assert!(!drain.is_finished(&[], at(1100)));
        assert!(drain.is_finished(&[], at(1200)));
    }
}
