//! A helper process for all reads that may block forever:
//!
//! * application metric files, whose disk may have failed
//! * command lines and environments, which are in memory that their process may have locked
//! * sensors, whose drivers access hardware
//! * disks that depend on other hosts
//! * `/proc` files that a FUSE server provides
//!
//! The agent sends requests in sequence and never waits long. If the helper process does not respond, it is
//! killed, and a new one handles the remaining requests.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::applications::opener::OpenMetricFilesRequest;
use super::attributes::ReadSysfsAttributesRequest;
use super::command_line::ReadProcessCmdlineRequest;
use super::{remote, sources};
use crate::sys::fd_passing::{FdPassingSocket, MAX_PAYLOAD_BYTES};
use crate::sys::proc::ProcfsReader;
use crate::sys::process::{wait, ChildProcess, ChildWaitOptions};
use crate::sys::{descriptors, handover, memory, poll};

/// Process name of the helper, which runs the same executable as the agent.
pub const HELPER_PROCESS_NAME: &str = "cantal_files";
/// File descriptor of the helper's end of the socket pair.
const HELPER_SOCKET_FD: i32 = 3;
/// A helper process that takes longer than this for one request is killed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of outstanding requests. This many fit into the socket buffer.
const MAX_IN_FLIGHT_REQUESTS: usize = 16;
/// Two limits on the number of killed helper processes that are still blocked in a file system or driver,
/// possibly forever. At the first limit, requests that timed out are no longer retried. At the second limit,
/// no requests are sent at all.
const STUCK_HELPER_LIMITS: (usize, usize) = (4, 100);
/// Initial and maximum backoff, in scans, for a request that timed out. The backoff doubles after each
/// failure.
const RETRY_BACKOFF_SCANS: (u64, u64) = (30, 480);
/// Maximum size of the payload of a response.
const MAX_RESPONSE_BYTES: u64 = 1 << 24;

/// A request from the agent to the scan helper process.
#[derive(Debug)]
pub enum ScanHelperRequest {
    /// Open the metric files of an application.
    MetricFiles(OpenMetricFilesRequest),
    /// Read the command line and environment of a process.
    CommandLine(ReadProcessCmdlineRequest),
    /// Read the attribute files of a device.
    DeviceAttributes(ReadSysfsAttributesRequest),
    /// Get the usage of the file system at this mount point.
    FilesystemUsage(PathBuf),
    /// Read `/proc` files that a FUSE server such as lxcfs provides.
    FuseProcFiles(Vec<PathBuf>),
}

/// A response from the scan helper process: a payload and any file descriptors.
#[derive(Debug, Default)]
pub struct ScanHelperResponse {
    pub text: Vec<u8>,
    pub files: Vec<OwnedFd>,
}

/// The agent's client for the scan helper process. It queues requests and replaces the process when it hangs.
#[derive(Debug, Default)]
pub struct ScanHelperClient {
    running: Option<ScanHelperProcess>,
    queue: VecDeque<ScanHelperRequest>,
    /// Requests that are likely to hang. They are sent only after all other requests.
    suspect_queue: VecDeque<ScanHelperRequest>,
    /// Helper processes that were killed but have not exited yet.
    killed: Vec<ChildProcess>,
}

#[derive(Debug)]
struct ScanHelperProcess {
    child: ChildProcess,
    socket: FdPassingSocket,
    /// Outstanding requests in response order, each with a flag for whether it is likely to hang.
    in_flight: VecDeque<(ScanHelperRequest, bool)>,
    /// Time of the last response, or of the first request after an idle period.
    last_progress: Instant,
}

/// Returns the next retry backoff in scans for a request that timed out, given the previous backoff.
pub fn next_backoff(previous: u64) -> u64 {
    (previous * 2).clamp(RETRY_BACKOFF_SCANS.0, RETRY_BACKOFF_SCANS.1)
}

impl ScanHelperClient {
    /// Queues a request. Each request gets exactly one response, in this scan or a later one. Set `may_hang`
    /// if the request timed out last time.
    pub fn enqueue(&mut self, request: ScanHelperRequest, may_hang: bool) {
        if may_hang {
            self.suspect_queue.push_back(request);
        } else {
            self.queue.push_back(request);
        }
    }

