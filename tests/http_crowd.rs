//! HTTP load tests: a thousand concurrent clients, descriptor exhaustion, and the number of system calls per
//! request.
//!
//! In cantal and verwalter, a request on an open connection takes three system calls, and an idle connection takes
//! none. At 1,000 connections or the descriptor limit, a new client is served immediately if any existing connection
//! is idle.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::process::Command;
use std::time::Duration;

use cluster::http::{
    HttpClient, HttpLimits, HttpMethod, HttpResponse, HttpServer, HttpServerEvent, OutgoingHttpRequest,
};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, connect, socket};
use sys::poller::{EpollEventBuffer, EpollPoller};
use sys::time::MonotonicTime;

struct HttpTestHarness {
    poller: EpollPoller,
    events: EpollEventBuffer,
    server: HttpServer,
    client: HttpClient,
    address: SocketAddr,
}

impl HttpTestHarness {
    fn new(connections: usize) -> HttpTestHarness {
        let poller = EpollPoller::new().unwrap();
        let limits = HttpLimits {
            max_connections: connections,
            ..HttpLimits::default()
        };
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

    /// Runs one event loop iteration, waiting at most `timeout`, and responds to every request.
    fn run_once(&mut self, timeout: Duration) {
        let deadlines = [
            self.server.deadline(),
            self.client.deadline(),
            Some(MonotonicTime::now() + timeout),
        ];
        self.poller
            .wait(&mut self.events, deadlines.into_iter().flatten().min())
            .unwrap();
        self.server.process_events(&self.events);
        self.client.process_events(&self.events);
        while let Some((id, event)) = self.server.next_event() {
            if let HttpServerEvent::Request(request) = event {
                self.server.respond(id, HttpResponse::text(200, request.path));
            }
        }
    }

    /// Sends a request, reusing the client's connection if it has one, and waits for the response.
    fn round_trip(&mut self) {
        self.client
            .send(OutgoingHttpRequest::new(HttpMethod::Get, self.address, "/x"));
        loop {
            self.run_once(Duration::from_secs(5));
            if let Some((_, response)) = self.client.next_result() {
                assert_eq!(response.unwrap().body, b"/x");
                return;
            }
        }
    }
}

/// Creates a socket that occupies a descriptor but is not connected yet.
fn unconnected_socket() -> OwnedFd {
    socket(
        AddressFamily::Inet,
        SockType::Stream,
        SockFlag::SOCK_CLOEXEC,
        None,
    )
    .unwrap()
}

/// Tests both many concurrent clients and running out of file descriptors. The two scenarios share one test,
/// because the descriptor limit applies to the whole process.
#[test]
fn serves_thousand_clients_and_survives_fd_exhaustion() {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard.min(4096), hard).unwrap();
    let mut harness = HttpTestHarness::new(1000);
    let mut clients = Vec::new();
    for n in 0..1000 {
        let mut client = TcpStream::connect(harness.address).unwrap();
        // A third of the clients send nothing, a third send a partial request, and a third send a complete
        // request.
        if n % 3 > 0 {
            client.write_all(b"GET /a HTTP/1.1\r\n").unwrap();
        }
        if n % 3 > 1 {
            client.write_all(b"\r\n").unwrap();
        }
        clients.push(client);
        harness.run_once(Duration::from_millis(0));
    }
    while harness.server.connection_count() < 1000 {
        harness.run_once(Duration::from_secs(1));
    }
    let mut head = [0; 15];
    for client in clients.iter_mut().skip(2).step_by(3) {
        client.set_nonblocking(true).unwrap();
        while client.read(&mut head).is_err() {
            harness.run_once(Duration::from_secs(1));
        }
        assert_eq!(&head, b"HTTP/1.1 200 OK");
    }

    // The server has reached its connection limit, so it closes an idle connection to serve one more client.
    // Afterwards the server has no work, so its event loop must not wake up before the timeout.
    harness.round_trip();
    assert_eq!(harness.server.connection_count(), 1000);
    let before = MonotonicTime::now();
    harness.run_once(Duration::from_millis(100));
    assert!(harness.events.is_empty() && MonotonicTime::now() >= before + Duration::from_millis(100));

    // Lower the process's file descriptor limit, so that the next attempt to open a descriptor fails.
    let late = unconnected_socket();
    let next = unconnected_socket().as_raw_fd() as u64;
    setrlimit(Resource::RLIMIT_NOFILE, next, hard).unwrap();
    let connections = harness.server.connection_count();
    connect(late.as_raw_fd(), &SockaddrStorage::from(harness.address)).unwrap();
    let mut late = TcpStream::from(late);
    late.write_all(b"GET /late HTTP/1.1\r\nConnection: close\r\n\r\n")
        .unwrap();
    late.set_nonblocking(true).unwrap();
    let mut iterations = 0;
    while late.read(&mut head).is_err() {
        harness.run_once(Duration::from_secs(1));
        iterations += 1;
        assert!(iterations < 50, "it waits rather than trying again and again");
    }
    assert_eq!(&head, b"HTTP/1.1 200 OK");
    assert!(harness.server.connection_count() <= connections);
    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();
}

/// Sends a hundred HTTP requests. Another test traces this function to count the system calls per request.
/// Two getppid(2) calls mark the start and the end of the requests in the trace.
#[test]
#[ignore = "started by the test below"]
fn hundred_requests_workload() {
    let mut harness = HttpTestHarness::new(10);
    harness.round_trip();
    nix::unistd::getppid();
    (0..100).for_each(|_| harness.round_trip());
    nix::unistd::getppid();
}

#[test]
fn request_costs_three_syscalls_on_each_side() {
    let trace = std::env::temp_dir().join(format!("http-crowd-{}", std::process::id()));
    let run = Command::new("strace")
        .args(["-f", "-qq", "-o"])
        .arg(&trace)
        .arg(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "http_crowd::hundred_requests_workload",
            "--ignored",
            "--test-threads=1",
        ])
        .output();
    let text = std::fs::read_to_string(&trace);
    let _ = std::fs::remove_file(&trace);
    let (Ok(run), Ok(text)) = (run, text) else {
        return sys::testing::skip("strace is not installed");
    };
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout));
    let mut parts = text.split("getppid()");
    let between = parts.nth(1).unwrap();
    let count = |name: &str| between.lines().filter(|line| line.contains(name)).count();
    let calls = ["epoll_wait(", "recvfrom(", "sendto("].map(count);
    assert_eq!(calls, [200; 3], "{between}");
    // Allow a few extra system calls, because the allocator may request memory once.
    assert!(count("(") < 605, "{between}");
}
