//! Shared code of the HTTP fuzz targets. The `http_corpus` test runs the same code on their corpora.
//!
//! The result of parsing a stream must not depend on how the stream is split into chunks.

use std::time::Duration;

use orchestration::cluster::http::{
    HttpConnectionIoInterest, HttpLimits, HttpRequestHead, HttpResponse, HttpResponseParser,
    HttpServerConnection, HttpServerEvent, ReceivedHttpResponse, WebSocketMessage,
};
use orchestration::sys::time::MonotonicTime;

/// Small limits, so that short inputs can reach them.
const LIMITS: HttpLimits = HttpLimits {
    max_connections: 1,
    max_head_bytes: 256,
    max_body_bytes: 64,
    max_websocket_queue_bytes: 1024,
    max_buffered_response_bytes: 1 << 20,
    head_timeout: Duration::from_millis(10),
    body_timeout: Duration::from_millis(10),
    response_timeout: Duration::from_millis(10),
    write_timeout: Duration::from_millis(10),
    idle_timeout: Duration::from_millis(10),
    ping_interval: Duration::from_millis(10),
};

/// The time of all input and output. No timeout expires, because the clock does not advance.
const NOW: MonotonicTime = MonotonicTime::from_millis(1);

/// The example WebSocket handshake from RFC 6455 §1.3.
const HANDSHAKE: &[u8] = b"GET / HTTP/1.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n";

/// Drains the connection's pending output into `out`.
fn written(machine: &mut HttpServerConnection, out: &mut Vec<u8>) {
    while let Some(bytes) = machine.output().and_then(|piece| piece.bytes()) {
        assert!(!bytes.is_empty());
        let count = bytes.len() as u64;
        out.extend_from_slice(bytes);
        machine.mark_sent(count, NOW);
    }
}

/// Feeds `bytes` to a server connection in chunks of `piece` bytes. Returns the events that the application
/// receives, the output sent to the client and the connection's final state.
pub fn serve(bytes: &[u8], piece: usize) -> (Vec<HttpServerEvent>, String, HttpConnectionIoInterest) {
    let mut machine = HttpServerConnection::new(LIMITS, MonotonicTime::ZERO);
    let (mut events, mut out) = (Vec::new(), Vec::new());
    for piece in bytes.chunks(piece.max(1)) {
        machine.receive(piece, NOW);
        loop {
            let event = machine.next_event(NOW);
            match &event {
                Some(HttpServerEvent::Request(request)) if request.path == "/socket" => {
                    machine.upgrade(None, NOW);
                }
                Some(HttpServerEvent::Request(request)) => {
                    assert!(request.path.starts_with('/') && request.body.len() <= LIMITS.max_body_bytes);
                    assert!(!request.path.split('/').any(|part| part == ".."));
                    assert!(machine.respond(HttpResponse::text(200, "yes"), NOW));
                }
                Some(HttpServerEvent::Message(message)) => {
                    machine.send(message);
                }
                _ => {}
            }
            written(&mut machine, &mut out);
            match event {
                Some(event) => events.push(event),
                None => break,
            }
        }
    }
    // Ignore `100 Continue`, which is sent or not depending on how much of the body arrives at once.
    let out = String::from_utf8_lossy(&out).replace("HTTP/1.1 100 Continue\r\n\r\n", "");
    // Treat lingering as closing, because the amount of input left to discard also depends on the chunk size.
    let end = match machine.interest() {
        HttpConnectionIoInterest::Linger => HttpConnectionIoInterest::Close,
        wish => wish,
    };
    (events, out, end)
}

/// Parses `bytes` as HTTP requests and checks that the chunk size does not affect the result.
pub fn server(bytes: &[u8]) {
    let whole = serve(bytes, bytes.len());
    assert!(whole.1.is_empty() || whole.1.starts_with("HTTP/1.1 "));
    for piece in [1, 2, 7] {
        assert_eq!(serve(bytes, piece), whole, "in pieces of {piece}");
    }
}

/// Parses `bytes` as WebSocket frames from a client and checks that the chunk size does not affect the
/// result.
pub fn websocket(bytes: &[u8]) {
    let mut all = HANDSHAKE.to_vec();
    all.splice(4..5, *b"/socket");
    all.extend_from_slice(bytes);
    let whole = serve(&all, all.len());
    assert!(whole.1.starts_with("HTTP/1.1 101 "));
    for event in &whole.0 {
        match event {
            HttpServerEvent::Message(WebSocketMessage::Text(text)) => {
                assert!(text.len() <= LIMITS.max_body_bytes)
            }
            HttpServerEvent::Message(WebSocketMessage::Binary(bytes)) => {
                assert!(bytes.len() <= LIMITS.max_body_bytes)
            }
            _ => {}
        }
    }
    for piece in [1, 3] {
        assert_eq!(serve(&all, piece), whole, "in pieces of {piece}");
    }
}

/// Parses an HTTP response from `bytes`, delivered in chunks of `piece` bytes.
fn ask(bytes: &[u8], piece: usize) -> Option<ReceivedHttpResponse> {
    let request = HttpRequestHead::get("http://a/").body(()).unwrap();
    let (_, mut exchange) = HttpResponseParser::for_request(request, 0, LIMITS.max_body_bytes).unwrap();
    for piece in bytes.chunks(piece.max(1)) {
        if let Some(answer) = exchange.receive(piece).ok()? {
            return Some(answer);
        }
    }
    exchange.handle_eof().ok()
}

/// Parses `bytes` as an HTTP response and checks that the chunk size does not affect the result.
pub fn client(bytes: &[u8]) {
    let whole = ask(bytes, bytes.len());
    assert!(
        whole
            .as_ref()
            .is_none_or(|answer| answer.body.len() <= LIMITS.max_body_bytes)
    );
    for piece in [1, 2, 7] {
        assert_eq!(ask(bytes, piece), whole, "in pieces of {piece}");
    }
}
