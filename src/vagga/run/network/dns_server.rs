//! The DNS server of a `keep-running` group. It resolves service names, and forwards all other queries.
//!
//! The server has Docker's address, which many nginx configurations contain. It listens in the bridge's namespace,
//! and each service has a route to it. A service can therefore still use port 53 itself.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use sys::fd_passing::FdPassingSocket;
use sys::process::{self, ChildWaitOptions, ForkParentOrChild, NamespaceFlags};
use sys::{handover, poll};
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::dns_message::DnsQuery;
use super::forward::enter_bridge;
use super::helper_process::NetworkHelperProcess;
use super::one_off_names;
use super::setup::{exit_helper, receive_from_helper, ServiceGroupNamespaces, DONE};

pub const DNS_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const PORT: u16 = 53;
const TIMEOUT: Duration = Duration::from_secs(4);
const MAX_PACKET_BYTES: usize = 4096;
/// Each forwarded query and each TCP connection has its own process. Clients retry the queries beyond this limit.
const MAX_WORKERS: usize = 128;

#[derive(Debug)]
pub struct ServiceDnsServer {
    /// A file in memory, which the server reads for each query.
    hosts: File,
    _process: NetworkHelperProcess,
}

impl ServiceDnsServer {
    pub fn start(
        group: &ServiceGroupNamespaces,
        hosts: &str,
        upstream: &[IpAddr],
    ) -> Result<Self, VaggaError> {
        const ACTION: &str = "start the DNS server of the services";
        let hosts = handover::data(c"service-names", hosts.as_bytes()).with_action(ACTION)?;
        let bridge = group.bridge_namespaces().with_action(ACTION)?;
        let (ours, theirs) = FdPassingSocket::pair().with_action(ACTION)?;
        let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty()).with_action(ACTION)?
        else {
            let resolver = Resolver {
                hosts: &hosts,
                upstream,
            };
            exit_helper(
                &theirs,
                enter_bridge(&bridge, &[hosts.as_fd(), theirs.as_fd()])
                    .and_then(|()| resolver.serve(&theirs)),
            );
        };
        drop(theirs);
        let server = ServiceDnsServer {
            hosts,
            _process: NetworkHelperProcess(child),
        };
        receive_from_helper(&ours).map(|_| server)
    }

    pub fn set_hosts(&self, hosts: &str) -> io::Result<()> {
        self.hosts.write_all_at(hosts.as_bytes(), 0)?;
        self.hosts.set_len(hosts.len() as u64)
    }
}

struct Resolver<'a> {
    hosts: &'a File,
    upstream: &'a [IpAddr],
}

impl Resolver<'_> {
    fn serve(&self, parent: &FdPassingSocket) -> io::Result<()> {
        let (udp, tcp) = (
            UdpSocket::bind((DNS_ADDRESS, PORT))?,
            TcpListener::bind((DNS_ADDRESS, PORT))?,
        );
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        let exits = poll::SignalReceiver::new(&[libc::SIGCHLD])?;
        parent.send(DONE, &[])?;
        let (mut buffer, mut workers) = ([0; MAX_PACKET_BYTES], 0_usize);
        loop {
            poll::wait(&[udp.as_fd(), tcp.as_fd(), exits.fd()], None)?;
            exits.drain()?;
            while let Ok(Some(_)) = process::wait(
                None,
                ChildWaitOptions {
                    nohang: true,
                    ..ChildWaitOptions::default()
                },
            ) {
                workers = workers.saturating_sub(1);
            }
            if let Ok((client, _)) = tcp.accept() {
                spawn_worker(&mut workers, || self.serve_connection(&client));
            }
            let Ok((length, client)) = udp.recv_from(&mut buffer) else {
                continue;
            };
            let packet = buffer.get(..length).unwrap_or_default();
            let Some(query) = DnsQuery::parse(packet) else {
                continue;
            };
            match self.resolve(&query) {
                Some(response) => drop(udp.send_to(&response, client)),
                None => spawn_worker(&mut workers, || {
                    udp.send_to(
                        &self.forward(&query, |server| exchange_udp(server, packet)),
                        client,
                    )
                    .map(drop)
                }),
            }
        }
    }

    fn serve_connection(&self, client: &TcpStream) -> io::Result<()> {
        loop {
            let packet = read_message(client)?;
            let query = DnsQuery::parse(&packet).ok_or(io::ErrorKind::InvalidData)?;
            let response = self
                .resolve(&query)
                .unwrap_or_else(|| self.forward(&query, |server| exchange_tcp(server, &packet)));
            write_message(client, &response)?;
        }
    }

    fn resolve(&self, query: &DnsQuery<'_>) -> Option<Vec<u8>> {
        let mut text = vec![0; self.hosts.metadata().ok()?.len() as usize];
        let length = self.hosts.read_at(&mut text, 0).ok()?;
        query
            .resolve(&String::from_utf8_lossy(text.get(..length)?))
            .or_else(|| query.resolve(&one_off_names::hosts()))
    }

    fn forward(&self, query: &DnsQuery<'_>, exchange: impl Fn(IpAddr) -> io::Result<Vec<u8>>) -> Vec<u8> {
        let mut servers = self.upstream.iter().filter(|server| !server.is_loopback());
        servers
            .find_map(|server| exchange(*server).ok())
            .unwrap_or_else(|| query.failure())
    }
}

fn spawn_worker(count: &mut usize, work: impl FnOnce() -> io::Result<()>) {
    match (*count < MAX_WORKERS).then(|| process::fork(NamespaceFlags::empty())) {
        Some(Ok(ForkParentOrChild::Child)) => {
            let result = process::set_parent_death_signal(libc::SIGKILL).and_then(|()| work());
            process::exit_now(result.is_err().into())
        }
        Some(Ok(ForkParentOrChild::Parent(_))) => *count += 1,
        _ => {}
    }
}

fn exchange_udp(server: IpAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((server, PORT))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(query)?;
    let mut response = vec![0; u16::MAX.into()];
    let length = socket.recv(&mut response)?;
    response.truncate(length);
    Ok(response)
}

fn exchange_tcp(server: IpAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let stream = TcpStream::connect_timeout(&(server, PORT).into(), TIMEOUT)?;
    write_message(&stream, query)?;
    read_message(&stream)
}

fn read_message(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut message = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut message).map(|()| message)
}

fn write_message(mut stream: &TcpStream, message: &[u8]) -> io::Result<()> {
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(&[&(message.len() as u16).to_be_bytes(), message].concat())
}
