//! Sends and receives raw Ethernet frames on one network device
//! ([`packet(7)`](https://man7.org/linux/man-pages/man7/packet.7.html)).

use std::io;
use std::mem;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, recv, send, socket};

use crate::process::check_errno;

/// An `AF_PACKET` socket in one network namespace. It receives nothing until `bind` is called.
#[derive(Debug)]
pub struct RawPacketSocket {
    fd: OwnedFd,
}

impl RawPacketSocket {
    /// Opens a socket in the current network namespace. The socket stays there even if the process later
    /// changes namespaces.
    ///
    /// Fails with `EPERM` without `CAP_NET_RAW` in that namespace, or with `EAFNOSUPPORT`.
    pub fn open() -> io::Result<RawPacketSocket> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let fd = socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
        Ok(RawPacketSocket { fd })
    }

    /// Binds the socket to the device with index `device`. The socket then receives all frames of type
    /// `ether_type` that arrive on that device, regardless of their destination.
    ///
    /// Fails with `ENODEV` or `ENETDOWN`.
    pub fn bind(&self, device: u32, ether_type: u16) -> io::Result<()> {
        // SAFETY: sockaddr_ll is plain data; zero is a valid value.
        let mut address: libc::sockaddr_ll = unsafe { mem::zeroed() };
        address.sll_family = libc::AF_PACKET as u16;
        address.sll_protocol = ether_type.to_be();
        address.sll_ifindex = device as i32;
        let size = mem::size_of_val(&address) as libc::socklen_t;
        // SAFETY: `address` is valid for the given size.
        check_errno(unsafe { libc::bind(self.fd.as_raw_fd(), std::ptr::from_ref(&address).cast(), size) })
    }

    /// Limits the socket to the frames for the hardware address `destination`.
    pub fn receive_only_for(&self, destination: [u8; 6]) -> io::Result<()> {
        let [a, b, c, d, e, f] = destination;
        let instruction = |code: u32, jf, k| libc::sock_filter {
            code: code as u16,
            jt: 0,
            jf,
            k,
        };
        let (load, compare) = (libc::BPF_LD | libc::BPF_ABS, libc::BPF_JMP | libc::BPF_JEQ);
        let mut filter = [
            instruction(load | libc::BPF_W, 0, 0),
            instruction(compare, 3, u32::from_be_bytes([a, b, c, d])),
            instruction(load | libc::BPF_H, 0, 4),
            instruction(compare, 1, u16::from_be_bytes([e, f]).into()),
            instruction(libc::BPF_RET, 0, u32::MAX),
            instruction(libc::BPF_RET, 0, 0),
        ];
        let program = libc::sock_fprog {
            len: filter.len() as u16,
            filter: filter.as_mut_ptr(),
        };
        let (pointer, size) = (
            std::ptr::from_ref(&program).cast(),
            mem::size_of_val(&program) as libc::socklen_t,
        );
        // SAFETY: `pointer` is valid for the given size, and the kernel copies the program during the call.
        check_errno(unsafe {
            libc::setsockopt(
                self.fd.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_ATTACH_FILTER,
                pointer,
                size,
            )
        })
    }

    /// Sends a complete frame, including its Ethernet header. Fails with `ENETDOWN` or `ENOBUFS`.
    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        send(self.fd.as_raw_fd(), frame, MsgFlags::empty())?;
        Ok(())
    }

    /// Receives the next frame, truncated to the size of `buffer`. Fails with `WouldBlock` if no frame is
    /// pending. After the network device has been removed, the next call fails with `ENETDOWN`.
    pub fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        let n = recv(self.fd.as_raw_fd(), buffer, MsgFlags::empty())?;
        Ok(buffer.get(..n).unwrap_or_default())
    }
}

impl AsFd for RawPacketSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