    /// Returns the next request with its response, if one arrives before `deadline`. The response is a
    /// `NotFound` error if the target does not exist, and a `TimedOut` error if the read hung.
    pub fn next_response(
        &mut self,
        deadline: Instant,
    ) -> Option<(ScanHelperRequest, io::Result<ScanHelperResponse>)> {
        if let Err(e) = self.send() {
            let request = self
                .queue
                .pop_front()
                .or_else(|| self.suspect_queue.pop_front())?;
            let reason = format!("cannot start a helper process: {e}");
            return Some((request, Err(io::Error::other(reason))));
        }
        let running = self
            .running
            .as_mut()
            .filter(|process| !process.in_flight.is_empty())?;
        let ready = poll::wait(&[running.socket.as_fd()], Some(deadline));
        let is_ready = ready.is_ok_and(|ready| ready == [true]);
        if !is_ready && running.last_progress.elapsed() < REQUEST_TIMEOUT {
            return None;
        }
        let message = is_ready.then(|| running.socket.receive().ok().flatten());
        let (request, _) = running.in_flight.pop_front()?;
        running.last_progress = Instant::now();
        if let Some((text, files)) = message.flatten() {
            return Some((request, decode_response(text, files)));
        }
        self.abandon_process(&request);
        let reason = match (is_ready, &request) {
            (true, _) => "the helper process exited unexpectedly",
            (false, ScanHelperRequest::MetricFiles(_)) => "the file system is not responding",
            (false, ScanHelperRequest::FilesystemUsage(_)) => "the device is not responding",
            (false, ScanHelperRequest::FuseProcFiles(_)) => "the read timed out",
            (false, _) => "the kernel is not responding",
        };
        Some((request, Err(io::Error::new(io::ErrorKind::TimedOut, reason))))
    }

    /// Reaps the killed helper processes that have exited.
    pub fn reap(&mut self) {
        let options = || ChildWaitOptions {
            nohang: true,
            ..ChildWaitOptions::default()
        };
        let is_alive =
            |child: &ChildProcess| wait(Some(child.pid), options()).is_ok_and(|status| status.is_none());
        self.killed.retain(is_alive);
    }

    /// Sends queued requests up to the in-flight limit, starting a helper process if necessary.
    fn send(&mut self) -> io::Result<()> {
        loop {
            let may_hang = self.queue.is_empty();
            let source_queue = match may_hang {
                true if self.suspect_queue.is_empty() || self.killed.len() >= STUCK_HELPER_LIMITS.0 => {
                    return Ok(())
                }
                true => &mut self.suspect_queue,
                false => &mut self.queue,
            };
            if self.killed.len() >= STUCK_HELPER_LIMITS.1 {
                return Err(io::Error::other(
                    "too many helper processes are already blocked on reads; check for an unresponsive \
                     file system, such as an NFS or FUSE mount",
                ));
            }
            let running = match &mut self.running {
                Some(running) => running,
                none => none.insert(ScanHelperProcess::start()?),
            };
            if running.in_flight.len() >= MAX_IN_FLIGHT_REQUESTS {
                return Ok(());
            }
            let Some(request) = source_queue.pop_front() else {
                return Ok(());
            };
            if running.in_flight.is_empty() {
                running.last_progress = Instant::now();
            }
            // Ignore send errors. A helper process that has exited is detected when its response does not
            // arrive.
            let _ = running.socket.send(&request.to_message(), &[]);
            running.in_flight.push_back((request, may_hang));
        }
    }

    /// Kills the helper process after `hung_request` has timed out, and requeues the outstanding requests.
    ///
    /// If `hung_request` was for metric files, all other metric file requests may use the same disk and are
    /// marked as likely to hang. Requests for the same directory are sent last.
    fn abandon_process(&mut self, hung_request: &ScanHelperRequest) {
        let waiting = self.queue.drain(..).map(|request| (request, false));
        let waiting: Vec<_> = waiting.collect();
        for (request, may_hang) in self.kill_process().into_iter().chain(waiting) {
            let may_share_disk =
                hung_request.metrics_directory().is_some() && request.metrics_directory().is_some();
            self.enqueue(request, may_hang || may_share_disk);
        }
        if let Some(directory) = hung_request.metrics_directory() {
            let suspects = self.suspect_queue.make_contiguous();
            suspects.sort_by_key(|request| request.metrics_directory() == Some(directory));
        }
    }

    /// Kills the helper process and returns its outstanding requests.
    fn kill_process(&mut self) -> VecDeque<(ScanHelperRequest, bool)> {
        let Some(running) = self.running.take() else {
            return VecDeque::new();
        };
        let _ = running.child.signal(libc::SIGKILL);
        self.killed.push(running.child);
        running.in_flight
    }
}

impl Drop for ScanHelperClient {
    fn drop(&mut self) {
        self.kill_process();
    }
}

impl ScanHelperRequest {
    fn to_message(&self) -> Vec<u8> {
        let (kind, text) = match self {
            ScanHelperRequest::MetricFiles(files_request) => (b"f", files_request.to_message()),
            ScanHelperRequest::CommandLine(program) => (b"p", program.to_message()),
            ScanHelperRequest::DeviceAttributes(device_request) => (b"d", device_request.to_message()),
            ScanHelperRequest::FilesystemUsage(mount_point) => {
                (b"s", mount_point.as_os_str().as_bytes().to_vec())
            }
            ScanHelperRequest::FuseProcFiles(paths) => {
                let paths: Vec<&[u8]> = paths.iter().map(|path| path.as_os_str().as_bytes()).collect();
                (b"m", paths.join(&0))
            }
        };
        [&kind[..], &text].concat()
    }

