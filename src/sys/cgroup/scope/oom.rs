//! Counts out-of-memory (OOM) kills in a cgroup and provides a pollable notification for new ones.
//!
//! See `memory.events` in `cgroup-v2.rst` and "OOM Control" in `cgroup-v1/memory.rst`.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::fs::FileExt;

use super::super::{CgroupVersion, control};
use crate::poll::FdPollCondition;
use crate::process::check_errno;

/// The open control file that holds a cgroup's OOM kill count. It remains readable after the process changes
/// its root directory.
#[derive(Debug)]
pub struct CgroupOomKillCounter {
    file: File,
    /// An eventfd that becomes readable when the cgroup runs out of memory, shortly before the OOM killer
    /// runs. Used only on cgroup v1, where the control file cannot be polled.
    eventfd: Option<OwnedFd>,
}

impl CgroupOomKillCounter {
    pub(super) fn open(group: BorrowedFd<'_>, version: CgroupVersion) -> io::Result<CgroupOomKillCounter> {
        let name = match version {
            CgroupVersion::V1 => "memory.oom_control",
            CgroupVersion::V2 => "memory.events",
        };
        let file = control::open(group, name)?;
        // Ignore a failure to register the eventfd for OOM notifications, because the OOM kill count can
        // still be read without it.
        let eventfd = (version == CgroupVersion::V1).then(|| register_oom_eventfd(group, &file).ok());
        Ok(CgroupOomKillCounter {
            file,
            eventfd: eventfd.flatten(),
        })
    }

    /// Returns the number of OOM kills since the cgroup was created, or 0 if it cannot be read. Also clears
    /// the pending notification.
    pub fn read(&self) -> u64 {
        let mut buffer = [0; 512];
        if let Some(eventfd) = &self.eventfd {
            let _ = nix::unistd::read(eventfd, &mut buffer);
        }
        let text = self
            .file
            .read_at(&mut buffer, 0)
            .ok()
            .and_then(|n| buffer.get(..n))
            .unwrap_or_default();
        control::parse_field(&String::from_utf8_lossy(text), "oom_kill").unwrap_or(0)
    }

    /// Returns the descriptor and events to poll for to detect that the cgroup is out of memory. When the
    /// event fires, the OOM kill count may already have increased, or may increase shortly afterwards.
    pub fn poll_condition(&self) -> FdPollCondition<'_> {
        match &self.eventfd {
            Some(eventfd) => FdPollCondition::Readable(eventfd.as_fd()),
            None => FdPollCondition::Changed(self.file.as_fd()),
        }
    }

    /// Returns the file descriptors that must stay open for the counter to work.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        [self.file.as_fd()]
            .into_iter()
            .chain(self.eventfd.iter().map(AsFd::as_fd))
    }
}

/// Creates an eventfd(2) and registers it for the OOM notifications of a v1 cgroup.
fn register_oom_eventfd(group: BorrowedFd<'_>, file: &File) -> io::Result<OwnedFd> {
    // SAFETY: the call takes only integer arguments.
    let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
    check_errno(fd)?;
    // SAFETY: `eventfd` just returned this descriptor, so nothing else owns it.
    let fd = unsafe { OwnedFd::from_raw_fd(fd) };
    let pair = format!("{} {}", fd.as_raw_fd(), file.as_raw_fd());
    control::write(group, "cgroup.event_control", &pair)?;
    Ok(fd)
}
