//! Tests of the HTTP server over loopback, with the HTTP client, raw sockets, curl and Node.js as clients.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use sys::poller::{EpollEventBuffer, EpollPoller};
use sys::time::MonotonicTime;

use super::*;

/// An HTTP server and an HTTP client that share one poller.
struct HttpTestHarness {
    poller: EpollPoller,
    events: EpollEventBuffer,
    server: HttpServer,
    client: HttpClient,
    address: SocketAddr,
}

impl HttpTestHarness {
    fn new(limits: HttpLimits) -> HttpTestHarness {
        let poller = EpollPoller::new().unwrap();
        let mut server = HttpServer::new(&poller, 1, limits);
        let address = server.listen("127.0.0.1:0".parse().unwrap()).unwrap();
        HttpTestHarness {
            client: HttpClient::new(&poller, 2),
            events: EpollEventBuffer::new(),
            poller,
            server,
            address,
        }
    }

    /// Runs one iteration of the event loop, blocking for at most `timeout`.
    fn poll_once(&mut self, timeout: Duration) {
        let deadlines = [
            self.server.deadline(),
            self.client.deadline(),
            Some(MonotonicTime::now() + timeout),
        ];
        let deadline = deadlines.into_iter().flatten().min();
        self.poller.wait(&mut self.events, deadline).unwrap();
        self.server.process_events(&self.events);
        self.client.process_events(&self.events);
    }

    /// Runs the event loop until the server has an event.
    fn wait_for_event(&mut self) -> (HttpConnectionId, HttpServerEvent) {
        for _ in 0..1000 {
            if let Some(event) = self.server.next_event() {
                return event;
            }
            self.poll_once(Duration::from_secs(5));
        }
        panic!("nothing happens");
    }

    fn wait_for_request(&mut self) -> (HttpConnectionId, HttpRequest) {
        match self.wait_for_event() {
            (id, HttpServerEvent::Request(request)) => (id, request),
            other => panic!("{other:?}"),
        }
    }

    /// Runs the event loop until the client has a result.
    fn wait_for_response(&mut self) -> std::io::Result<ReceivedHttpResponse> {
        for _ in 0..1000 {
            if let Some((_, response)) = self.client.next_result() {
                return response;
            }
            self.poll_once(Duration::from_secs(5));
        }
        panic!("nothing happens");
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        stream
    }
}

#[test]
fn client_reuses_keep_alive_connection() {
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    let mut first = None;
    for n in 0..3 {
        let outgoing = OutgoingHttpRequest::new(HttpMethod::Post, harness.address, "/a%20b?c=d")
            .body("text/plain", format!("{n}"));
        harness.client.send(outgoing);
        let (id, request) = harness.wait_for_request();
        assert_eq!((request.path.as_str(), request.query.as_str()), ("/a b", "c=d"));
        assert_eq!(*first.get_or_insert(id), id);
        assert!(
            harness
                .server
                .respond(id, HttpResponse::bytes(200, "x/y", request.body))
        );
        assert!(!harness.server.respond(id, HttpResponse::new(200)), "once only");
        let response = harness.wait_for_response().unwrap();
        assert_eq!(
            (response.status, response.body),
            (200, format!("{n}").into_bytes())
        );
        assert_eq!(response.headers.get("content-type"), Some("x/y"));
    }
    assert_eq!(harness.server.connection_count(), 1);
}

#[test]
fn transfers_10_mib_response_and_enforces_size_limit() {
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    let body: Vec<u8> = (0..10 << 20).map(|n: u32| (n >> 8) as u8).collect();
    let cached = CachedHttpBody::new("application/json", body.clone());
    for limit in [10 << 20, (10 << 20) - 1] {
        harness
            .client
            .send(OutgoingHttpRequest::new(HttpMethod::Get, harness.address, "/").max_response_bytes(limit));
        let (id, _) = harness.wait_for_request();
        harness.server.respond(id, HttpResponse::from_cached(&cached));
        match harness.wait_for_response() {
            Ok(response) => assert!(limit == body.len() && response.body == body),
            Err(e) => assert!(limit < body.len() && e.to_string().contains("too large"), "{e}"),
        }
    }
}