    /// Returns the directory of the metric files, if this request is for metric files.
    fn metrics_directory(&self) -> Option<&Path> {
        match self {
            ScanHelperRequest::MetricFiles(files_request) => {
                Some(files_request.prefix.parent().unwrap_or(Path::new("")))
            }
            _ => None,
        }
    }
}

impl ScanHelperProcess {
    fn start() -> io::Result<ScanHelperProcess> {
        let (socket, child_socket) = FdPassingSocket::pair()?;
        Ok(ScanHelperProcess {
            child: start(child_socket)?,
            socket,
            in_flight: VecDeque::new(),
            last_progress: Instant::now(),
        })
    }
}

/// Starts the helper by executing `/proc/self/exe`, which works even if the binary was replaced on disk. A
/// plain fork would keep a copy of the agent's memory.
#[cfg(not(test))]
fn start(passage: FdPassingSocket) -> io::Result<ChildProcess> {
    crate::sys::process::spawn(&crate::sys::process::ProcessSpawnOptions {
        program: Path::new("/proc/self/exe"),
        argv: &[HELPER_PROCESS_NAME.into()],
        env: &[],
        descriptors: &[(passage.as_fd(), HELPER_SOCKET_FD)],
        signals_to_reset: 0,
    })
}

/// Forks the helper instead of executing it, because executing the test binary would run the tests.
#[cfg(test)]
fn start(socket: FdPassingSocket) -> io::Result<ChildProcess> {
    use crate::sys::process::{exit_now, fork, ForkOutcome, NamespaceFlags};
    match fork(NamespaceFlags::empty())? {
        ForkOutcome::Parent(child) => Ok(child),
        ForkOutcome::Child => {
            let _ = descriptors::close_all_but(HELPER_SOCKET_FD, &[socket.as_fd()]);
            let _ = serve(&socket);
            exit_now(0)
        }
    }
}

/// Entry point of the helper process. Returns its exit code.
pub fn main() -> i32 {
    let _ = nix::sys::prctl::set_name(c"cantal_files");
    // Release the pages of the startup code, which are most of this process's memory. A failure only leaves
    // the process larger.
    let _ = memory::release_unused();
    match descriptors::take_inherited(HELPER_SOCKET_FD) {
        Some(fd) => drop(serve(&FdPassingSocket::from(fd))),
        None => crate::cli::output::print_stderr(
            "cantal_files: this is an internal helper of cantal agent and cannot be run directly\n",
        ),
    }
    0
}

/// Serves requests until the agent closes the socket. The first byte of a response gives its type: `=` for an
/// inline payload, `>` for a payload in a passed file, `?` for "not found", and `!` for an error message.
fn serve(socket: &FdPassingSocket) -> io::Result<()> {
    let mut proc = ProcfsReader::open(Path::new("/proc"))?;
    while let Some((text, _)) = socket.receive()? {
        let result = match text.split_first() {
            Some((b'f', text)) => OpenMetricFilesRequest::handle_message(text),
            Some((b'p', text)) => ReadProcessCmdlineRequest::handle_message(text, &mut proc),
            Some((b'd', text)) => Ok(ReadSysfsAttributesRequest::handle_message(text)),
            Some((b's', mount_point)) => remote::handle_usage_request(mount_point),
            Some((b'm', paths)) => sources::handle_read_request(paths),
            _ => Err(io::ErrorKind::InvalidInput.into()),
        };
        let message =
            result.and_then(
                |ScanHelperResponse { text, files }| match text.len() < MAX_PAYLOAD_BYTES {
                    true => Ok(([b"=", &text[..]].concat(), files)),
                    false => Ok((b">".to_vec(), vec![handover::data(c"answer", &text)?.into()])),
                },
            );
        let (text, files) = message.unwrap_or_else(|e| match e.kind() {
            io::ErrorKind::NotFound => (b"?".to_vec(), Vec::new()),
            _ => (format!("!{e}").into_bytes(), Vec::new()),
        });
        socket.send(&text, &files.iter().map(AsFd::as_fd).collect::<Vec<_>>())?;
    }
    Ok(())
}

fn decode_response(message: Vec<u8>, mut files: Vec<OwnedFd>) -> io::Result<ScanHelperResponse> {
    let text = match message.split_first() {
        Some((b'=', text)) => text.to_vec(),
        Some((b'>', _)) => {
            handover::read_memfd(files.pop().ok_or(io::ErrorKind::InvalidData)?, MAX_RESPONSE_BYTES)?
        }
        Some((b'!', reason)) => return Err(io::Error::other(String::from_utf8_lossy(reason))),
        _ => return Err(io::ErrorKind::NotFound.into()),
    };
    Ok(ScanHelperResponse { text, files })
}
