//! Tests of the HTTP server over loopback, with the HTTP client, raw sockets, curl and Node.js as clients.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::*;
use crate::sys::monotonic;
use crate::sys::poller::{Events, Poller};

/// An HTTP server and an HTTP client that share one poller.
struct World {
    poller: Poller,
    events: Events,
    server: Server,
    client: Client,
    address: SocketAddr,
}

impl World {
    fn new(limits: Limits) -> World {
        let poller = Poller::new().unwrap();
        let mut server = Server::new(&poller, 1, limits);
        let address = server.listen("127.0.0.1:0".parse().unwrap()).unwrap();
        World {
            client: Client::new(&poller, 2),
            events: Events::new(),
            poller,
            server,
            address,
        }
    }

    /// Runs one iteration of the event loop, blocking for at most `timeout_ms`.
    fn turn(&mut self, time: u64) {
        let all = [
            self.server.deadline(),
            self.client.deadline(),
            Some(monotonic::millis() + time),
        ];
        let deadline = all.into_iter().flatten().min();
        self.poller.wait(&mut self.events, deadline).unwrap();
        self.server.turn(&self.events);
        self.client.turn(&self.events);
    }

    /// Runs the event loop until the server has an event.
    fn event(&mut self) -> (Id, Event) {
        for _ in 0..1000 {
            if let Some(event) = self.server.event() {
                return event;
            }
            self.turn(5000);
        }
        panic!("nothing happens");
    }

    fn request(&mut self) -> (Id, Request) {
        match self.event() {
            (id, Event::Request(request)) => (id, request),
            other => panic!("{other:?}"),
        }
    }