#[test]
fn limits_memory_of_unread_responses() {
    let limits = HttpLimits {
        max_buffered_response_bytes: 60 << 20,
        ..HttpLimits::default()
    };
    let mut harness = HttpTestHarness::new(limits);
    let mut stalled_clients = Vec::new();
    for _ in 0..4 {
        let mut client = harness.connect();
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        let (id, _) = harness.wait_for_request();
        harness
            .server
            .respond(id, HttpResponse::bytes(200, "x/y", vec![b'x'; 20 << 20]));
        stalled_clients.push(client);
    }
    let mut status = |client: &mut TcpStream| {
        let mut head = [0; 12];
        client.read_exact(&mut head).unwrap();
        String::from_utf8_lossy(&head[9..]).into_owned()
    };
    let statuses: Vec<String> = stalled_clients.iter_mut().map(&mut status).collect();
    assert_eq!(statuses, ["200", "200", "200", "503"]);
    // While clients that have stopped reading fill the server's output buffers, small responses are still
    // sent. Large responses are sent again once those clients have disconnected.
    for size in [1000, 20 << 20] {
        let mut client = harness.connect();
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        let (id, _) = harness.wait_for_request();
        harness
            .server
            .respond(id, HttpResponse::bytes(200, "x/y", vec![b'x'; size]));
        assert_eq!(status(&mut client), "200");
        stalled_clients.clear();
        while harness.server.connection_count() > 1 {
            harness.poll_once(Duration::from_secs(1));
        }
    }
}

#[test]
fn client_reports_timeout_and_refused_connection() {
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    harness.client.send(
        OutgoingHttpRequest::new(HttpMethod::Get, harness.address, "/").timeout(Duration::from_millis(30)),
    );
    let (id, _) = harness.wait_for_request();
    let error = harness.wait_for_response().unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
    assert!(error.to_string().starts_with("127.0.0.1:"), "{error}");
    assert!(!harness.server.respond(id, HttpResponse::new(200)) || harness.server.connection_count() == 1);

    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = free.local_addr().unwrap();
    drop(free);
    harness
        .client
        .send(OutgoingHttpRequest::new(HttpMethod::Get, address, "/"));
    assert_eq!(
        harness.wait_for_response().unwrap_err().kind(),
        std::io::ErrorKind::ConnectionRefused
    );
}

#[test]
fn client_reports_a_request_that_it_cannot_serialize() {
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    let request = |path| OutgoingHttpRequest::new(HttpMethod::Get, harness.address, path);
    for outgoing in [request("/a<b"), request("/a").header("X", &"x".repeat(20_000))] {
        harness.client.send(outgoing);
        let error = harness.wait_for_response().unwrap_err().to_string();
        assert!(error.starts_with("cannot request \"/a"), "{error}");
    }
}

/// The response takes longer than the idle timeout in total, but no single gap exceeds the timeout.
#[test]
fn idle_timeout_allows_slow_response() {
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    let slow = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let outgoing = OutgoingHttpRequest::new(HttpMethod::Get, slow.local_addr().unwrap(), "/")
        .idle_timeout(Duration::from_millis(2500));
    let server = std::thread::spawn(move || {
        let (mut stream, _) = slow.accept().unwrap();
        for piece in ["HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n", "a", "b", "c"] {
            stream.write_all(piece.as_bytes()).unwrap();
            std::thread::sleep(Duration::from_secs(1));
        }
    });
    harness.client.send(outgoing);
    assert_eq!(harness.wait_for_response().unwrap().body, b"abc");
    server.join().unwrap();
}

