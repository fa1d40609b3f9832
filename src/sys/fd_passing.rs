//! Passes messages and open file descriptors between related processes, using a `SOCK_SEQPACKET` Unix socket
//! pair and `SCM_RIGHTS` (see unix(7)).

use std::io::{self, IoSlice};
use std::mem;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::ptr;

use nix::sys::socket::{AddressFamily, ControlMessage, MsgFlags, SockFlag, SockType, sendmsg, socketpair};

/// Maximum number of descriptors in one message. The kernel's own limit is 253.
const MAX_FDS_PER_MESSAGE: usize = 16;
/// Maximum payload size of one message.
pub const MAX_PAYLOAD_BYTES: usize = 4096;
/// Buffer for a control message with `MAX_FDS_PER_MESSAGE` descriptors, aligned for `cmsghdr`.
type ControlMessageBuffer = [u64; 16];

/// One end of a Unix socket pair that carries messages and file descriptors.
#[derive(Debug)]
pub struct FdPassingSocket(OwnedFd);

impl FdPassingSocket {
    /// Creates a connected pair of close-on-exec sockets.
    pub fn pair() -> io::Result<(FdPassingSocket, FdPassingSocket)> {
        let (a, b) = socketpair(
            AddressFamily::Unix,
            SockType::SeqPacket,
            None,
            SockFlag::SOCK_CLOEXEC,
        )?;
        Ok((FdPassingSocket(a), FdPassingSocket(b)))
    }

    /// Wraps a socket inherited from the parent process and makes it close-on-exec and non-blocking. Sending
    /// to a full socket then fails with `EAGAIN`.
    pub fn inherited(fd: OwnedFd) -> io::Result<FdPassingSocket> {
        let flags = nix::fcntl::FdFlag::FD_CLOEXEC;
        nix::fcntl::fcntl(&fd, nix::fcntl::FcntlArg::F_SETFD(flags))?;
        FdPassingSocket(fd).into_nonblocking()
    }

    /// Makes the socket non-blocking. Operations that would block fail with `EAGAIN`.
    pub fn into_nonblocking(self) -> io::Result<FdPassingSocket> {
        let flags = nix::fcntl::OFlag::O_NONBLOCK;
        nix::fcntl::fcntl(&self.0, nix::fcntl::FcntlArg::F_SETFL(flags))?;
        Ok(self)
    }

