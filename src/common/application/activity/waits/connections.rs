//! Decides from the kernel's times whether a TCP connection waits. That is the case if the client has sent last.
//!
//! Some protocols have messages without a response. Where an idle connection could look the same, it counts only
//! while the instance owes a response to its own client.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use sys::netlink::tcp_sockets::{TcpConnection, TcpDirection};

/// Shorter waits are ordinary work.
pub const MIN_WAIT: Duration = Duration::from_secs(1);
/// The resolution of the kernel's times is between 1 and 10 ms.
const CLOCK_TICK: Duration = Duration::from_millis(10);
/// The period after a request in which a server that has no response yet acknowledges it. Keep-alive probes are later.
const DELAYED_ACK: std::ops::Range<Duration> = Duration::from_millis(20)..Duration::from_millis(500);
/// A message that follows a response this quickly may only acknowledge it, as in HTTP/2, MySQL and WebSocket.
const MAX_REACTION_TIME: Duration = Duration::from_millis(500);
/// A visitor's reaction also includes the way through the internet.
const MAX_VISITOR_REACTION_TIME: Duration = Duration::from_secs(1);
/// A new connection with more unanswered segments may be a stream of log lines or metrics.
const MAX_FIRST_REQUEST_SEGMENTS: u32 = 2;
/// The two flights of the handshake, the headers and the body.
const MAX_FIRST_TLS_REQUEST_SEGMENTS: u32 = 5;
/// The size of a certificate chain. After more data, an HTTP/2 client sends window updates, which get no response.
const MAX_TLS_HANDSHAKE_BYTES: u64 = 6000;
const HTTPS_PORT: u16 = 443;
/// HTTP, PostgreSQL, Redis, PgBouncer, memcached and MongoDB respond to every message.
const ALWAYS_RESPONDING_PORTS: [u16; 6] = [80, 5432, 6379, 6432, 11211, 27017];
/// Syslog, MQTT, Carbon, NATS, AMQP and Fluentd respond to few messages.
const ONE_WAY_PORTS: [u16; 8] = [514, 1883, 2003, 4222, 5671, 5672, 8883, 24224];

#[derive(Debug, PartialEq)]
pub enum ConnectionWait {
    Response(SocketAddr, Duration),
    Network(SocketAddr),
    UnansweredRequest(Duration),
}

pub fn classify(connections: &[TcpConnection]) -> impl Iterator<Item = ConnectionWait> {
    let oldest_request = connections.iter().filter_map(open_request_age).max();
    connections.iter().filter_map(move |connection| {
        if ONE_WAY_PORTS.contains(&connection.server_port()) && connection.retransmissions == 0 {
            return None;
        }
        match connection.direction {
            TcpDirection::Incoming => unanswered_request(connection),
            TcpDirection::Outgoing => awaited_response(connection, oldest_request),
        }
    })
}

/// Returns the peers with several connections, none of which was used recently. Each has its count and its idle time.
pub fn unused_pools(connections: &[TcpConnection]) -> BTreeMap<SocketAddr, (u32, Duration)> {
    let mut pools = BTreeMap::new();
    let is_pooled =
        |connection: &&TcpConnection| connection.direction == TcpDirection::Outgoing && connection.is_open;
    for TcpConnection { peer, activity, .. } in connections.iter().filter(is_pooled) {
        let (count, idle) = pools.entry(*peer).or_insert((0, Duration::MAX));
        *count += 1;
        *idle = activity.since_sent.min(activity.since_received).min(*idle);
    }
    pools.retain(|_, (count, idle)| *count > 1 && *idle >= MIN_WAIT);
    pools
}

/// A request whose client has left still occupies its handler.
fn open_request_age(connection: &TcpConnection) -> Option<Duration> {
    let activity = &connection.activity;
    let has_client_sent_last = !activity.has_sent || activity.since_received < activity.since_sent;
    let is_request = connection.direction == TcpDirection::Incoming && activity.has_received;
    (is_request && has_client_sent_last).then_some(activity.since_received)
}

fn unanswered_request(connection: &TcpConnection) -> Option<ConnectionWait> {
    let age = open_request_age(connection).filter(|age| connection.is_open && *age >= MIN_WAIT)?;
    let is_certain = if connection.activity.has_sent {
        connection.activity.since_sent > age + MAX_VISITOR_REACTION_TIME
    } else {
        connection.received_segments <= MAX_FIRST_REQUEST_SEGMENTS
    };
    is_certain.then_some(ConnectionWait::UnansweredRequest(age))
}