/// The server would read a second request on the same connection as the rest of the first request's body.
#[test]
fn client_does_not_reuse_connection_after_early_response() {
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    // The body is larger than the socket buffers, and the server never reads it.
    let upload =
        OutgoingHttpRequest::new(HttpMethod::Post, address, "/").body("text/plain", vec![0; 32 << 20]);
    harness.client.send(upload.timeout(Duration::from_secs(60)));
    let (mut first, _) = listener.accept().unwrap();
    first
        .write_all(b"HTTP/1.1 413 Content Too Large\r\nContent-Length: 0\r\n\r\n")
        .unwrap();
    assert_eq!(harness.wait_for_response().unwrap().status, 413);

    harness
        .client
        .send(OutgoingHttpRequest::new(HttpMethod::Get, address, "/"));
    let deadline = std::time::Instant::now() + Duration::from_secs(5);
    let has_new_connection = sys::poll::wait(&[listener.as_fd()], Some(deadline)).unwrap();
    assert_eq!(has_new_connection, [true]);
}

#[test]
fn pipelined_requests_are_answered_in_order() {
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    let mut client = harness.connect();
    client
        .write_all(b"GET /1 HTTP/1.1\r\n\r\nGET /2 HTTP/1.1\r\nConnection: close\r\n\r\n")
        .unwrap();
    for path in ["/1", "/2"] {
        let (id, request) = harness.wait_for_request();
        assert_eq!(request.path, path);
        assert!(harness.server.next_event().is_none(), "one at a time");
        harness.server.respond(id, HttpResponse::text(200, path));
    }
    let mut text = String::new();
    client.read_to_string(&mut text).unwrap();
    assert!(
        text.find("/1") < text.find("/2") && text.ends_with("/2"),
        "{text}"
    );
    assert_eq!(harness.server.connection_count(), 0);
}

#[test]
fn deferred_response_does_not_cause_busy_loop() {
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    let mut client = harness.connect();
    client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let (id, _) = harness.wait_for_request();
    // While the server is preparing its response, more input or EOF from the client must wake the poller at
    // most once.
    client.write_all(b"GET /next HTTP/1.1\r\n\r\n").unwrap();
    client.shutdown(std::net::Shutdown::Write).unwrap();
    harness.poll_once(Duration::from_secs(1));
    let before = MonotonicTime::now();
    harness.poll_once(Duration::from_millis(50));
    assert!(harness.events.is_empty() && MonotonicTime::now() >= before + Duration::from_millis(50));
    assert!(harness.server.respond(id, HttpResponse::text(200, "first")));
    let (id, request) = harness.wait_for_request();
    assert_eq!(request.path, "/next");
    harness.server.respond(id, HttpResponse::text(200, "second"));
    let mut text = String::new();
    while harness.server.connection_count() > 0 {
        harness.poll_once(Duration::from_secs(1));
    }
    client.read_to_string(&mut text).unwrap();
    assert!(text.contains("first") && text.ends_with("second"), "{text}");
}

#[test]
fn closes_connection_reset_before_response() {
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    let client = harness.connect();
    (&client).write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let (id, _) = harness.wait_for_request();
    (&client).write_all(b"x").unwrap();
    harness.poll_once(Duration::from_secs(1));
    // Closing the socket with an unread byte in its receive buffer sends a TCP reset.
    drop(client);
    harness.server.respond(id, HttpResponse::text(200, "x"));
    while harness.server.connection_count() > 0 {
        harness.poll_once(Duration::from_secs(1));
    }
    assert!(!harness.server.respond(id, HttpResponse::new(200)));
}

#[test]
fn evicts_oldest_idle_connection_at_limit() {
    let limits = HttpLimits {
        max_connections: 2,
        ..HttpLimits::default()
    };
    let mut harness = HttpTestHarness::new(limits);
    let mut clients: Vec<TcpStream> = Vec::new();
    for _ in 0..3 {
        let mut client = harness.connect();
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        let (id, _) = harness.wait_for_request();
        harness.server.respond(id, HttpResponse::new(204));
        clients.push(client);
        assert!(harness.server.connection_count() <= 2);
        std::thread::sleep(Duration::from_millis(2));
    }
    let mut text = String::new();
    clients[0].read_to_string(&mut text).unwrap();
    assert!(text.starts_with("HTTP/1.1 204 "), "closed after its answer");

    // The connection limit is two and both connections are busy, so a new client must wait. The server must
    // not busy-loop in the meantime.
    let mut ids = Vec::new();
    for client in &mut clients[1..] {
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        ids.push(harness.wait_for_request().0);
    }
    let mut late = harness.connect();
    late.write_all(b"GET /late HTTP/1.1\r\n\r\n").unwrap();
    let (until, mut iterations) = (MonotonicTime::now() + Duration::from_millis(250), 0);
    while MonotonicTime::now() < until {
        harness.poll_once(Duration::from_millis(250));
        iterations += 1;
    }
    assert!(
        iterations < 9 && harness.server.next_event().is_none(),
        "{iterations}"
    );
    harness.server.respond(ids[0], HttpResponse::new(204));
    assert_eq!(harness.wait_for_request().1.path, "/late");
}

