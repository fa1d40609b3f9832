//! Manages listening sockets in the host's network, which stay open across container restarts.
//!
//! There is one socket per sandbox (application) and address, shared by all of that sandbox's containers. The
//! sockets are close-on-exec in the supervisor and are passed explicitly to each `lithos_knot`.
//!
//! Sockets with `reuse-port` are created for each `lithos_knot` and are not kept open here.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use common::daemon::handover::{claim, set_inheritable};
use serde_derive::{Deserialize, Serialize};
use sys::{listen, pidfd, proc};

use crate::tree::lifecycle::{DesiredContainerInstance, HostListenSocketSpec};

/// Identifies a listening socket that the containers of one sandbox (application) share. The key includes the
/// sandbox name, because different sandboxes never share sockets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListenSocketKey {
    sandbox: String,
    address: SocketAddr,
    /// Whether the socket accepts both IPv4 and IPv6. This is part of the socket's identity, because the
    /// option cannot be changed once a socket is listening.
    #[serde(default)]
    dual_stack: bool,
}

/// The listening sockets that the supervisor keeps open for its containers.
#[derive(Debug, Default)]
pub struct ListenSocketPool {
    open: BTreeMap<ListenSocketKey, OwnedFd>,
}

fn keys(
    instance: &DesiredContainerInstance,
) -> impl Iterator<Item = (ListenSocketKey, &HostListenSocketSpec)> {
    let sandbox = instance.name.split('/').next().unwrap_or_default();
    instance
        .ports
        .iter()
        .filter(|port| !port.options.reuse_port)
        .map(move |port| {
            let key = ListenSocketKey {
                sandbox: sandbox.to_string(),
                address: port.address,
                dual_stack: port.options.dual_stack,
            };
            (key, port)
        })
}

impl ListenSocketPool {
    /// Opens the shared sockets of `instance` that are not open yet. The error message includes the address.
    pub fn open_for(&mut self, instance: &DesiredContainerInstance) -> Result<(), String> {
        for (key, port) in keys(instance) {
            if self.open.contains_key(&key) {
                continue;
            }
            let fd = listen(port)?;
            self.open.insert(key, fd);
        }
        Ok(())
    }

    /// Restores the configured blocking mode of the sockets of `instance` before it starts, because the
    /// previous process may have changed the mode.
    ///
    /// A socket that is also used by one of the running containers in `others` is left unchanged.
    pub fn reset_blocking_mode<'a>(
        &self,
        instance: &DesiredContainerInstance,
        others: impl Iterator<Item = &'a DesiredContainerInstance> + Clone,
    ) {
        for (key, port) in keys(instance) {
            let uses_socket = |other: &DesiredContainerInstance| {
                other.name != instance.name && keys(other).any(|(theirs, _)| theirs == key)
            };
            if let Some(fd) = self.open.get(&key).filter(|_| !others.clone().any(uses_socket)) {
                // This call cannot fail on an open socket.
                let _ = listen::set_non_block(fd.as_fd(), port.options.non_block);
            }
        }
    }

    /// Opens the `reuse-port` sockets of `instance`, which are not shared. Returns each socket with its
    /// descriptor number in the container. The error message includes the address.
    pub fn open_private(instance: &DesiredContainerInstance) -> Result<Vec<(OwnedFd, i32)>, String> {
        let private = instance.ports.iter().filter(|port| port.options.reuse_port);
        private.map(|port| Ok((listen(port)?, port.fd))).collect()
    }

    /// Returns the shared sockets of `instance`, each with its descriptor number in the container.
    pub fn fds_for(&self, instance: &DesiredContainerInstance) -> Vec<(BorrowedFd<'_>, i32)> {
        let found = keys(instance).filter_map(|(key, port)| Some((self.open.get(&key)?.as_fd(), port.fd)));
        found.collect()
    }

    /// Closes the sockets that no instance in `in_use` needs.
    pub fn keep_only<'a>(&mut self, in_use: impl Iterator<Item = &'a DesiredContainerInstance>) {
        if self.open.is_empty() {
            return;
        }
        let needed: std::collections::BTreeSet<ListenSocketKey> =
            in_use.flat_map(|i| keys(i).map(|(key, _)| key)).collect();
        self.open.retain(|key, _| needed.contains(key));
    }

    /// Takes over the sockets that `lithos_tree` kept open when it re-executed itself.
    pub fn inherit(&mut self, passed: Vec<(ListenSocketKey, i32)>) {
        let passed = passed.into_iter();
        self.open
            .extend(passed.filter_map(|(key, number)| Some((key, claim(Some(number))?))));
    }

    /// Sets whether the sockets survive `exec`, and returns their keys and descriptor numbers.
    pub fn prepare_handover(&self, inheritable: bool) -> Vec<(ListenSocketKey, i32)> {
        let open = self.open.iter();
        open.filter_map(|(key, fd)| Some((key.clone(), set_inheritable(fd.as_fd(), inheritable)?)))
            .collect()
    }

    /// Obtains the listening sockets of `instance` that this pool does not hold, by duplicating them from the
    /// container's `lithos_knot` process `pid` and its children. Sockets that cannot be duplicated are opened
    /// later, when needed.
    pub fn recover(&mut self, instance: &DesiredContainerInstance, pid: i32) {
        let missing: Vec<ListenSocketKey> = keys(instance)
            .map(|(key, _)| key)
            .filter(|key| !self.open.contains_key(key))
            .collect();
        if missing.is_empty() {
            return;
        }
        let mut processes = proc::children(pid);
        processes.push(pid);
        for (address, fd) in processes.into_iter().flat_map(copy_listening_sockets) {
            if let Some(key) = missing.iter().find(|key| key.address == address) {
                self.open.entry(key.clone()).or_insert(fd);
            }
        }
    }
}