    /// Runs the event loop until the client has a result.
    fn answer(&mut self) -> std::io::Result<Answer> {
        for _ in 0..1000 {
            if let Some((_, answer)) = self.client.result() {
                return answer;
            }
            self.turn(5000);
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
fn a_client_asks_again_over_the_same_connection() {
    let mut world = World::new(Limits::default());
    let mut first = None;
    for n in 0..3 {
        let call = Call::new(Method::Post, world.address, "/a%20b?c=d").body("text/plain", format!("{n}"));
        world.client.send(call);
        let (id, request) = world.request();
        assert_eq!((request.path.as_str(), request.query.as_str()), ("/a b", "c=d"));
        assert_eq!(*first.get_or_insert(id), id);
        assert!(world.server.answer(id, Response::bytes(200, "x/y", request.body)));
        assert!(!world.server.answer(id, Response::new(200)), "once only");
        let answer = world.answer().unwrap();
        assert_eq!((answer.status, answer.body), (200, format!("{n}").into_bytes()));
        assert_eq!(answer.headers.get("content-type"), Some("x/y"));
    }
    assert_eq!(world.server.connections(), 1);
}

#[test]
fn answers_of_ten_megabytes_arrive() {
    let mut world = World::new(Limits::default());
    let body: Vec<u8> = (0..10 << 20).map(|n: u32| (n >> 8) as u8).collect();
    let ready = Ready::new("application/json", body.clone());
    for limit in [10 << 20, (10 << 20) - 1] {
        world
            .client
            .send(Call::new(Method::Get, world.address, "/").limit(limit));
        let (id, _) = world.request();
        world.server.answer(id, Response::ready(&ready));
        match world.answer() {
            Ok(answer) => assert!(limit == body.len() && answer.body == body),
            Err(e) => assert!(limit < body.len() && e.to_string().contains("too large"), "{e}"),
        }
    }
}

#[test]
fn answers_that_nobody_reads_have_a_limit() {
    let limits = Limits {
        waiting: 60 << 20,
        ..Limits::default()
    };
    let mut world = World::new(limits);
    let mut silent = Vec::new();
    for _ in 0..4 {
        let mut client = world.connect();
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        let (id, _) = world.request();
        world
            .server
            .answer(id, Response::bytes(200, "x/y", vec![b'x'; 20 << 20]));
        silent.push(client);
    }
    let mut status = |client: &mut TcpStream| {
        let mut head = [0; 12];
        client.read_exact(&mut head).unwrap();
        String::from_utf8_lossy(&head[9..]).into_owned()
    };
    let all: Vec<String> = silent.iter_mut().map(&mut status).collect();
    assert_eq!(all, ["200", "200", "200", "503"]);
    // Small responses are still sent. Large responses are sent again once the stalled clients have
    // disconnected.
    for size in [1000, 20 << 20] {
        let mut client = world.connect();
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        let (id, _) = world.request();
        world
            .server
            .answer(id, Response::bytes(200, "x/y", vec![b'x'; size]));
        assert_eq!(status(&mut client), "200");
        silent.clear();
        while world.server.connections() > 1 {
            world.turn(1000);
        }
    }
}

#[test]
fn what_goes_wrong_for_a_client_is_told() {
    let mut world = World::new(Limits::default());
    world
        .client
        .send(Call::new(Method::Get, world.address, "/").time(30));
    let (id, _) = world.request();
    let late = world.answer().unwrap_err();
    assert_eq!(late.kind(), std::io::ErrorKind::TimedOut);
    assert!(late.to_string().starts_with("127.0.0.1:"), "{late}");
    assert!(!world.server.answer(id, Response::new(200)) || world.server.connections() == 1);

    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = free.local_addr().unwrap();
    drop(free);
    world.client.send(Call::new(Method::Get, address, "/"));
    assert_eq!(
        world.answer().unwrap_err().kind(),
        std::io::ErrorKind::ConnectionRefused
    );
}

/// The response takes longer than the idle timeout in total, but no single gap exceeds the timeout.
#[test]
fn slow_answers_arrive() {
    let mut world = World::new(Limits::default());
    let slow = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let call = Call::new(Method::Get, slow.local_addr().unwrap(), "/").silence(2500);
    let server = std::thread::spawn(move || {
        let (mut stream, _) = slow.accept().unwrap();
        for piece in ["HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n", "a", "b", "c"] {
            stream.write_all(piece.as_bytes()).unwrap();
            std::thread::sleep(Duration::from_secs(1));
        }
    });
    world.client.send(call);
    assert_eq!(world.answer().unwrap().body, b"abc");
    server.join().unwrap();
}

#[test]
fn pipelined_requests_are_answered_in_order() {
    let mut world = World::new(Limits::default());
    let mut client = world.connect();
    client
        .write_all(b"GET /1 HTTP/1.1\r\n\r\nGET /2 HTTP/1.1\r\nConnection: close\r\n\r\n")
        .unwrap();
    for path in ["/1", "/2"] {
        let (id, request) = world.request();
        assert_eq!(request.path, path);
        assert!(world.server.event().is_none(), "one at a time");
        world.server.answer(id, Response::text(200, path));
    }
    let mut text = String::new();
    client.read_to_string(&mut text).unwrap();
    assert!(
        text.find("/1") < text.find("/2") && text.ends_with("/2"),
        "{text}"
    );
    assert_eq!(world.server.connections(), 0);
}

#[test]
fn a_program_that_answers_later_sleeps_until_then() {
    let mut world = World::new(Limits::default());
    let mut client = world.connect();
    client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let (id, _) = world.request();
    // More input from the client, or even EOF, must cause at most one wakeup.
    client.write_all(b"GET /next HTTP/1.1\r\n\r\n").unwrap();
    client.shutdown(std::net::Shutdown::Write).unwrap();
    world.turn(1000);
    let before = monotonic::millis();
    world.turn(50);
    assert!(world.events.is_empty() && monotonic::millis() >= before + 50);
    assert!(world.server.answer(id, Response::text(200, "first")));
    let (id, request) = world.request();
    assert_eq!(request.path, "/next");
    world.server.answer(id, Response::text(200, "second"));
    let mut text = String::new();
    while world.server.connections() > 0 {
        world.turn(1000);
    }
    client.read_to_string(&mut text).unwrap();
    assert!(text.contains("first") && text.ends_with("second"), "{text}");
}

#[test]
fn who_leaves_without_an_answer_is_told_of_at_a_reset() {
    let mut world = World::new(Limits::default());
    let client = world.connect();
    (&client).write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let (id, _) = world.request();
    (&client).write_all(b"x").unwrap();
    world.turn(1000);
    // The unread byte turns the close into a TCP reset.
    drop(client);
    world.server.answer(id, Response::text(200, "x"));
    while world.server.connections() > 0 {
        world.turn(1000);
    }
    assert!(!world.server.answer(id, Response::new(200)));
}

#[test]
fn the_oldest_idle_connection_makes_room() {
    let limits = Limits {
        connections: 2,
        ..Limits::default()
    };
    let mut world = World::new(limits);
    let mut clients: Vec<TcpStream> = Vec::new();
    for _ in 0..3 {
        let mut client = world.connect();
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        let (id, _) = world.request();
        world.server.answer(id, Response::new(204));
        clients.push(client);
        assert!(world.server.connections() <= 2);
        std::thread::sleep(Duration::from_millis(2));
    }
    let mut text = String::new();
    clients[0].read_to_string(&mut text).unwrap();
    assert!(text.starts_with("HTTP/1.1 204 "), "closed after its answer");

    // Both connections are busy, so a new client must wait. The server must not spin in the meantime.
    let mut ids = Vec::new();
    for client in &mut clients[1..] {
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        ids.push(world.request().0);
    }
    let mut late = world.connect();
    late.write_all(b"GET /late HTTP/1.1\r\n\r\n").unwrap();
    let (until, mut turns) = (monotonic::millis() + 250, 0);
    while monotonic::millis() < until {
        world.turn(250);
        turns += 1;
    }
    assert!(turns < 9 && world.server.event().is_none(), "{turns}");
    world.server.answer(ids[0], Response::new(204));
    assert_eq!(world.request().1.path, "/late");
}

#[test]
fn files_are_sent_from_the_disk_whole_or_in_parts() {
    let dir = crate::sys::fs::tests::Temp::new();
    let path = dir.0.join("log");
    let text: Vec<u8> = (0..3 << 20).map(|n: u32| (n >> 9) as u8).collect();
    std::fs::write(&path, &text).unwrap();
    let mut world = World::new(Limits::default());
    for (range, expected) in [("", &text[..]), ("bytes=-70000", &text[text.len() - 70000..])] {
        let call = Call::new(Method::Get, world.address, "/").header("Range", range);
        world.client.send(call);
        let (id, _) = world.request();
        let file = std::fs::File::open(&path).unwrap();
        world
            .server
            .answer(id, Response::file("text/plain", file).unwrap());
        assert!(world.answer().unwrap().body == expected);
    }
    // If a file is truncated while it is being sent, the connection is closed because `Content-Length` cannot
    // be met.
    world.client.send(Call::new(Method::Get, world.address, "/"));
    let (id, _) = world.request();
    let response = Response::file("text/plain", std::fs::File::open(&path).unwrap()).unwrap();
    std::fs::write(&path, "short").unwrap();
    world.server.answer(id, response);
    assert!(world.answer().unwrap_err().to_string().contains("truncated"));
}

#[test]
fn messages_go_both_ways() {
    let mut world = World::new(Limits::default());
    let mut client = world.connect();
    let handshake = "GET /live HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                     Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n";
    client.write_all(handshake.as_bytes()).unwrap();
    let (id, request) = world.request();
    assert!(request.wants_websocket() && protect(&request, &[]).is_ok());
    assert!(world.server.upgrade(id, None));
    let mut head = [0; 300];
    let count = client.read(&mut head).unwrap();
    assert!(head[..count].starts_with(b"HTTP/1.1 101 ") && head[..count].ends_with(b"\r\n\r\n"));

    client.write_all(b"\x81\x82\x01\x02\x03\x04ik").unwrap();
    assert_eq!(world.event(), (id, Event::Message(Message::Text("hi".into()))));
    assert!(world.server.send(id, &Message::Text("x".repeat(70_000))));
    let mut frame = vec![0; 70_010];
    client.read_exact(&mut frame).unwrap();
    assert!(frame.starts_with(&[0x81, 127, 0, 0, 0, 0, 0, 1, 0x11, 0x70]) && frame.ends_with(b"x"));
    drop(client);
    assert_eq!(world.event(), (id, Event::Closed));
    assert!(!world.server.send(id, &Message::Text("x".into())));
}

/// Runs `program` against an echo server and returns its stdout and stderr. Returns `None` if the program is
/// not installed.
fn said(world: &mut World, program: &str, arguments: &[&str]) -> Option<String> {
    let child = std::process::Command::new(program)
        .args(arguments)
        .stdin(std::process::Stdio::null())
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::piped())
        .spawn();
    let Ok(mut child) = child else {
        crate::skip::skip(&format!("{program} is not installed"));
        return None;
    };
    let ready = Ready::new("text/plain", "abc".repeat(999).into_bytes()).packed();
    while child.try_wait().unwrap().is_none() {
        world.turn(10);
        while let Some((id, event)) = world.server.event() {
            match event {
                Event::Request(request) if request.wants_websocket() => {
                    assert!(world.server.upgrade(id, Some("echo")));
                }
                Event::Request(request) if request.method == Method::Post => {
                    let text = format!("{} bytes", request.body.len());
                    world.server.answer(id, Response::text(200, text));
                }
                Event::Request(_) => assert!(world.server.answer(id, Response::ready(&ready))),
                Event::Message(message) => assert!(world.server.send(id, &message)),
                Event::Closed => {}
            }
        }
    }
    let out = child.wait_with_output().unwrap();
    Some(String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
}

fn curl(world: &mut World, arguments: &[&str]) -> Option<String> {
    let url = format!("http://{}/a", world.address);
    let all = [
        &["-sS", "--noproxy", "*", "--max-time", "9", url.as_str()],
        arguments,
    ];
    said(world, "curl", &all.concat())
}

/// Uses the Node.js implementation of the browser WebSocket API as the client.
#[test]
fn browsers_get_their_messages_back() {
    const SCRIPT: &str = r#"
        const socket = new WebSocket(process.argv[1], ["other", "echo"]);
        const messages = ["", "é".repeat(30000), "x".repeat(200)];
        socket.onopen = () => messages.forEach(message => socket.send(message));
        socket.onmessage = ({ data }) => {
            if (data !== messages.shift()) throw new Error("another message");
            if (!messages.length) socket.close(3001, "enough");
        };
        socket.onclose = ({ code, wasClean }) => console.log(socket.protocol, code, wasClean);"#;
    let mut world = World::new(Limits::default());
    let url = format!("ws://{}/", world.address);
    let Some(said) = said(
        &mut world,
        "node",
        &["--experimental-websocket", "-e", SCRIPT, &url],
    ) else {
        return;
    };
    if said.contains("bad option") || said.contains("WebSocket is not defined") {
        return crate::skip::skip("needs Node.js 20.10 or newer for WebSocket");
    }
    assert!(said.starts_with("echo 3001 true"), "{said}");
}

#[test]
fn curl_is_content() {
    let mut world = World::new(Limits::default());
    let whole = "abc".repeat(999);
    let dir = crate::sys::fs::tests::Temp::new();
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
        let Some(said) = curl(&mut world, arguments) else {
            return;
        };
        assert_eq!(said, expected, "{arguments:?}");
    }
    let url = format!("http://{}/b", world.address);
    let count = [
        "-o",
        "/dev/null",
        "-o",
        "/dev/null",
        "-w",
        "%{num_connects}",
        &url,
    ];
    assert_eq!(curl(&mut world, &count).unwrap(), "10", "one connection for two");
}