    /// Sends a payload of 1 to 4096 bytes and up to 16 descriptors.
    ///
    /// Fails with `InvalidInput` outside these limits, and with `EPIPE` if the peer has closed its end.
    /// `SIGPIPE` must be ignored, which is the default in Rust programs.
    pub fn send(&self, payload: &[u8], fds: &[BorrowedFd<'_>]) -> io::Result<()> {
        if payload.is_empty() || payload.len() > MAX_PAYLOAD_BYTES || fds.len() > MAX_FDS_PER_MESSAGE {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let fds: Vec<i32> = fds.iter().map(AsRawFd::as_raw_fd).collect();
        let rights = (!fds.is_empty()).then_some(ControlMessage::ScmRights(&fds));
        let parts = [IoSlice::new(payload)];
        sendmsg::<()>(
            self.0.as_raw_fd(),
            &parts,
            rights.as_slice(),
            MsgFlags::empty(),
            None,
        )?;
        Ok(())
    }

    /// Waits for the next message. Received descriptors are close-on-exec. Returns `None` if the peer has
    /// closed its end.
    pub fn receive(&self) -> io::Result<Option<(Vec<u8>, Vec<OwnedFd>)>> {
        let mut payload = vec![0; MAX_PAYLOAD_BYTES];
        let mut iov = libc::iovec {
            iov_base: payload.as_mut_ptr().cast(),
            iov_len: payload.len(),
        };
        let mut control: ControlMessageBuffer = [0; 16];
        // SAFETY: msghdr is plain data.
        let mut message: libc::msghdr = unsafe { mem::zeroed() };
        message.msg_iov = &mut iov;
        message.msg_iovlen = 1;
        message.msg_control = control.as_mut_ptr().cast();
        message.msg_controllen = mem::size_of_val(&control) as _;
        let n = loop {
            // SAFETY: all buffers that `message` points to are valid for the given sizes.
            let n = unsafe { libc::recvmsg(self.0.as_raw_fd(), &mut message, libc::MSG_CMSG_CLOEXEC) };
            let e = io::Error::last_os_error();
            match n {
                -1 if e.kind() == io::ErrorKind::Interrupted => {}
                -1 if e.kind() == io::ErrorKind::ConnectionReset => return Ok(None),
                -1 => return Err(e),
                n => break n as usize,
            }
        };
        let fds = take_descriptors(&message);
        payload.truncate(n);
        Ok((n > 0).then_some((payload, fds)))
    }
}

/// Wraps an inherited socket without making it non-blocking.
impl From<OwnedFd> for FdPassingSocket {
    fn from(fd: OwnedFd) -> FdPassingSocket {
        FdPassingSocket(fd)
    }
}

impl From<FdPassingSocket> for OwnedFd {
    fn from(socket: FdPassingSocket) -> OwnedFd {
        socket.0
    }
}

impl AsFd for FdPassingSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Takes ownership of the descriptors in a received message.
fn take_descriptors(message: &libc::msghdr) -> Vec<OwnedFd> {
    let mut fds = Vec::new();
    // SAFETY: the kernel filled the control buffer of `message`, so its headers and lengths are valid. Every
    // descriptor in it is new and has no other owner.
    unsafe {
        let mut header = libc::CMSG_FIRSTHDR(message);
        while !header.is_null() {
            if (*header).cmsg_level == libc::SOL_SOCKET && (*header).cmsg_type == libc::SCM_RIGHTS {
                let data = libc::CMSG_DATA(header).cast::<i32>();
                let bytes = ((*header).cmsg_len as usize).saturating_sub(libc::CMSG_LEN(0) as usize);
                for n in 0..bytes / mem::size_of::<i32>() {
                    fds.push(OwnedFd::from_raw_fd(ptr::read_unaligned(data.add(n))));
                }
            }
            header = libc::CMSG_NXTHDR(message, header);
        }
    }
    fds
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn passed_descriptors_are_usable() {
        let (a, b) = FdPassingSocket::pair().unwrap();
        let (read, write) = crate::process::pipe().unwrap();
        a.send(b"two", &[read.as_fd(), write.as_fd()]).unwrap();
        a.send(b"none", &[]).unwrap();
        drop((read, write));
        let (payload, mut fds) = b.receive().unwrap().unwrap();
        assert_eq!((payload.as_slice(), fds.len()), (b"two".as_slice(), 2));
        let mut write = File::from(fds.pop().unwrap());
        write.write_all(b"x").unwrap();
        drop(write);
        let mut got = String::new();
        File::from(fds.pop().unwrap()).read_to_string(&mut got).unwrap();
        assert_eq!(got, "x");
        let (payload, fds) = b.receive().unwrap().unwrap();
        assert_eq!((payload.as_slice(), fds.len()), (b"none".as_slice(), 0));
        drop(a);
        assert!(b.receive().unwrap().is_none());
    }

    #[test]
    fn send_rejects_messages_outside_limits() {
        let (a, _b) = FdPassingSocket::pair().unwrap();
        let fd = a.as_fd();
        assert!(a.send(b"", &[]).is_err());
        assert!(a.send(&[0; MAX_PAYLOAD_BYTES + 1], &[]).is_err());
        assert!(a.send(b"x", &[fd; MAX_FDS_PER_MESSAGE + 1]).is_err());
        assert!(a.send(b"x", &[fd; MAX_FDS_PER_MESSAGE]).is_ok());
    }
}
