//! HTTP load tests: a thousand concurrent clients, descriptor exhaustion, and the number of system calls per
//! request.

#![cfg(feature = "cluster")]

mod skip;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::process::Command;

use nix::sys::resource::{getrlimit, setrlimit, Resource};
use nix::sys::socket::{connect, socket, AddressFamily, SockFlag, SockType, SockaddrStorage};
use orchestration::http::{Call, Client, Event, Limits, Method, Response, Server};
use orchestration::sys::monotonic;
use orchestration::sys::poller::{Events, Poller};

struct World {
    poller: Poller,
    events: Events,
    server: Server,
    client: Client,
    address: SocketAddr,
}

impl World {
    fn new(connections: usize) -> World {
        let poller = Poller::new().unwrap();
        let limits = Limits {
            connections,
            ..Limits::default()
        };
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

    /// Runs one event loop iteration, waiting at most `timeout_ms`, and responds to every request.
    fn turn(&mut self, time: u64) {
        let all = [
            self.server.deadline(),
            self.client.deadline(),
            Some(monotonic::millis() + time),
        ];
        self.poller
            .wait(&mut self.events, all.into_iter().flatten().min())
            .unwrap();
        self.server.turn(&self.events);
        self.client.turn(&self.events);
        while let Some((id, event)) = self.server.event() {
            if let Event::Request(request) = event {
                self.server.answer(id, Response::text(200, request.path));
            }
        }
    }

    /// Sends a request, reusing the client's connection if it has one, and waits for the response.
    fn ask(&mut self) {
        self.client.send(Call::new(Method::Get, self.address, "/x"));
        loop {
            self.turn(5000);
            if let Some((_, answer)) = self.client.result() {
                assert_eq!(answer.unwrap().body, b"/x");
                return;
            }
        }
    }
}

/// Creates a socket that occupies a descriptor but is not connected yet.
fn unconnected() -> OwnedFd {
    socket(
        AddressFamily::Inet,
        SockType::Stream,
        SockFlag::SOCK_CLOEXEC,
        None,
    )
    .unwrap()
}

/// Both scenarios share one test because the descriptor limit is process-wide.
#[test]
fn a_thousand_clients_and_no_descriptor_left() {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard.min(4096), hard).unwrap();
    let mut world = World::new(1000);
    let mut clients = Vec::new();
    for n in 0..1000 {
        let mut client = TcpStream::connect(world.address).unwrap();
        // A third of the clients send nothing, a third send a partial request, and a third send a complete
        // one.
        if n % 3 > 0 {
            client.write_all(b"GET /a HTTP/1.1\r\n").unwrap();
        }
        if n % 3 > 1 {
            client.write_all(b"\r\n").unwrap();
        }
        clients.push(client);
        world.turn(0);
    }
    while world.server.connections() < 1000 {
        world.turn(1000);
    }
    let mut head = [0; 15];
    for client in clients.iter_mut().skip(2).step_by(3) {
        client.set_nonblocking(true).unwrap();
        while client.read(&mut head).is_err() {
            world.turn(1000);
        }
        assert_eq!(&head, b"HTTP/1.1 200 OK");
    }

    // One more client is served by evicting an idle connection. After that, the idle event loop must not wake
    // up early.
    world.ask();
    assert_eq!(world.server.connections(), 1000);
    let before = monotonic::millis();
    world.turn(100);
    assert!(world.events.is_empty() && monotonic::millis() >= before + 100);

    // Lower the limit so that the next descriptor allocation fails.
    let late = unconnected();
    let next = unconnected().as_raw_fd() as u64;
    setrlimit(Resource::RLIMIT_NOFILE, next, hard).unwrap();
    let connections = world.server.connections();
    connect(late.as_raw_fd(), &SockaddrStorage::from(world.address)).unwrap();
    let mut late = TcpStream::from(late);
    late.write_all(b"GET /late HTTP/1.1\r\nConnection: close\r\n\r\n")
        .unwrap();
    late.set_nonblocking(true).unwrap();
    let mut turns = 0;
    while late.read(&mut head).is_err() {
        world.turn(1000);
        turns += 1;
        assert!(turns < 50, "it waits rather than trying again and again");
    }
    assert_eq!(&head, b"HTTP/1.1 200 OK");
    assert!(world.server.connections() <= connections);
    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();
}

/// The workload that the system call count test traces. The two getppid(2) calls mark the start and end of a
/// hundred requests.
#[test]
#[ignore = "started by the test below"]
fn a_hundred_requests() {
    let mut world = World::new(10);
    world.ask();
    nix::unistd::getppid();
    (0..100).for_each(|_| world.ask());
    nix::unistd::getppid();
}

#[test]
fn a_request_costs_three_calls_on_either_side() {
    let trace = std::env::temp_dir().join(format!("http-crowd-{}", std::process::id()));
    let run = Command::new("strace")
        .args(["-f", "-qq", "-o"])
        .arg(&trace)
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "a_hundred_requests", "--ignored", "--test-threads=1"])
        .output();
    let text = std::fs::read_to_string(&trace);
    let _ = std::fs::remove_file(&trace);
    let (Ok(run), Ok(text)) = (run, text) else {
        return skip::skip("strace is not installed");
    };
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout));
    let mut parts = text.split("getppid()");
    let between = parts.nth(1).unwrap();
    let count = |name: &str| between.lines().filter(|line| line.contains(name)).count();
    let calls = ["epoll_wait(", "recvfrom(", "sendto("].map(count);
    assert_eq!(calls, [200; 3], "{between}");
    // Allow a few extra calls, because the allocator may request memory once.
    assert!(count("(") < 605, "{between}");
}
