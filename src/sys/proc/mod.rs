//! Reads and parses `/proc` (see proc(5)).
//!
//! `ProcfsReader` opens and reads files through one shared buffer. `OpenProcFile` keeps a descriptor open, so
//! that re-reading a file costs one system call. `ProcPidStatFields`, `find_field` and `parse_number` parse
//! the resulting bytes. Functions such as `start_time` and `socket_fds` query a single process. This module
//! only reads data and leaves its interpretation to the callers.

mod fuse_mounts;
mod process;
mod stat;
mod text;

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::OFlag;
use nix::sys::stat::Mode;

pub use fuse_mounts::ProcFuseMounts;
pub use process::{
    boot_id, children, command_line, env_var, executable_path, is_alive, is_exiting, is_in_cgroup,
    namespace_pids, open_fd_count, parent_of, running_name, socket_fds, start_time,
    switches_while_signal_pending,
};
pub use stat::ProcPidStatFields;
pub use text::{find_env_var, find_field, parse_number, parse_numbers, size_field_bytes};

use crate::at;

/// Size of the first read from a `/proc` file. It is enough for files such as `stat` and `status`, which the
/// kernel returns in one read. Only command lines and environments can need more.
const INITIAL_READ_BYTES: usize = 8192;
/// Maximum number of bytes to read from one `/proc` file. The rest of a larger file is ignored.
pub const MAX_FILE_BYTES: usize = 4 << 20;

/// Reads files from an open `/proc` directory, or from a copy of it in tests.
#[derive(Debug)]
pub struct ProcfsReader {
    dir: OwnedFd,
    buffer: Vec<u8>,
}

impl ProcfsReader {
    /// Opens the procfs directory at `path`, which is normally `/proc`.
    pub fn open(path: &Path) -> io::Result<ProcfsReader> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        Ok(ProcfsReader {
            dir: nix::fcntl::open(path, flags, Mode::empty())?,
            buffer: Vec::new(),
        })
    }

    /// Returns all PIDs in ascending order. A process that starts during the scan may be missing.
    pub fn pids(&mut self) -> io::Result<Vec<u32>> {
        let mut pids = Vec::new();
        self.buffer
            .resize(self.buffer.len().max(4 * INITIAL_READ_BYTES), 0);
        at::rewind(self.dir.as_fd())?;
        at::for_each_name(self.dir.as_fd(), &mut self.buffer, |name| {
            pids.extend(parse_number::<u32>(name))
        })?;
        pids.sort_unstable();
        Ok(pids)
    }

    /// Opens a file such as `stat` or `7/stat` for repeated reading. Fails with `ENOENT` if the process does
    /// not exist.
    pub fn open_file(&self, name: &str) -> io::Result<OpenProcFile> {
        let flags = OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK;
        let fd = nix::fcntl::openat(&self.dir, name, flags, Mode::empty())?;
        Ok(OpenProcFile(File::from(fd)))
    }

    /// Reads a per-process file such as `stat`, `status`, `cmdline`, `environ`, `cgroup`, `io` or `comm`.
    ///
    /// Fails with `ENOENT` or `ESRCH` if the process has exited, and with `EACCES` if it belongs to another
    /// user.
    pub fn read(&mut self, pid: u32, name: &str) -> io::Result<&[u8]> {
        self.open_file(&format!("{pid}/{name}"))?
            .read_record(&mut self.buffer)
    }

    /// Reads a system-wide file such as `stat`, `net/dev` or `self/mountinfo` to its end.
    pub fn read_all(&mut self, name: &str) -> io::Result<&[u8]> {
        self.open_file(name)?.read_all(&mut self.buffer)
    }

    /// Returns the boot time in seconds since the Unix epoch, or `None` if the kernel does not report it.
    pub fn boot_time(&mut self) -> Option<u64> {
        parse_number(find_field(self.read_all("stat").ok()?, "btime")?)
    }
}

/// A `/proc` file that is kept open for repeated reading.
///
/// A per-process file stays tied to its process. After the process exits, reads fail with `ESRCH` even if the
/// PID is reused.
#[derive(Debug)]
pub struct OpenProcFile(File);

impl From<File> for OpenProcFile {
    fn from(file: File) -> OpenProcFile {
        OpenProcFile(file)
    }
}

/// Unwraps the file so that it can be read once from the start.
impl From<OpenProcFile> for File {
    fn from(proc_file: OpenProcFile) -> File {
        proc_file.0
    }
}

