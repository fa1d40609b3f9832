//! Tests for the connection state machine without sockets. They cover timeouts, slow clients and misbehaving
//! clients.

use super::*;

const LIMITS: HttpLimits = HttpLimits {
    max_connections: 1,
    max_head_bytes: 1000,
    max_body_bytes: 100,
    max_websocket_queue_bytes: 1000,
    max_buffered_response_bytes: 1 << 20,
    head_timeout: Duration::from_millis(10),
    body_timeout: Duration::from_millis(20),
    response_timeout: Duration::from_millis(100),
    write_timeout: Duration::from_millis(30),
    idle_timeout: Duration::from_millis(600),
    ping_interval: Duration::from_millis(50),
};

const HANDSHAKE: &str = "GET /s HTTP/1.1\r\nUpgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: x, graphql-ws\r\n\r\n";

fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
}

/// Drains the connection's output and returns it as a string.
fn drain_output(connection: &mut HttpServerConnection, now: MonotonicTime) -> String {
    let mut out = Vec::new();
    while let Some(bytes) = connection.output().and_then(HttpOutputSegment::bytes) {
        out.extend_from_slice(bytes);
        connection.mark_sent(bytes.len() as u64, now);
    }
    String::from_utf8_lossy(&out).into_owned()
}

fn connection_with_request(text: &str, now: MonotonicTime) -> HttpServerConnection {
    let mut connection = HttpServerConnection::new(LIMITS, now);
    connection.receive(text.as_bytes(), now);
    assert!(matches!(
        connection.next_event(now),
        Some(HttpServerEvent::Request(_))
    ));
    connection
}