#[test]
fn serves_whole_files_and_ranges() {
    let dir = sys::testing::TestTempDir::new();
    let path = dir.0.join("log");
    let text: Vec<u8> = (0..3 << 20).map(|n: u32| (n >> 9) as u8).collect();
    std::fs::write(&path, &text).unwrap();
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    for (range, expected) in [("", &text[..]), ("bytes=-70000", &text[text.len() - 70000..])] {
        let outgoing = OutgoingHttpRequest::new(HttpMethod::Get, harness.address, "/").header("Range", range);
        harness.client.send(outgoing);
        let (id, _) = harness.wait_for_request();
        let file = std::fs::File::open(&path).unwrap();
        harness
            .server
            .respond(id, HttpResponse::file("text/plain", file).unwrap());
        assert!(harness.wait_for_response().unwrap().body == expected);
    }
    // If a file is truncated while it is being sent, the connection is closed because `Content-Length` cannot
    // be met.
    harness
        .client
        .send(OutgoingHttpRequest::new(HttpMethod::Get, harness.address, "/"));
    let (id, _) = harness.wait_for_request();
    let response = HttpResponse::file("text/plain", std::fs::File::open(&path).unwrap()).unwrap();
    std::fs::write(&path, "short").unwrap();
    harness.server.respond(id, response);
    assert!(
        harness
            .wait_for_response()
            .unwrap_err()
            .to_string()
            .contains("truncated")
    );
}

#[test]
fn exchanges_websocket_messages() {
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    let mut client = harness.connect();
    let handshake = "GET /live HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                     Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n";
    client.write_all(handshake.as_bytes()).unwrap();
    let (id, request) = harness.wait_for_request();
    assert!(request.wants_websocket() && protect(&request, &[]).is_ok());
    assert!(harness.server.upgrade(id, None));
    let mut head = [0; 300];
    let count = client.read(&mut head).unwrap();
    assert!(head[..count].starts_with(b"HTTP/1.1 101 ") && head[..count].ends_with(b"\r\n\r\n"));

    client.write_all(b"\x81\x82\x01\x02\x03\x04ik").unwrap();
    assert_eq!(
        harness.wait_for_event(),
        (id, HttpServerEvent::Message(WebSocketMessage::Text("hi".into())))
    );
    assert!(
        harness
            .server
            .send(id, &WebSocketMessage::Text("x".repeat(70_000)))
    );
    let mut frame = vec![0; 70_010];
    client.read_exact(&mut frame).unwrap();
    assert!(frame.starts_with(&[0x81, 127, 0, 0, 0, 0, 0, 1, 0x11, 0x70]) && frame.ends_with(b"x"));
    drop(client);
    assert_eq!(harness.wait_for_event(), (id, HttpServerEvent::Closed));
    assert!(!harness.server.send(id, &WebSocketMessage::Text("x".into())));
}