impl AsFd for OpenProcFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl OpenProcFile {
    /// Opens a kernel pseudo-file by path. This also works outside `/proc`, for example for cgroup files.
    pub fn open(path: &Path) -> io::Result<OpenProcFile> {
        File::open(path).map(OpenProcFile)
    }

    /// Reads at most `max_bytes` from the start of the file. Use this for files of unbounded length.
    pub fn read_prefix<'a>(&self, buffer: &'a mut Vec<u8>, max_bytes: usize) -> io::Result<&'a [u8]> {
        buffer.resize(max_bytes, 0);
        let mut length = 0;
        while length < max_bytes {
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

    /// Reads a file whose entire contents the kernel returns in one read(2) call. Examples are the files in
    /// `/proc/PID`, `meminfo` and `loadavg`.
    pub fn read_record<'a>(&self, buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
        self.fill(buffer, false)
    }

    /// Reads until end of file. This is required for files that the kernel returns in several parts, such as
    /// `/proc/net/dev`.
    pub fn read_all<'a>(&self, buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
        self.fill(buffer, true)
    }

    fn fill<'a>(&self, buffer: &'a mut Vec<u8>, to_end: bool) -> io::Result<&'a [u8]> {
        let mut length = 0;
        loop {
            if buffer.len() < length + INITIAL_READ_BYTES {
                buffer.resize((2 * length).max(length + INITIAL_READ_BYTES), 0);
            }
            let free = buffer.get_mut(length..).unwrap_or_default();
            let space = free.len();
            let read = match self.0.read_at(free, length as u64) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                read => read?,
            };
            length += read;
            if read == 0 || length >= MAX_FILE_BYTES || (!to_end && read < space) {
                return Ok(buffer.get(..length).unwrap_or_default());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of read system calls that this thread has made.
    fn read_syscall_count(proc: &mut ProcfsReader) -> u64 {
        parse_number(find_field(proc.read_all("thread-self/io").unwrap(), "syscr").unwrap()).unwrap()
    }

    #[test]
    fn lists_and_reads_own_process() {
        let mut proc = ProcfsReader::open(Path::new("/proc")).unwrap();
        let me = std::process::id();
        for _ in 0..2 {
            assert!(proc.pids().unwrap().binary_search(&me).is_ok(), "each time");
        }
        let stat = ProcPidStatFields::parse(proc.read(me, "stat").unwrap()).unwrap();
        assert_eq!(
            (stat.pid, stat.parent_pid),
            (me, nix::unistd::getppid().as_raw() as u32)
        );
        assert!(stat.start_ticks > 0 && stat.virtual_memory > 0 && !stat.is_kernel_thread);
        assert!(find_env_var(proc.read(me, "environ").unwrap(), "PATH").is_some());
        assert!(proc.boot_time().unwrap() > 1_000_000_000);
        let missing = proc.read(u32::MAX, "stat").unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn open_file_needs_one_syscall_per_read_and_fails_after_exit() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let mut proc = ProcfsReader::open(Path::new("/proc")).unwrap();
        let stat_file = proc.open_file(&format!("{}/stat", child.id())).unwrap();
        let mut buffer = Vec::new();
        let before = read_syscall_count(&mut proc);
        let overhead = read_syscall_count(&mut proc) - before;
        for _ in 0..10 {
            assert_eq!(
                ProcPidStatFields::parse(stat_file.read_record(&mut buffer).unwrap())
                    .unwrap()
                    .pid,
                child.id()
            );
        }
        assert_eq!(read_syscall_count(&mut proc) - before - 2 * overhead, 10);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(
            stat_file.read_record(&mut buffer).unwrap_err().raw_os_error(),
            Some(libc::ESRCH)
        );
    }

    #[test]
    fn reads_files_larger_than_the_buffer() {
        let dir = crate::testing::TestTempDir::new();
        let text: Vec<u8> = (0..5 * INITIAL_READ_BYTES).map(|n| n as u8).collect();
        std::fs::write(dir.0.join("long"), &text).unwrap();
        let mut proc = ProcfsReader::open(&dir.0).unwrap();
        assert_eq!(proc.read_all("long").unwrap(), text);
        let mut buffer = Vec::new();
        assert_eq!(
            proc.open_file("long").unwrap().read_record(&mut buffer).unwrap(),
            text
        );
    }
}
