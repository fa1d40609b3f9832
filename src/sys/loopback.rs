//! Enables the loopback interface in a new network namespace (netdevice(7)).

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use crate::process::check_errno;

/// Brings `lo` up in the current network namespace. The kernel assigns 127.0.0.1 and ::1 automatically.
///
/// Fails with `EPERM` without `CAP_NET_ADMIN` in the namespace.
pub fn up() -> io::Result<()> {
    // SAFETY: the call takes only integer arguments.
    let fd = unsafe { libc::socket(libc::AF_INET, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0) };
    check_errno(fd)?;
    // SAFETY: `socket` just returned this descriptor, so nothing else owns it.
    let socket = unsafe { OwnedFd::from_raw_fd(fd) };
    // SAFETY: `ifreq` is a plain C struct for which all zeros is a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
        *to = *from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as i16;
    // SAFETY: `SIOCSIFFLAGS` only reads the name and flags from `request`.
    check_errno(unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as _, &request) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{
        ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags, exit_now, fork, wait,
    };

    #[test]
    fn loopback_works_in_new_network_namespace() {
        let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::USER | NamespaceFlags::NET).unwrap()
        else {
            let ok = up().is_ok()
                && std::net::TcpListener::bind("127.0.0.1:0")
                    .and_then(|l| std::net::TcpStream::connect(l.local_addr()?))
                    .is_ok();
            exit_now(if ok { 0 } else { 1 });
        };
        let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
            .unwrap()
            .unwrap();
        assert_eq!(status, ChildWaitStatus::Exited(0));
    }
}