fn websocket_connection(now: MonotonicTime) -> HttpServerConnection {
    let mut connection = connection_with_request(HANDSHAKE, now);
    assert!(connection.upgrade(Some("graphql-ws"), now));
    let response = drain_output(&mut connection, now);
    assert!(
        response.starts_with("HTTP/1.1 101 ") && response.contains("Sec-WebSocket-Protocol: graphql-ws\r\n")
    );
    // The expected value is the example from RFC 6455.
    assert!(response.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
    connection
}

#[test]
fn omits_subprotocol_that_client_did_not_offer() {
    let mut connection = connection_with_request(HANDSHAKE, at(0));
    assert!(connection.upgrade(Some("graphql"), at(0)));
    assert!(!drain_output(&mut connection, at(0)).contains("Sec-WebSocket-Protocol"));
}

#[test]
fn accepts_subprotocols_from_multiple_headers() {
    let mut connection =
        connection_with_request(&HANDSHAKE.replace("x, ", "x\r\nSec-WebSocket-Protocol: "), at(0));
    assert!(connection.upgrade(Some("graphql-ws"), at(0)));
    assert!(drain_output(&mut connection, at(0)).contains("Sec-WebSocket-Protocol: graphql-ws\r\n"));
}

#[test]
fn responses_and_rejections_have_date_header() {
    // The date is the example from RFC 9110.
    let date = "\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n";
    let mut connection =
        connection_with_request("GET / HTTP/1.1\r\n\r\nnonsense", at(0)).with_date_header(|| 784_111_777);
    connection.respond(HttpResponse::new(204), at(0));
    assert!(drain_output(&mut connection, at(0)).contains(date));
    assert!(connection.next_event(at(0)).is_none() && drain_output(&mut connection, at(0)).contains(date));
}

#[test]
fn does_not_send_100_continue_to_http_1_0_client() {
    let mut connection = HttpServerConnection::new(LIMITS, at(0));
    connection.receive(
        b"POST / HTTP/1.0\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n",
        at(0),
    );
    assert!(connection.next_event(at(0)).is_none() && drain_output(&mut connection, at(0)).is_empty());
    connection.receive(b"a", at(0));
    assert!(
        matches!(connection.next_event(at(0)), Some(HttpServerEvent::Request(request)) if request.body == b"a")
    );
}

#[test]
fn rejection_after_head_request_includes_body() {
    let mut connection = connection_with_request("HEAD / HTTP/1.1\r\n\r\nnonsense", at(0));
    connection.respond(HttpResponse::text(200, "a"), at(0));
    assert!(drain_output(&mut connection, at(0)).ends_with("\r\n\r\n"));
    assert!(connection.next_event(at(0)).is_none());
    assert!(drain_output(&mut connection, at(0)).ends_with(r#"{"error":"this is not an HTTP request"}"#));
}

#[test]
fn slow_input_does_not_extend_head_timeout() {
    let mut connection = HttpServerConnection::new(LIMITS, at(0));
    assert_eq!(connection.deadline(), at(10));
    for now in (5..15).map(at) {
        connection.receive(b"G", now);
        assert!(connection.next_event(now).is_none());
        assert_eq!(connection.deadline(), at(10));
    }
    connection.handle_timeout(at(10));
    assert_eq!(connection.interest(), HttpConnectionIoInterest::Close);
    assert!(connection.next_event(at(10)).is_none(), "nobody waits for it");
}

#[test]
fn sends_100_continue_and_enforces_body_timeout() {
    let mut connection = HttpServerConnection::new(LIMITS, at(0));
    connection.receive(
        b"POST / HTTP/1.1\r\nContent-Length: 3\r\nExpect: 100-Continue\r\n\r\n",
        at(5),
    );
    assert!(connection.next_event(at(5)).is_none());
    assert_eq!(connection.interest(), HttpConnectionIoInterest::Write);
    assert_eq!(
        drain_output(&mut connection, at(5)),
        "HTTP/1.1 100 Continue\r\n\r\n"
    );
    assert_eq!(
        (connection.interest(), connection.deadline()),
        (HttpConnectionIoInterest::Read, at(25))
    );
    connection.receive(b"ab", at(20));
    assert!(connection.next_event(at(20)).is_none());
    assert_eq!(connection.deadline(), at(25));
    connection.handle_timeout(at(25));
    assert_eq!(connection.interest(), HttpConnectionIoInterest::Close);
}

#[test]
fn connection_is_idle_only_between_requests() {
    let mut connection = HttpServerConnection::new(LIMITS, at(0));
    assert_eq!(connection.idle_since(), Some(at(0)));
    connection.receive(b"GET / HTTP/1.1\r\n\r\n", at(1));
    assert!(connection.next_event(at(1)).is_some());
    assert_eq!(
        (connection.idle_since(), connection.interest()),
        (None, HttpConnectionIoInterest::Wait)
    );
    assert!(connection.respond(HttpResponse::new(204), at(2)));
    drain_output(&mut connection, at(3));
    assert_eq!(
        (
            connection.idle_since(),
            connection.interest(),
            connection.deadline()
        ),
        (Some(at(3)), HttpConnectionIoInterest::Read, at(603))
    );
}

#[test]
fn sends_503_when_response_times_out() {
    let mut connection = connection_with_request("GET / HTTP/1.1\r\n\r\n", at(0));
    assert_eq!(connection.deadline(), at(100));
    connection.handle_timeout(at(100));
    assert_eq!(connection.next_event(at(100)), Some(HttpServerEvent::Closed));
    assert_eq!(connection.next_event(at(100)), None, "told once");
    assert!(!connection.respond(HttpResponse::new(200), at(101)), "too late");
    assert!(drain_output(&mut connection, at(101)).starts_with("HTTP/1.1 503 "));
    assert_eq!(connection.interest(), HttpConnectionIoInterest::Linger);
    connection.handle_timeout(at(2100));
    assert_eq!(connection.interest(), HttpConnectionIoInterest::Close);
}

#[test]
fn slow_reader_must_make_progress() {
    let mut connection = connection_with_request("GET / HTTP/1.1\r\n\r\n", at(0));
    connection.respond(HttpResponse::bytes(200, "x/y", vec![0; 200 << 10]), at(0));
    connection.mark_sent(1000, at(20));
    assert_eq!(connection.deadline(), at(30));
    while connection.deadline() == at(30) {
        connection.mark_sent(1000, at(25));
    }
    assert_eq!(connection.deadline(), at(55));
    connection.handle_timeout(at(55));
    assert_eq!(
        (connection.interest(), connection.output().is_some()),
        (HttpConnectionIoInterest::Close, false)
    );
}

#[test]
fn lingers_so_rejected_client_can_read_error() {
    let mut connection = HttpServerConnection::new(LIMITS, at(0));
    connection.receive(b"POST / HTTP/1.1\r\nContent-Length: 1000000\r\n\r\n", at(0));
    assert!(connection.next_event(at(0)).is_none());
    assert!(drain_output(&mut connection, at(0)).contains("{\"error\":\"the body is too large\"}"));
    assert_eq!(connection.interest(), HttpConnectionIoInterest::Linger);
    connection.receive(&[0; 1000], at(1));
    assert!(connection.next_event(at(1)).is_none());
    assert_eq!(
        (connection.interest(), connection.deadline()),
        (HttpConnectionIoInterest::Linger, at(0) + LINGER_TIMEOUT),
        "and no longer"
    );
}

#[test]
fn rejects_invalid_websocket_handshakes() {
    for (from, to) in [
        ("13\r\n", "8\r\n"),
        ("Key: d", "Key: "),
        ("Upgrade\r\n", "close\r\n"),
        ("GET", "POST"),
    ] {
        let mut connection = connection_with_request(&HANDSHAKE.replace(from, to), at(0));
        assert!(!connection.upgrade(None, at(0)));
        let response = drain_output(&mut connection, at(0));
        assert!(response.starts_with("HTTP/1.1 400 "), "{from}");
        assert!(response.contains("Sec-WebSocket-Version: 13\r\n"), "{from}");
        assert!(
            connection.next_event(at(0)).is_none() && !connection.send(&WebSocketMessage::Text("x".into()))
        );
    }
}

#[test]
fn pings_then_closes_unresponsive_websocket() {
    let mut connection = websocket_connection(at(0));
    for now in [50, 100].map(at) {
        assert_eq!(connection.deadline(), now);
        connection.handle_timeout(now);
        assert_eq!(drain_output(&mut connection, now), "\u{fffd}\0");
    }
    // An empty pong frame with an all-zero mask.
    connection.receive(b"\x8a\x80\0\0\0\0", at(120));
    assert!(connection.next_event(at(120)).is_none());
    for now in [170, 220, 270].map(at) {
        assert_eq!(
            (connection.interest(), connection.deadline()),
            (HttpConnectionIoInterest::Read, now)
        );
        connection.handle_timeout(now);
        drain_output(&mut connection, now);
    }
    assert_eq!(connection.interest(), HttpConnectionIoInterest::Close);
    assert_eq!(connection.next_event(at(270)), Some(HttpServerEvent::Closed));
}

#[test]
fn closes_websocket_when_send_queue_overflows() {
    let mut connection = websocket_connection(at(0));
    assert!(
        connection.send(&WebSocketMessage::Binary(vec![0; 2000])),
        "one may be longer than the queue"
    );
    assert!(!connection.send(&WebSocketMessage::Text("x".into())));

    let mut connection = websocket_connection(at(0));
    let message = WebSocketMessage::Binary(vec![0; 300]);
    let sent = (0..10).take_while(|_| connection.send(&message)).count();
    assert_eq!(sent, 3);
    assert_eq!(connection.next_event(at(0)), Some(HttpServerEvent::Closed));
    assert_eq!(connection.interest(), HttpConnectionIoInterest::Close);
}

#[test]
fn sends_and_echoes_close_frames() {
    let mut connection = websocket_connection(at(0));
    connection.receive(b"\x88\x82\0\0\0\0\x03\xe9", at(1));
    assert_eq!(connection.next_event(at(1)), Some(HttpServerEvent::Closed));
    assert_eq!(
        connection.output().and_then(HttpOutputSegment::bytes),
        Some(&b"\x88\x02\x03\xe9"[..])
    );

    let mut connection = websocket_connection(at(0));
    connection.close(1001, at(1));
    assert_eq!(
        connection.output().and_then(HttpOutputSegment::bytes),
        Some(&b"\x88\x02\x03\xe9"[..])
    );
    assert_eq!(connection.next_event(at(1)), None, "the program knows");
}