fn listen(port: &HostListenSocketSpec) -> Result<OwnedFd, String> {
    listen::tcp_owned(port.address, &port.options, port.uid, port.gid)
        .map_err(|e| format!("cannot listen on {}: {e}", port.address))
}

/// Duplicates the listening sockets of the process `pid` into this process.
fn copy_listening_sockets(pid: i32) -> Vec<(SocketAddr, OwnedFd)> {
    let Ok(process) = pidfd::open(pid) else {
        return Vec::new();
    };
    let copies = proc::socket_fds(pid).into_iter().filter_map(|number| {
        let fd = pidfd::get_fd(process.as_fd(), number).ok()?;
        Some((listen::listening_address(fd.as_fd())?, fd))
    });
    copies.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(name: &str, port: u16) -> DesiredContainerInstance {
        DesiredContainerInstance {
            name: name.into(),
            json: "{}".into(),
            image: None,
            restart_timeout: std::time::Duration::from_secs(1),
            backoff: None,
            reports_readiness: false,
            lacks_readiness_check: false,
            address: None,
            directories: Some(Vec::new()),
            ports: vec![HostListenSocketSpec {
                address: SocketAddr::from(([127, 0, 0, 1], port)),
                fd: 5,
                options: listen::TcpListenOptions {
                    reuse_addr: true,
                    reuse_port: false,
                    non_block: false,
                    dual_stack: false,
                    backlog: 8,
                },
                uid: nix::unistd::getuid().as_raw(),
                gid: nix::unistd::getgid().as_raw(),
            }],
            ..DesiredContainerInstance::default()
        }
    }

    fn free_port() -> u16 {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.local_addr().unwrap().port()
    }

    #[test]
    fn socket_is_shared_within_a_sandbox_only() {
        let port = free_port();
        let mut sockets = ListenSocketPool::default();
        let (a, b) = (instance("app/web.0", port), instance("app/web.1", port));
        sockets.open_for(&a).unwrap();
        sockets.open_for(&b).unwrap();
        assert_eq!(sockets.open.len(), 1);
        assert_eq!(sockets.fds_for(&b)[0].1, 5);
        let other = sockets.open_for(&instance("other/web.0", port)).unwrap_err();
        assert!(other.contains(&format!("127.0.0.1:{port}")), "{other}");
        sockets.keep_only([&b].into_iter());
        assert_eq!(sockets.open.len(), 1);
        sockets.keep_only(std::iter::empty());
        assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_err());
    }

    #[test]
    fn resets_blocking_mode_unless_socket_is_in_use() {
        let is_blocking = |sockets: &ListenSocketPool, instance: &DesiredContainerInstance| {
            let flags =
                nix::fcntl::fcntl(sockets.fds_for(instance)[0].0, nix::fcntl::FcntlArg::F_GETFL).unwrap();
            flags & libc::O_NONBLOCK == 0
        };
        let port = free_port();
        let mut sockets = ListenSocketPool::default();
        let (a, b) = (instance("app/web.0", port), instance("app/web.1", port));
        sockets.open_for(&a).unwrap();
        listen::set_non_block(sockets.fds_for(&a)[0].0, true).unwrap();
        sockets.reset_blocking_mode(&a, [&a, &b].into_iter());
        assert!(!is_blocking(&sockets, &a), "the other one has made it so");
        sockets.reset_blocking_mode(&a, [&a, &instance("app/web.2", port + 1)].into_iter());
        assert!(is_blocking(&sockets, &a));
    }

    #[test]
    fn recovers_sockets_from_running_process() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut sockets = ListenSocketPool::default();
        let mine = instance("app/web.0", port);
        sockets.recover(&mine, std::process::id() as i32);
        // Some test environments forbid `pidfd_getfd`. The socket cannot be recovered there, so the check is
        // skipped.
        if let Some((fd, _)) = sockets.fds_for(&mine).first() {
            assert_eq!(listen::listening_address(*fd), listener.local_addr().ok());
        }
    }
}
