//! Relays the output of background services, which may outlive the command that started them.
//!
//! A separate process copies the output to the command's streams until the command exits, and discards it
//! afterwards. This releases the command's terminal, lets readers of its output see EOF, and keeps the
//! services from failing when the terminal is closed.
//!
//! A terminal is replaced by a pseudo-terminal, and a pipe by another pipe. Regular files are passed to the
//! services directly.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::pty::{Winsize, openpty};
use nix::sys::stat::{SFlag, fstat};
use nix::sys::termios::{OutputFlags, tcgetattr};
use sys::process::{self, ForkParentOrChild, NamespaceFlags};
use sys::{descriptors, poll, tty};

/// Number of bytes copied at a time, equal to the capacity of a pipe.
const CHUNK_BYTES: usize = 1 << 16;
/// Maximum number of chunks of service output that are copied after the command that started the services
/// exits. The limit is needed in case the services keep writing.
const MAX_FINAL_CHUNKS: usize = 64;
/// Maximum time to wait for the relay process to copy the remaining output of the background services.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A handle to the relay process, which copies the output of background services to vagga's stdout and
/// stderr. Output is forwarded until the handle is dropped.
#[derive(Debug)]
pub struct OutputRelayProcessHandle(UnixStream);

/// Replacement stdout and stderr streams for services, each with the file descriptor numbers that it
/// replaces.
pub type ReplacementOutputStreams = Vec<(OwnedFd, Vec<i32>)>;

/// The read end of a service output stream, and the destination that it is copied to.
#[derive(Debug)]
pub struct ForwardedOutputStream {
    /// The read end of the pipe or pseudo-terminal that the services write to.
    pub from: File,
    /// The stdout or stderr of vagga that receives the output.
    pub to: File,
    /// File descriptor number of the destination (1 or 2).
    pub fd_number: i32,
    /// Whether the services write to a pseudo-terminal.
    pub is_terminal: bool,
}

impl OutputRelayProcessHandle {
    /// Forks the relay process, which copies the output of background services to vagga's stdout and stderr.
    /// Returns its handle and the streams to give to the services.
    pub fn start() -> io::Result<(OutputRelayProcessHandle, ReplacementOutputStreams)> {
        let (ours, theirs) = UnixStream::pair()?;
        let (streams, sources) = create_streams(false)?;
        if let ForkParentOrChild::Child = process::fork(NamespaceFlags::empty())? {
            let mut keep: Vec<BorrowedFd<'_>> = vec![theirs.as_fd()];
            keep.extend(sources.iter().flat_map(|s| [s.from.as_fd(), s.to.as_fd()]));
            let detached = nix::unistd::setsid()
                .map_err(io::Error::from)
                .and_then(|_| descriptors::close_all_but(3, &keep));
            let result = detached.and_then(|()| run_relay(theirs, sources));
            process::exit_now(if result.is_ok() { 0 } else { 1 })
        }
        Ok((OutputRelayProcessHandle(ours), streams))
    }

    /// Waits until the output written so far has been forwarded. Call this before the command exits.
    pub fn finish(self) {
        let _ = self.0.shutdown(Shutdown::Write);
        let _ = poll::wait(&[self.0.as_fd()], Some(Instant::now() + FLUSH_TIMEOUT));
    }
}

/// Creates the pipes or pseudo-terminals that services write to instead of vagga's stdout and stderr. Returns
/// their write ends and read ends.
///
/// If stdout and stderr are the same file, they share one pipe or pseudo-terminal, which preserves the order
/// of lines. If a stream is a regular file, services write to it directly unless `include_files` is true.
pub fn create_streams(
    include_files: bool,
) -> io::Result<(ReplacementOutputStreams, Vec<ForwardedOutputStream>)> {
    let mut streams = ReplacementOutputStreams::new();
    let mut sources = Vec::new();
    let mut previous_identity = None;
    let (out, err) = (io::stdout(), io::stderr());
    for (number, fd) in [(1, out.as_fd()), (2, err.as_fd())] {
        let stat = fstat(fd)?;
        let identity = Some((stat.st_dev, stat.st_ino));
        if let Some((_, numbers)) = streams.first_mut().filter(|_| previous_identity == identity) {
            numbers.push(number);
        } else if let Some((from, into)) =
            create_replacement(fd, SFlag::from_bits_truncate(stat.st_mode), include_files)?
        {
            previous_identity = identity;
            streams.push((into, vec![number]));
            let to = fd.try_clone_to_owned()?.into();
            let is_terminal = tty::is_terminal(from.as_fd());
            sources.push(ForwardedOutputStream {
                from,
                to,
                fd_number: number,
                is_terminal,
            });
        }
    }
    Ok((streams, sources))
}

