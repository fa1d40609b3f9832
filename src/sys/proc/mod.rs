//! Reads and parses `/proc` (see proc(5)) for all four tools.
//!
//! `ProcReader` opens and reads files through one shared buffer. `OpenProcFile` keeps a descriptor open, so
//! that re-reading a file costs one system call. `Stat`, `field` and `number` parse the resulting bytes.
//! Functions such as `start_time` and `socket_fds` query a single process. This module contains no policy.

mod process;
mod served;
mod stat;
mod text;

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::OFlag;
use nix::sys::stat::Mode;

pub use process::{
    boot_id, children, command_line, is_alive, is_ending, is_in_group, namespace_pids, open_files, program,
    running_name, sockets, start_time, variable_of,
};
pub use served::Served;
pub use stat::Stat;
pub use text::{field, kilobytes, number, numbers, variable};

use super::at;

/// Initial read size. This is enough for any single-record file except command lines and environments.
const USUAL: usize = 8192;
/// Reading stops once a file has reached this size.
pub const LARGEST: usize = 4 << 20;

/// Reads files from an open `/proc` directory, or from a copy of it in tests.
#[derive(Debug)]
pub struct Proc {
    dir: OwnedFd,
    buffer: Vec<u8>,
}

impl Proc {
    /// Opens the procfs directory at `path`, which is normally `/proc`.
    pub fn open(path: &Path) -> io::Result<Proc> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        Ok(Proc {
            dir: nix::fcntl::open(path, flags, Mode::empty())?,
            buffer: Vec::new(),
        })
    }

    /// Returns all PIDs in ascending order. A process that starts during the scan may be missing.
    pub fn pids(&mut self) -> io::Result<Vec<u32>> {
        let mut pids = Vec::new();
        self.buffer.resize(self.buffer.len().max(4 * USUAL), 0);
        at::rewind(self.dir.as_fd())?;
        at::each_name(self.dir.as_fd(), &mut self.buffer, |name| {
            pids.extend(number::<u32>(name))
        })?;
        pids.sort_unstable();
        Ok(pids)
    }

    /// Opens a file such as `stat` or `7/stat` for repeated reading. Fails with `ENOENT` if the process does
    /// not exist.
    pub fn keep(&self, name: &str) -> io::Result<Kept> {
        let flags = OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK;
        let fd = nix::fcntl::openat(&self.dir, name, flags, Mode::empty())?;
        Ok(Kept(File::from(fd)))
    }

    /// Reads a per-process file such as `stat`, `status`, `cmdline`, `environ`, `cgroup`, `io` or `comm`.
    ///
    /// Fails with `ENOENT` or `ESRCH` if the process has exited, and with `EACCES` if it belongs to another
    /// user.
    pub fn read(&mut self, pid: u32, name: &str) -> io::Result<&[u8]> {
        self.keep(&format!("{pid}/{name}"))?.record(&mut self.buffer)
    }

    /// Reads a system-wide file such as `stat`, `net/dev` or `self/mountinfo` to its end.
    pub fn read_all(&mut self, name: &str) -> io::Result<&[u8]> {
        self.keep(name)?.all(&mut self.buffer)
    }

    /// Returns the boot time in seconds since the Unix epoch, or `None` if the kernel does not report it.
    pub fn boot_time(&mut self) -> Option<u64> {
        number(field(self.read_all("stat").ok()?, "btime")?)
    }
}

/// A `/proc` file that is kept open for repeated reading.
///
/// A per-process file stays tied to its process. After the process exits, reads fail with `ESRCH` even if the
/// PID is reused.
#[derive(Debug)]
pub struct Kept(File);

impl From<File> for Kept {
    fn from(file: File) -> Kept {
        Kept(file)
    }
}

/// Unwraps the file so that it can be read once from the start.
impl From<Kept> for File {
    fn from(kept: Kept) -> File {
        kept.0
    }
}

