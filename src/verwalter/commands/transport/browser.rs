//! Opens a login link in the browser, without putting the link on a command line, which every local user can read.
//!
//! The browser gets a URL on loopback instead, which redirects only this user's connections to the link. A private
//! file would not work, because a browser in a snap or a Flatpak cannot read it.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use sys::{deadline, host_program, poll, random};

/// A browser may open a spare connection, on which it sends nothing.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_REQUEST_BYTES: u64 = 64 << 10;
const BROWSER_START_TIMEOUT: Duration = Duration::from_secs(60);
const BROWSER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// `TCP_ESTABLISHED` in `/proc/net/tcp`. A closed socket is listed as root's.
const ESTABLISHED: &str = "01";

pub struct LoginRedirect {
    listener: TcpListener,
    /// A random path, which keeps out the web pages and containers of this user.
    path: String,
    link: String,
    opener: Child,
}

impl LoginRedirect {
    /// Starts the browser. A failure is ignored, because the user can open the printed link.
    pub(super) fn open(link: &str) -> Option<LoginRedirect> {
        ["DISPLAY", "WAYLAND_DISPLAY"]
            .into_iter()
            .find_map(std::env::var_os)?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok()?;
        let path = format!("/{:032x}", u128::from_ne_bytes(random::bytes().ok()?));
        let opener = host_program::command("xdg-open")
            .arg(format!("http://{}{path}", listener.local_addr().ok()?))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // In its own process group, the browser survives Ctrl-C.
            .process_group(0)
            .spawn()
            .ok()?;
        Some(LoginRedirect {
            listener,
            path,
            link: link.into(),
            opener,
        })
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }

    /// Serves requests until the browser has the link, or has failed to start.
    pub(super) fn wait_for_browser(mut self) {
        deadline::wait_until(BROWSER_START_TIMEOUT, BROWSER_POLL_INTERVAL, || {
            let has_client = poll::wait(&[self.fd()], Some(Instant::now())).is_ok_and(|ready| ready[0]);
            has_client && self.serve().unwrap_or(false)
                || matches!(self.opener.try_wait(), Ok(Some(status)) if !status.success())
        });
    }

    /// Serves one connection. Returns whether its client has received the link.
    pub(super) fn serve(&self) -> io::Result<bool> {
        let (client, _) = self.listener.accept()?;
        client.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        let head = BufReader::new((&client).take(MAX_REQUEST_BYTES))
            .lines()
            .take_while(|line| !line.as_ref().is_ok_and(String::is_empty))
            .collect::<io::Result<Vec<_>>>()?;
        let path = head.first().and_then(|line| line.split(' ').nth(1));
        let is_allowed = path == Some(&self.path) && is_of_this_user(&client)?;
        let response = match is_allowed {
            true => format!(
                "303 See Other\r\nLocation: {}\r\nContent-Length: 0\r\n\r\n",
                self.link
            ),
            false => "403 Forbidden\r\nContent-Type: text/plain\r\n\r\n\
                      Open the link that `verwalter console` has printed.\n"
                .into(),
        };
        (&client).write_all(format!("HTTP/1.0 {response}").as_bytes())?;
        Ok(is_allowed)
    }
}

/// Returns whether this user owns the other end of a connection on loopback.
fn is_of_this_user(connection: &TcpStream) -> io::Result<bool> {
    let ip = u32::from_ne_bytes(Ipv4Addr::LOCALHOST.octets());
    let format = |address: SocketAddr| format!("{ip:08X}:{:04X}", address.port());
    let (peer, server) = (connection.peer_addr()?, format(connection.local_addr()?));
    let (client, user) = (format(peer), nix::unistd::geteuid().to_string());
    let is_match = |line: &str| {
        matches!(Vec::from_iter(line.split_whitespace())[..],
            [_, local, remote, ESTABLISHED, _, _, _, owner, ..] if local == client && remote == server && owner == user)
    };
    Ok(peer.ip() == Ipv4Addr::LOCALHOST && std::fs::read_to_string("/proc/net/tcp")?.lines().any(is_match))
}
