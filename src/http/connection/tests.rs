//! Tests for the connection state machine without sockets. They cover timeouts, slow clients and misbehaving
//! clients.

use super::*;

const LIMITS: Limits = Limits {
    connections: 1,
    head: 1000,
    body: 100,
    queue: 1000,
    waiting: 1 << 20,
    head_time: 10,
    body_time: 20,
    answer_time: 100,
    write_time: 30,
    idle_time: 600,
    ping_time: 50,
};

const HANDSHAKE: &str = "GET /s HTTP/1.1\r\nUpgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: x, graphql-ws\r\n\r\n";

/// Drains the connection's output and returns it as a string.
fn written(machine: &mut Connection, now: u64) -> String {
    let mut out = Vec::new();
    while let Some(bytes) = machine.output().and_then(Piece::bytes) {
        out.extend_from_slice(bytes);
        machine.sent(bytes.len() as u64, now);
    }
    String::from_utf8_lossy(&out).into_owned()
}

fn asked(text: &str, now: u64) -> Connection {
    let mut machine = Connection::new(LIMITS, now);
    machine.receive(text.as_bytes(), now);
    assert!(matches!(machine.next(now), Some(Event::Request(_))));
    machine
}

fn socket(now: u64) -> Connection {
    let mut machine = asked(HANDSHAKE, now);
    assert!(machine.upgrade(Some("graphql-ws"), now));
    let answer = written(&mut machine, now);
    assert!(answer.starts_with("HTTP/1.1 101 ") && answer.contains("Sec-WebSocket-Protocol: graphql-ws\r\n"));
    // The expected value is the example from RFC 6455.
    assert!(answer.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
    machine
}

#[test]
fn a_protocol_is_told_to_who_offered_it() {
    let mut machine = asked(HANDSHAKE, 0);
    assert!(machine.upgrade(Some("graphql"), 0));
    assert!(!written(&mut machine, 0).contains("Sec-WebSocket-Protocol"));
}

#[test]
fn protocols_may_be_offered_in_several_lines() {
    let mut machine = asked(&HANDSHAKE.replace("x, ", "x\r\nSec-WebSocket-Protocol: "), 0);
    assert!(machine.upgrade(Some("graphql-ws"), 0));
    assert!(written(&mut machine, 0).contains("Sec-WebSocket-Protocol: graphql-ws\r\n"));
}

#[test]
fn answers_and_refusals_have_a_date() {
    // The date is the example from RFC 9110.
    let date = "\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n";
    let mut machine = asked("GET / HTTP/1.1\r\n\r\nnonsense", 0).dated(|| 784_111_777);
    machine.answer(Response::new(204), 0);
    assert!(written(&mut machine, 0).contains(date));
    assert!(machine.next(0).is_none() && written(&mut machine, 0).contains(date));
}

#[test]
fn a_client_of_http_1_0_is_not_told_to_continue() {
    let mut machine = Connection::new(LIMITS, 0);
    machine.receive(
        b"POST / HTTP/1.0\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n",
        0,
    );
    assert!(machine.next(0).is_none() && written(&mut machine, 0).is_empty());
    machine.receive(b"a", 0);
    assert!(matches!(machine.next(0), Some(Event::Request(request)) if request.body == b"a"));
}

#[test]
fn a_refusal_after_head_has_its_body() {
    let mut machine = asked("HEAD / HTTP/1.1\r\n\r\nnonsense", 0);
    machine.answer(Response::text(200, "a"), 0);
    assert!(written(&mut machine, 0).ends_with("\r\n\r\n"));
    assert!(machine.next(0).is_none());
    assert!(written(&mut machine, 0).ends_with(r#"{"error":"this is not an HTTP request"}"#));
}

#[test]
fn a_head_has_its_time_however_it_drips() {
    let mut machine = Connection::new(LIMITS, 0);
    assert_eq!(machine.deadline(), 10);
    for now in 5..15 {
        machine.receive(b"G", now);
        assert!(machine.next(now).is_none());
        assert_eq!(machine.deadline(), 10);
    }
    machine.expire(10);
    assert_eq!(machine.wish(), Wish::Close);
    assert!(machine.next(10).is_none(), "nobody waits for it");
}

#[test]
fn a_body_has_its_time_and_is_asked_for() {
    let mut machine = Connection::new(LIMITS, 0);
    machine.receive(
        b"POST / HTTP/1.1\r\nContent-Length: 3\r\nExpect: 100-Continue\r\n\r\n",
        5,
    );
    assert!(machine.next(5).is_none());
    assert_eq!(machine.wish(), Wish::Write);
    assert_eq!(written(&mut machine, 5), "HTTP/1.1 100 Continue\r\n\r\n");
    assert_eq!((machine.wish(), machine.deadline()), (Wish::Read, 25));
    machine.receive(b"ab", 20);
    assert!(machine.next(20).is_none());
    assert_eq!(machine.deadline(), 25);
    machine.expire(25);
    assert_eq!(machine.wish(), Wish::Close);
}

#[test]
fn a_connection_is_idle_between_requests_only() {
    let mut machine = Connection::new(LIMITS, 0);
    assert_eq!(machine.idle_since(), Some(0));
    machine.receive(b"GET / HTTP/1.1\r\n\r\n", 1);
    assert!(machine.next(1).is_some());
    assert_eq!((machine.idle_since(), machine.wish()), (None, Wish::Wait));
    assert!(machine.answer(Response::new(204), 2));
    written(&mut machine, 3);
    assert_eq!(
        (machine.idle_since(), machine.wish(), machine.deadline()),
        (Some(3), Wish::Read, 603)
    );
}

#[test]
fn an_answer_that_does_not_come_is_replaced() {
    let mut machine = asked("GET / HTTP/1.1\r\n\r\n", 0);
    assert_eq!(machine.deadline(), 100);
    machine.expire(100);
    assert_eq!(machine.next(100), Some(Event::Closed));
    assert_eq!(machine.next(100), None, "told once");
    assert!(!machine.answer(Response::new(200), 101), "too late");
    assert!(written(&mut machine, 101).starts_with("HTTP/1.1 503 "));
    assert_eq!(machine.wish(), Wish::Linger);
    machine.expire(2100);
    assert_eq!(machine.wish(), Wish::Close);
}

#[test]
fn a_slow_reader_has_to_get_on() {
    let mut machine = asked("GET / HTTP/1.1\r\n\r\n", 0);
    machine.answer(Response::bytes(200, "x/y", vec![0; 200 << 10]), 0);
    machine.sent(1000, 20);
    assert_eq!(machine.deadline(), 30);
    while machine.deadline() == 30 {
        machine.sent(1000, 25);
    }
    assert_eq!(machine.deadline(), 55);
    machine.expire(55);
    assert_eq!((machine.wish(), machine.output().is_some()), (Wish::Close, false));
}

#[test]
fn who_is_refused_gets_to_read_why() {
    let mut machine = Connection::new(LIMITS, 0);
    machine.receive(b"POST / HTTP/1.1\r\nContent-Length: 1000000\r\n\r\n", 0);
    assert!(machine.next(0).is_none());
    assert!(written(&mut machine, 0).contains("{\"error\":\"the body is too large\"}"));
    assert_eq!(machine.wish(), Wish::Linger);
    machine.receive(&[0; 1000], 1);
    assert!(machine.next(1).is_none());
    assert_eq!(
        (machine.wish(), machine.deadline()),
        (Wish::Linger, LINGER),
        "and no longer"
    );
}

#[test]
fn only_handshakes_become_sockets() {
    for (from, to) in [
        ("13\r\n", "8\r\n"),
        ("Key: d", "Key: "),
        ("Upgrade\r\n", "close\r\n"),
        ("GET", "POST"),
    ] {
        let mut machine = asked(&HANDSHAKE.replace(from, to), 0);
        assert!(!machine.upgrade(None, 0));
        let answer = written(&mut machine, 0);
        assert!(answer.starts_with("HTTP/1.1 400 "), "{from}");
        assert!(answer.contains("Sec-WebSocket-Version: 13\r\n"), "{from}");
        assert!(machine.next(0).is_none() && !machine.send(&Message::Text("x".into())));
    }
}

#[test]
fn a_silent_socket_is_pinged_and_given_up() {
    let mut machine = socket(0);
    for now in [50, 100] {
        assert_eq!(machine.deadline(), now);
        machine.expire(now);
        assert_eq!(written(&mut machine, now), "\u{fffd}\0");
    }
    // An empty pong frame with an all-zero mask.
    machine.receive(b"\x8a\x80\0\0\0\0", 120);
    assert!(machine.next(120).is_none());
    for now in [170, 220, 270] {
        assert_eq!((machine.wish(), machine.deadline()), (Wish::Read, now));
        machine.expire(now);
        written(&mut machine, now);
    }
    assert_eq!(machine.wish(), Wish::Close);
    assert_eq!(machine.next(270), Some(Event::Closed));
}

#[test]
fn a_socket_that_is_not_read_is_given_up() {
    let mut machine = socket(0);
    assert!(
        machine.send(&Message::Binary(vec![0; 2000])),
        "one may be longer than the queue"
    );
    assert!(!machine.send(&Message::Text("x".into())));

    let mut machine = socket(0);
    let message = Message::Binary(vec![0; 300]);
    let sent = (0..10).take_while(|_| machine.send(&message)).count();
    assert_eq!(sent, 3);
    assert_eq!(machine.next(0), Some(Event::Closed));
    assert_eq!(machine.wish(), Wish::Close);
}

#[test]
fn goodbyes_are_returned() {
    let mut machine = socket(0);
    machine.receive(b"\x88\x82\0\0\0\0\x03\xe9", 1);
    assert_eq!(machine.next(1), Some(Event::Closed));
    assert_eq!(
        machine.output().and_then(Piece::bytes),
        Some(&b"\x88\x02\x03\xe9"[..])
    );

    let mut machine = socket(0);
    machine.close(1001, 1);
    assert_eq!(
        machine.output().and_then(Piece::bytes),
        Some(&b"\x88\x02\x03\xe9"[..])
    );
    assert_eq!(machine.next(1), None, "the program knows");
}