fn awaited_response(connection: &TcpConnection, oldest_request: Option<Duration>) -> Option<ConnectionWait> {
    let (activity, port) = (&connection.activity, connection.peer.port());
    if connection.retransmissions >= 2 {
        return Some(ConnectionWait::Network(connection.peer));
    }
    let age = activity.since_sent;
    if !connection.is_open || !activity.has_sent || age < MIN_WAIT {
        return None;
    }
    let owes_response = oldest_request.is_some_and(|request| request >= age);
    let may_be_window_update = port == HTTPS_PORT && connection.received_bytes > MAX_TLS_HANDSHAKE_BYTES;
    let is_request = (owes_response && !may_be_window_update) || ALWAYS_RESPONDING_PORTS.contains(&port);
    let is_waiting = match activity.since_received.checked_sub(age) {
        _ if !activity.has_received => is_request || connection.sent_segments <= MAX_FIRST_REQUEST_SEGMENTS,
        Some(pause) if pause > MAX_REACTION_TIME => true,
        Some(pause) if !pause.is_zero() => is_request,
        // Both sides have sent in the same clock tick. Only a request is acknowledged afterwards.
        Some(_) if DELAYED_ACK.contains(&age.saturating_sub(connection.since_ack)) => is_request,
        // A TLS 1.3 server sends its session tickets one round trip after the first request.
        _ => {
            is_request
                && port == HTTPS_PORT
                && connection.sent_segments <= MAX_FIRST_TLS_REQUEST_SEGMENTS
                && age - activity.since_received <= connection.round_trip + CLOCK_TICK
        }
    };
    is_waiting.then_some(ConnectionWait::Response(connection.peer, age))
}

#[cfg(test)]
mod tests {
    use sys::netlink::tcp_sockets::TcpActivity;

    use super::*;

    /// The times are the milliseconds since the last data in each direction, and since the last acknowledgement.
    fn outgoing(port: u16, [sent, received, ack]: [u64; 3], sent_segments: u32) -> TcpConnection {
        TcpConnection {
            direction: TcpDirection::Outgoing,
            local_port: 40_000,
            peer: ([10, 0, 0, 1], port).into(),
            is_open: true,
            activity: TcpActivity {
                since_received: Duration::from_millis(received),
                since_sent: Duration::from_millis(sent),
                has_received: true,
                has_sent: true,
                has_unsent_data: false,
            },
            since_ack: Duration::from_millis(ack),
            round_trip: Duration::from_millis(20),
            retransmissions: 0,
            sent_segments,
            received_segments: 1,
            received_bytes: 1000 * u64::from(sent_segments),
        }
    }

    #[test]
    fn an_ambiguous_connection_waits_only_while_a_request_is_open() {
        let mut request = outgoing(50_000, [9100, 9100, 9100], 0);
        (request.direction, request.activity.has_sent) = (TcpDirection::Incoming, false);
        for (name, connection, expected) in [
            (
                "window update",
                outgoing(443, [9000, 9004, 8960], 9),
                [false, false],
            ),
            ("idle", outgoing(5432, [9000, 8990, 8990], 9), [false, false]),
            (
                "idle after a fast query",
                outgoing(5432, [9000, 9000, 9000], 9),
                [false, false],
            ),
            (
                "idle with keep-alive",
                outgoing(5432, [9000, 9000, 300], 9),
                [false, false],
            ),
            ("idle HTTPS", outgoing(443, [9000, 8900, 8900], 3), [false, false]),
            (
                "publisher",
                outgoing(5672, [9000, 30_000, 8960], 9),
                [false, false],
            ),
            (
                "short query",
                outgoing(5432, [900, 30_000, 860], 9),
                [false, false],
            ),
            (
                "reused connection",
                outgoing(8080, [9000, 30_000, 8960], 9),
                [true, true],
            ),
            (
                "query after BEGIN",
                outgoing(5432, [9000, 9000, 8960], 9),
                [true, true],
            ),
            (
                "MySQL closes a statement",
                outgoing(3306, [9000, 9004, 8960], 9),
                [false, true],
            ),
            (
                "session tickets",
                outgoing(443, [9000, 8980, 8980], 3),
                [false, true],
            ),
            (
                "older than the request",
                outgoing(3306, [20_000, 20_004, 19_960], 9),
                [false, false],
            ),
        ] {
            let waits = |all: &[_]| classify(all).any(|wait| matches!(wait, ConnectionWait::Response(..)));
            assert_eq!(
                [waits(&[connection]), waits(&[connection, request])],
                expected,
                "{name}"
            );
        }
    }
}
