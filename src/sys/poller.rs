//! A level-triggered epoll(7) wrapper for long-lived event loops with up to thousands of descriptors.
//!
//! A loop iteration allocates nothing and fetches its events with one system call. Use [`super::poll`] for a
//! short wait on a few descriptors.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::rc::Rc;

use crate::process::check_errno;
use crate::time::MonotonicTime;

/// Maximum number of events returned by one `wait` call. Further events are returned by the next call.
const MAX_EVENTS_PER_WAIT: usize = 256;

/// The readiness events to watch a descriptor for. Errors and hang-ups are always reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EpollInterest {
    /// Only errors and hang-ups.
    Nothing,
    /// Data or end of file is available to read.
    Read,
    /// The descriptor is writable, or a non-blocking `connect` has finished.
    Write,
    /// Both `Read` and `Write`.
    Both,
}

impl EpollInterest {
    pub fn from_flags(read: bool, write: bool) -> EpollInterest {
        match (read, write) {
            (false, false) => EpollInterest::Nothing,
            (true, false) => EpollInterest::Read,
            (false, true) => EpollInterest::Write,
            (true, true) => EpollInterest::Both,
        }
    }

    pub fn includes_read(self) -> bool {
        matches!(self, EpollInterest::Read | EpollInterest::Both)
    }

    pub fn includes_write(self) -> bool {
        matches!(self, EpollInterest::Write | EpollInterest::Both)
    }

    fn bits(self) -> u32 {
        (match self {
            EpollInterest::Nothing => 0,
            EpollInterest::Read => libc::EPOLLIN,
            EpollInterest::Write => libc::EPOLLOUT,
            EpollInterest::Both => libc::EPOLLIN | libc::EPOLLOUT,
        }) as u32
    }
}

/// The readiness of one descriptor, as reported by epoll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpollReadinessEvent {
    /// The token that the descriptor was registered with.
    pub token: u64,
    /// A read will not block. It may return data, end of file or an error.
    pub readable: bool,
    /// A write will make progress or return an error.
    pub writable: bool,
    /// The descriptor is in an error state or closed in both directions. This is reported on every `wait`
    /// until the descriptor is removed or closed.
    pub hung_up: bool,
}

/// A reusable buffer for the events of one event loop iteration.
pub struct EpollEventBuffer {
    buffer: Vec<libc::epoll_event>,
    count: usize,
}

impl Default for EpollEventBuffer {
    fn default() -> EpollEventBuffer {
        EpollEventBuffer::new()
    }
}

impl EpollEventBuffer {
    /// Creates an empty buffer.
    pub fn new() -> EpollEventBuffer {
        EpollEventBuffer {
            buffer: vec![libc::epoll_event { events: 0, u64: 0 }; MAX_EVENTS_PER_WAIT],
            count: 0,
        }
    }

    /// Returns `true` if the last `wait` timed out without any event.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Iterates over the events returned by the last `wait`.
    pub fn iter(&self) -> impl Iterator<Item = EpollReadinessEvent> + '_ {
        self.buffer.iter().take(self.count).map(|event| {
            let bits = event.events as i32;
            let hung_up = bits & (libc::EPOLLERR | libc::EPOLLHUP) != 0;
            EpollReadinessEvent {
                token: event.u64,
                readable: hung_up || bits & libc::EPOLLIN != 0,
                writable: hung_up || bits & libc::EPOLLOUT != 0,
                hung_up,
            }
        })
    }
}

/// An epoll instance. Clones share the same instance, so each part of a program can register its own
/// descriptors.
///
/// The caller identifies each descriptor by a `u64` token of its choice. `http::HttpServer` and
/// `http::Client` use tokens from 2⁵⁶ upwards.
#[derive(Debug, Clone)]
pub struct EpollPoller {
    fd: Rc<OwnedFd>,
}

impl EpollPoller {
    /// Creates an epoll instance with no descriptors. Fails with `EMFILE` or `ENOMEM`.
    pub fn new() -> io::Result<EpollPoller> {
        // SAFETY: an integer argument only.
        let fd = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        check_errno(fd)?;
        // SAFETY: `epoll_create1` has just returned this descriptor, so nothing else owns it.
        let fd = Rc::new(unsafe { OwnedFd::from_raw_fd(fd) });
        Ok(EpollPoller { fd })
    }