impl AsFd for Kept {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Kept {
    /// Opens a kernel pseudo-file by path. This also works outside `/proc`, for example for cgroup files.
    pub fn open(path: &Path) -> io::Result<Kept> {
        File::open(path).map(Kept)
    }

    /// Reads at most `max_bytes` from the start of the file. Use this for files of unbounded length.
    pub fn start<'a>(&self, buffer: &'a mut Vec<u8>, most: usize) -> io::Result<&'a [u8]> {
        buffer.resize(most, 0);
        let mut length = 0;
        while length < most {
            match self
                .0
                .read_at(buffer.get_mut(length..).unwrap_or_default(), length as u64)
            {
                Ok(0) => break,
                Ok(read) => length += read,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(buffer.get(..length).unwrap_or_default())
    }

    /// Reads a single-record file, which the kernel returns in one read. Examples are per-process files,
    /// `meminfo` and `loadavg`.
    pub fn record<'a>(&self, buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
        self.fill(buffer, false)
    }

    /// Reads until end of file. This is required for multi-record files such as `net/dev`.
    pub fn all<'a>(&self, buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
        self.fill(buffer, true)
    }

    fn fill<'a>(&self, buffer: &'a mut Vec<u8>, to_end: bool) -> io::Result<&'a [u8]> {
        let mut length = 0;
        loop {
            if buffer.len() < length + USUAL {
                buffer.resize((2 * length).max(length + USUAL), 0);
            }
            let free = buffer.get_mut(length..).unwrap_or_default();
            let space = free.len();
            let read = match self.0.read_at(free, length as u64) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                read => read?,
            };
            length += read;
            if read == 0 || length >= LARGEST || (!to_end && read < space) {
                return Ok(buffer.get(..length).unwrap_or_default());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of read system calls that this thread has made.
    fn reads(proc: &mut Proc) -> u64 {
        number(field(proc.read_all("thread-self/io").unwrap(), "syscr").unwrap()).unwrap()
    }

    #[test]
    fn our_own_process_is_found_and_read() {
        let mut proc = Proc::open(Path::new("/proc")).unwrap();
        let me = std::process::id();
        for _ in 0..2 {
            assert!(proc.pids().unwrap().binary_search(&me).is_ok(), "each time");
        }
        let stat = Stat::parse(proc.read(me, "stat").unwrap()).unwrap();
        assert_eq!(
            (stat.pid, stat.parent),
            (me, nix::unistd::getppid().as_raw() as u32)
        );
        assert!(stat.start > 0 && stat.virtual_memory > 0 && !stat.is_kernel);
        assert!(variable(proc.read(me, "environ").unwrap(), "PATH").is_some());
        assert!(proc.boot_time().unwrap() > 1_000_000_000);
        let missing = proc.read(u32::MAX, "stat").unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_kept_file_is_one_call_and_ends_with_its_process() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let mut proc = Proc::open(Path::new("/proc")).unwrap();
        let kept = proc.keep(&format!("{}/stat", child.id())).unwrap();
        let mut buffer = Vec::new();
        let before = reads(&mut proc);
        let unmeasured = reads(&mut proc) - before;
        for _ in 0..10 {
            assert_eq!(
                Stat::parse(kept.record(&mut buffer).unwrap()).unwrap().pid,
                child.id()
            );
        }
        assert_eq!(reads(&mut proc) - before - 2 * unmeasured, 10);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(
            kept.record(&mut buffer).unwrap_err().raw_os_error(),
            Some(libc::ESRCH)
        );
    }

    #[test]
    fn files_longer_than_the_buffer_are_read_whole() {
        let dir = crate::sys::fs::tests::Temp::new();
        let text: Vec<u8> = (0..5 * USUAL).map(|n| n as u8).collect();
        std::fs::write(dir.0.join("long"), &text).unwrap();
        let mut proc = Proc::open(&dir.0).unwrap();
        assert_eq!(proc.read_all("long").unwrap(), text);
        let mut buffer = Vec::new();
        assert_eq!(proc.keep("long").unwrap().record(&mut buffer).unwrap(), text);
    }
}
