//! Listening sockets of the host, which outlive the processes that accept from them. One for each address of
//! a sandbox, shared by all its instances; close-on-exec here, placed in a knot when it is started.
//!
//! Sockets with `reuse-port` are made anew for each knot and are not kept.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use serde_derive::{Deserialize, Serialize};

use crate::daemon::handover::{claim, pass};
use crate::lithos::tree::lifecycle::{Instance, Port};
use crate::sys::{listen, pidfd, proc};

/// Which socket: a sandbox cannot share one of another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    sandbox: String,
    address: SocketAddr,
    /// It cannot be changed once a socket listens.
    #[serde(default)]
    dual_stack: bool,
}

/// All open sockets.
#[derive(Debug, Default)]
pub struct Sockets {
    open: BTreeMap<Key, OwnedFd>,
}

fn keys(instance: &Instance) -> impl Iterator<Item = (Key, &Port)> {
    let sandbox = instance.name.split('/').next().unwrap_or_default();
    instance
        .ports
        .iter()
        .filter(|port| !port.reuse_port)
        .map(move |port| {
            let key = Key {
                sandbox: sandbox.to_string(),
                address: port.address,
                dual_stack: port.dual_stack,
            };
            (key, port)
        })
}

impl Sockets {
    /// Opens what an instance needs and is not open yet.
    ///
    /// Errors: a line naming the address.
    pub fn open_for(&mut self, instance: &Instance) -> Result<(), String> {
        for (key, port) in keys(instance) {
            if self.open.contains_key(&key) {
                continue;
            }
            let fd = listen(port)?;
            self.open.insert(key, fd);
        }
        Ok(())
    }

    /// Before an instance begins: what the one before it has made of a socket is not for the next. `others`
    /// are the containers that run: a socket that one of them has, too, stays as it is, since it belongs to
    /// all.
    pub fn renew<'a>(&self, instance: &Instance, others: impl Iterator<Item = &'a Instance> + Clone) {
        for (key, port) in keys(instance) {
            let has_it = |other: &Instance| {
                other.name != instance.name && keys(other).any(|(theirs, _)| theirs == key)
            };
            if let Some(fd) = self.open.get(&key).filter(|_| !others.clone().any(has_it)) {
                // Of an open socket it cannot fail.
                let _ = listen::set_non_block(fd.as_fd(), port.non_block);
            }
        }
    }

    /// Opens the sockets that only one process has, with their numbers in it.
    ///
    /// Errors: a line naming the address.
    pub fn open_own(instance: &Instance) -> Result<Vec<(OwnedFd, i32)>, String> {
        let own = instance.ports.iter().filter(|port| port.reuse_port);
        own.map(|port| Ok((listen(port)?, port.fd))).collect()
    }

    /// The sockets of an instance with their numbers in the process.
    pub fn of(&self, instance: &Instance) -> Vec<(BorrowedFd<'_>, i32)> {
        let found = keys(instance).filter_map(|(key, port)| Some((self.open.get(&key)?.as_fd(), port.fd)));
        found.collect()
    }

    /// Closes what none of these instances needs.
    pub fn keep_only<'a>(&mut self, in_use: impl Iterator<Item = &'a Instance>) {
        if self.open.is_empty() {
            return;
        }
        let needed: std::collections::BTreeSet<Key> =
            in_use.flat_map(|i| keys(i).map(|(key, _)| key)).collect();
        self.open.retain(|key, _| needed.contains(key));
    }

    /// Takes over those of the former program.
    pub fn inherit(&mut self, passed: Vec<(Key, i32)>) {
        let passed = passed.into_iter();
        self.open
            .extend(passed.filter_map(|(key, number)| Some((key, claim(Some(number))?))));
    }

    /// Marks what goes through the exec (or takes that back); their numbers.
    pub fn pass(&self, on: bool) -> Vec<(Key, i32)> {
        let open = self.open.iter();
        open.filter_map(|(key, fd)| Some((key.clone(), pass(fd.as_fd(), on)?)))
            .collect()
    }

    /// Copies the sockets of a running container that are not open here from its processes: the knot and its
    /// children. What cannot be had that way is opened when it is needed.
    pub fn recover(&mut self, instance: &Instance, pid: i32) {
        let missing: Vec<Key> = keys(instance)
            .map(|(key, _)| key)
            .filter(|key| !self.open.contains_key(key))
            .collect();
        if missing.is_empty() {
            return;
        }
        let mut processes = proc::children(pid);
        processes.push(pid);
        for (address, fd) in processes.into_iter().flat_map(listening) {
            if let Some(key) = missing.iter().find(|key| key.address == address) {
                self.open.entry(key.clone()).or_insert(fd);
            }
        }
    }
}