    /// Registers a descriptor. Closing the descriptor unregisters it, unless a duplicate is still open, for
    /// example in a child process.
    ///
    /// Fails with `EEXIST`, `EPERM` (regular files cannot be polled) or `ENOSPC` (see
    /// `/proc/sys/fs/epoll/max_user_watches`).
    pub fn add(&self, fd: impl AsFd, token: u64, interest: EpollInterest) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_ADD, fd.as_fd(), token, interest)
    }

    /// Changes the token of a registered descriptor and the events to watch it for. Fails with `ENOENT` if
    /// the descriptor is not registered.
    pub fn modify(&self, fd: impl AsFd, token: u64, interest: EpollInterest) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_MOD, fd.as_fd(), token, interest)
    }

    /// Unregisters a descriptor without closing it. Fails with `ENOENT` if it is not registered.
    pub fn remove(&self, fd: impl AsFd) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_DEL, fd.as_fd(), 0, EpollInterest::Nothing)
    }

    fn control(
        &self,
        operation: i32,
        fd: BorrowedFd<'_>,
        token: u64,
        interest: EpollInterest,
    ) -> io::Result<()> {
        let mut event = libc::epoll_event {
            events: interest.bits(),
            u64: token,
        };
        // SAFETY: both descriptors are open, and `event` is valid during the call.
        check_errno(unsafe { libc::epoll_ctl(self.fd.as_raw_fd(), operation, fd.as_raw_fd(), &mut event) })
    }

    /// Waits for events until `deadline`. `events` is empty on
    /// timeout. `None` waits forever, and a deadline in the past does not block.
    pub fn wait(&self, events: &mut EpollEventBuffer, deadline: Option<MonotonicTime>) -> io::Result<()> {
        events.count = 0;
        loop {
            let timeout = deadline.map_or(-1, |at| {
                i32::try_from(at.duration_since(MonotonicTime::now()).as_millis()).unwrap_or(i32::MAX)
            });
            let capacity = events.buffer.len() as i32;
            // SAFETY: the buffer has space for `capacity` events.
            let n = unsafe {
                libc::epoll_wait(self.fd.as_raw_fd(), events.buffer.as_mut_ptr(), capacity, timeout)
            };
            if let Ok(count) = usize::try_from(n) {
                events.count = count;
                return Ok(());
            }
            let e = io::Error::last_os_error();
            if e.kind() != io::ErrorKind::Interrupted {
                return Err(e);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use super::*;
    use crate::process::pipe;

    #[test]
    fn reports_only_ready_descriptors_and_is_level_triggered() {
        let poller = EpollPoller::new().unwrap();
        let mut events = EpollEventBuffer::default();
        let (mut ours, mut theirs) = UnixStream::pair().unwrap();
        let (quiet, _keep) = pipe().unwrap();
        poller.add(&ours, 7, EpollInterest::Read).unwrap();
        poller.add(&quiet, 8, EpollInterest::Read).unwrap();
        assert_eq!(
            poller.add(&ours, 7, EpollInterest::Read).unwrap_err().kind(),
            io::ErrorKind::AlreadyExists
        );

        let soon = MonotonicTime::now() + Duration::from_millis(20);
        poller.wait(&mut events, Some(soon)).unwrap();
        assert!(events.is_empty() && MonotonicTime::now() >= soon);

        theirs.write_all(b"x").unwrap();
        let readable = EpollReadinessEvent {
            token: 7,
            readable: true,
            writable: false,
            hung_up: false,
        };
        for _ in 0..2 {
            poller.wait(&mut events, None).unwrap();
            assert_eq!(events.iter().collect::<Vec<_>>(), [readable]);
        }
        ours.read_exact(&mut [0]).unwrap();
        poller.wait(&mut events, Some(MonotonicTime::ZERO)).unwrap();
        assert!(events.is_empty());

        poller.modify(&ours, 9, EpollInterest::Both).unwrap();
        poller.wait(&mut events, None).unwrap();
        let writable = EpollReadinessEvent {
            token: 9,
            readable: false,
            writable: true,
            hung_up: false,
        };
        assert_eq!(events.iter().collect::<Vec<_>>(), [writable]);

        poller.modify(&ours, 9, EpollInterest::Nothing).unwrap();
        drop(theirs);
        poller.wait(&mut events, None).unwrap();
        assert!(events.iter().all(|e| e.hung_up) && !events.is_empty());
        poller.remove(&ours).unwrap();
        poller.wait(&mut events, Some(MonotonicTime::ZERO)).unwrap();
        assert!(events.is_empty());
    }
}