/// Runs `program` against an echo server and returns its stdout and stderr. Returns `None` if the program is
/// not installed.
fn run_external_client(harness: &mut HttpTestHarness, program: &str, arguments: &[&str]) -> Option<String> {
    let child = std::process::Command::new(program)
        .args(arguments)
        .stdin(std::process::Stdio::null())
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::piped())
        .spawn();
    let Ok(mut child) = child else {
        sys::testing::skip(&format!("{program} is not installed"));
        return None;
    };
    let cached = CachedHttpBody::new("text/plain", "abc".repeat(999).into_bytes()).with_gzip();
    while child.try_wait().unwrap().is_none() {
        harness.poll_once(Duration::from_millis(10));
        while let Some((id, event)) = harness.server.next_event() {
            match event {
                HttpServerEvent::Request(request) if request.wants_websocket() => {
                    assert!(harness.server.upgrade(id, Some("echo")));
                }
                HttpServerEvent::Request(request) if request.method == HttpMethod::Post => {
                    let text = format!("{} bytes", request.body.len());
                    harness.server.respond(id, HttpResponse::text(200, text));
                }
                HttpServerEvent::Request(_) => {
                    assert!(harness.server.respond(id, HttpResponse::from_cached(&cached)))
                }
                HttpServerEvent::Message(message) => assert!(harness.server.send(id, &message)),
                HttpServerEvent::Closed => {}
            }
        }
    }
    let out = child.wait_with_output().unwrap();
    Some(String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
}

fn curl(harness: &mut HttpTestHarness, arguments: &[&str]) -> Option<String> {
    let url = format!("http://{}/a", harness.address);
    let argument_groups = [
        &["-sS", "--noproxy", "*", "--max-time", "9", url.as_str()],
        arguments,
    ];
    run_external_client(harness, "curl", &argument_groups.concat())
}

/// Uses the Node.js implementation of the browser WebSocket API as the client.
#[test]
fn echoes_messages_to_browser_websocket_client() {
    const SCRIPT: &str = r#"
        const socket = new WebSocket(process.argv[1], ["other", "echo"]);
        const messages = ["", "é".repeat(30000), "x".repeat(200)];
        socket.onopen = () => messages.forEach(message => socket.send(message));
        socket.onmessage = ({ data }) => {
            if (data !== messages.shift()) throw new Error("another message");
            if (!messages.length) socket.close(3001, "enough");
        };
        socket.onclose = ({ code, wasClean }) => console.log(socket.protocol, code, wasClean);"#;
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    let url = format!("ws://{}/", harness.address);
    if sys::testing::node_command().is_none() {
        return;
    }
    let output = run_external_client(&mut harness, "node", &["-e", SCRIPT, &url]).unwrap();
    assert!(output.starts_with("echo 3001 true"), "{output}");
}

#[test]
fn interoperates_with_curl() {
    let mut harness = HttpTestHarness::new(HttpLimits::default());
    let whole = "abc".repeat(999);
    let dir = sys::testing::TestTempDir::new();
    let big = dir.0.join("big");
    std::fs::write(&big, vec![b'x'; 200_000]).unwrap();
    let big = format!("@{}", big.display());
    for (arguments, expected) in [
        (&[][..], whole.as_str()),
        (&["--http1.0"], &whole),
        (&["--compressed"], &whole),
        (&["-r", "0-4"], "abcab"),
        (&["-d", "12345"], "5 bytes"),
        (&["-d", "12345", "-H", "Expect: 100-continue"], "5 bytes"),
        (&["-d", "12345", "-H", "Transfer-Encoding: chunked"], "5 bytes"),
        (
            &["-X", "BREW"],
            "{\"error\":\"the HTTP method is not supported; use a standard method such as GET or POST\"}",
        ),
        (
            &["--data-binary", &big, "-H", "Expect:"],
            "{\"error\":\"the body is too large\"}",
        ),
        (&["-I", "-o", "/dev/null", "-w", "%{http_code}"], "200"),
    ] {
        let Some(output) = curl(&mut harness, arguments) else {
            return;
        };
        assert_eq!(output, expected, "{arguments:?}");
    }
    let url = format!("http://{}/b", harness.address);
    let count = [
        "-o",
        "/dev/null",
        "-o",
        "/dev/null",
        "-w",
        "%{num_connects}",
        &url,
    ];
    assert_eq!(
        curl(&mut harness, &count).unwrap(),
        "10",
        "one connection for two"
    );
}