/// Like `create_streams`, but connects all three standard streams to one pseudo-terminal, even if vagga's stdout
/// is not a terminal.
pub fn create_tty_streams() -> io::Result<(ReplacementOutputStreams, Vec<ForwardedOutputStream>)> {
    let to = io::stdout().as_fd().try_clone_to_owned()?;
    let (from, into) = open_matching_pty(to.as_fd()).or_else(|_| {
        // A new pseudo-terminal provides the default settings.
        let template = openpty(None, None)?;
        tty::set_size(template.slave.as_fd(), (80, 24))?;
        open_matching_pty(template.slave.as_fd())
    })?;
    let source = ForwardedOutputStream {
        from,
        to: to.into(),
        fd_number: 1,
        is_terminal: true,
    };
    Ok((vec![(into, vec![0, 1, 2])], vec![source]))
}

/// Returns the read and write ends of a pipe or pseudo-terminal that services write to instead of the stream
/// `fd`. Returns `None` if services can write to `fd` directly.
fn create_replacement(
    fd: BorrowedFd<'_>,
    mode: SFlag,
    include_files: bool,
) -> io::Result<Option<(File, OwnedFd)>> {
    if tty::is_terminal(fd)
        && let Ok((from, into)) = open_matching_pty(fd)
    {
        return Ok(Some((from, into)));
    }
    let kind = mode & SFlag::S_IFMT;
    if !include_files && !tty::is_terminal(fd) && kind != SFlag::S_IFIFO && kind != SFlag::S_IFSOCK {
        return Ok(None);
    }
    let (from, into) = process::pipe()?;
    Ok(Some((from.into(), into)))
}

/// Opens a pseudo-terminal with the size and settings of `fd`. Output processing is disabled, because the
/// real terminal already does it.
fn open_matching_pty(fd: BorrowedFd<'_>) -> io::Result<(File, OwnedFd)> {
    let mut settings = tcgetattr(fd)?;
    settings.output_flags.remove(OutputFlags::OPOST);
    let size = tty::size(fd).map(|(columns, rows)| Winsize {
        ws_row: rows,
        ws_col: columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    });
    let pair = openpty(size.as_ref(), Some(&settings))?;
    Ok((pair.master.into(), pair.slave))
}

/// Copies the services' output until all services have exited. Once the command that started the services has
/// exited, the output is discarded.
fn run_relay(command: UnixStream, mut sources: Vec<ForwardedOutputStream>) -> io::Result<()> {
    let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    process::dup_to(null.as_fd(), 0)?;
    loop {
        let mut fds: Vec<BorrowedFd<'_>> = vec![command.as_fd()];
        fds.extend(sources.iter().map(|s| s.from.as_fd()));
        let command_exited = poll::wait(&fds, None)?.first() == Some(&true);
        copy_available(&mut sources)?;
        if sources.is_empty() {
            return Ok(());
        }
        if command_exited {
            break;
        }
    }
    for _ in 0..MAX_FINAL_CHUNKS {
        if !copy_available(&mut sources)? {
            break;
        }
    }
    for number in [1, 2] {
        process::dup_to(null.as_fd(), number)?;
    }
    for source in &mut sources {
        source.to = null.try_clone()?;
    }
    drop(command);
    while !sources.is_empty() {
        let fds: Vec<BorrowedFd<'_>> = sources.iter().map(|s| s.from.as_fd()).collect();
        poll::wait(&fds, None)?;
        copy_available(&mut sources)?;
    }
    Ok(())
}

/// Copies one chunk from each readable source and removes the sources that have reached EOF. Returns `false`
/// if there was nothing to do.
fn copy_available(sources: &mut Vec<ForwardedOutputStream>) -> io::Result<bool> {
    let fds: Vec<BorrowedFd<'_>> = sources.iter().map(|s| s.from.as_fd()).collect();
    let mut ready = poll::wait(&fds, Some(Instant::now()))?.into_iter();
    let before = sources.len();
    let mut copied = false;
    let mut buffer = vec![0; CHUNK_BYTES];
    sources.retain_mut(|source| {
        if ready.next() != Some(true) {
            return true;
        }
        // Reading a pseudo-terminal fails when all writers have closed it, so treat errors as EOF.
        let length = source.from.read(&mut buffer).unwrap_or(0);
        // Ignore write errors, because a closed reader must not stop the services.
        let _ = source.to.write_all(buffer.get(..length).unwrap_or_default());
        copied |= length > 0;
        length > 0
    });
    Ok(copied || sources.len() < before)
}