fn listen(port: &Port) -> Result<OwnedFd, String> {
    let options = listen::Options {
        reuse_addr: port.reuse_addr,
        reuse_port: port.reuse_port,
        non_block: port.non_block,
        dual_stack: port.dual_stack,
        backlog: port.backlog,
    };
    listen::tcp_owned(port.address, &options, port.uid, port.gid)
        .map_err(|e| format!("cannot listen on {}: {e}", port.address))
}

/// Copies of the listening sockets of a process.
fn listening(pid: i32) -> Vec<(SocketAddr, OwnedFd)> {
    let Ok(process) = pidfd::open(pid) else {
        return Vec::new();
    };
    let copies = proc::sockets(pid).into_iter().filter_map(|number| {
        let fd = pidfd::take(process.as_fd(), number).ok()?;
        Some((listen::listens_at(fd.as_fd())?, fd))
    });
    copies.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(name: &str, port: u16) -> Instance {
        Instance {
            name: name.into(),
            json: "{}".into(),
            image: None,
            restart_timeout: 1000,
            backoff: None,
            waits: false,
            silent: false,
            output_log: None,
            address: None,
            places: Some(Vec::new()),
            ports: vec![Port {
                address: SocketAddr::from(([127, 0, 0, 1], port)),
                fd: 5,
                reuse_addr: true,
                reuse_port: false,
                non_block: false,
                dual_stack: false,
                backlog: 8,
                uid: nix::unistd::getuid().as_raw(),
                gid: nix::unistd::getgid().as_raw(),
            }],
        }
    }

    fn free_port() -> u16 {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.local_addr().unwrap().port()
    }

    #[test]
    fn instances_of_a_sandbox_share_a_socket_others_may_not() {
        let port = free_port();
        let mut sockets = Sockets::default();
        let (a, b) = (instance("app/web.0", port), instance("app/web.1", port));
        sockets.open_for(&a).unwrap();
        sockets.open_for(&b).unwrap();
        assert_eq!(sockets.open.len(), 1);
        assert_eq!(sockets.of(&b)[0].1, 5);
        let other = sockets.open_for(&instance("other/web.0", port)).unwrap_err();
        assert!(other.contains(&format!("127.0.0.1:{port}")), "{other}");
        sockets.keep_only([&b].into_iter());
        assert_eq!(sockets.open.len(), 1);
        sockets.keep_only(std::iter::empty());
        assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_err());
    }

    #[test]
    fn the_next_process_gets_a_socket_as_it_was_made_unless_others_have_it() {
        let waits = |sockets: &Sockets, instance: &Instance| {
            let flags = nix::fcntl::fcntl(sockets.of(instance)[0].0, nix::fcntl::FcntlArg::F_GETFL).unwrap();
            flags & libc::O_NONBLOCK == 0
        };
        let port = free_port();
        let mut sockets = Sockets::default();
        let (a, b) = (instance("app/web.0", port), instance("app/web.1", port));
        sockets.open_for(&a).unwrap();
        listen::set_non_block(sockets.of(&a)[0].0, true).unwrap();
        sockets.renew(&a, [&a, &b].into_iter());
        assert!(!waits(&sockets, &a), "the other one has made it so");
        sockets.renew(&a, [&a, &instance("app/web.2", port + 1)].into_iter());
        assert!(waits(&sockets, &a));
    }

    #[test]
    fn sockets_are_recovered_from_a_process_that_has_them() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut sockets = Sockets::default();
        let mine = instance("app/web.0", port);
        sockets.recover(&mine, std::process::id() as i32);
        // Some outer sandboxes refuse pidfd_getfd; then it stays missing, which is what is documented.
        if let Some((fd, _)) = sockets.of(&mine).first() {
            assert_eq!(listen::listens_at(*fd), listener.local_addr().ok());
        }
    }
}
