//! The agent's side of the helper process: the request queue, timeouts and restarts.

use std::collections::VecDeque;
use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use sys::fd_passing::FdPassingSocket;
use sys::poll;
use sys::process::{ChildProcess, ChildWaitOptions, wait};

use super::request::ScanHelperRequest;
use super::response::{ScanHelperResponse, decode_response};
use super::server::{self, HELPER_SOCKET_FD};

/// A helper process that takes longer than this for one request is killed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of requests that have been sent to the helper process and have no response yet. This many
/// requests fit into the socket buffer.
const MAX_IN_FLIGHT_REQUESTS: usize = 16;
/// A helper process that is blocked in a file system or driver may not exit when it is killed. These are two
/// limits on the number of such stuck processes. At the first limit, requests that timed out are no longer
/// retried. At the second limit, no requests are sent at all.
const STUCK_HELPER_LIMITS: (usize, usize) = (4, 100);
/// Initial and maximum backoff, in scans, for a request that timed out. The backoff doubles after each
/// failure.
const RETRY_BACKOFF_SCANS: (u64, u64) = (30, 480);
/// The agent's client for the helper process that performs blocking reads. The client queues requests, and
/// replaces the helper process if it hangs.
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
    /// Requests that were sent to the helper process and have no response yet, in the order in which
    /// responses will arrive. The flag is true if the request is likely to hang.
    in_flight: VecDeque<(ScanHelperRequest, bool)>,
    /// Time of the last response, or of the first request after an idle period.
    last_progress: Instant,
}

/// Returns the next retry backoff in scans for a request that timed out, given the previous backoff.
pub fn next_backoff(previous: u64) -> u64 {
    (previous * 2).clamp(RETRY_BACKOFF_SCANS.0, RETRY_BACKOFF_SCANS.1)
}

impl ScanHelperClient {
    /// Queues a request to the helper process. Each request gets exactly one response, during the current
    /// metric scan or a later one. Set `may_hang` if the same request timed out last time.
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
                    return Ok(());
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
    /// If `hung_request` was for an application's metric files, all other requests for metric files are
    /// marked as likely to hang, because they may use the same disk. Requests for files in the same directory
    /// as `hung_request` are sent last.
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
fn start(socket: FdPassingSocket) -> io::Result<ChildProcess> {
    sys::process::spawn(&sys::process::ProcessSpawnOptions {
        program: std::path::Path::new("/proc/self/exe"),
        argv: &[server::HELPER_PROCESS_NAME.into()],
        env: &[],
        descriptors: &[(socket.as_fd(), HELPER_SOCKET_FD)],
        signals_to_reset: 0,
    })
}

/// Starts the helper process with a plain fork, for tests. Executing `/proc/self/exe` would run the test
/// suite again.
#[cfg(test)]
fn start(socket: FdPassingSocket) -> io::Result<ChildProcess> {
    use sys::process::{ForkParentOrChild, NamespaceFlags, exit_now, fork};
    match fork(NamespaceFlags::empty())? {
        ForkParentOrChild::Parent(child) => Ok(child),
        ForkParentOrChild::Child => {
            let _ = sys::descriptors::close_all_but(HELPER_SOCKET_FD, &[socket.as_fd()]);
            let _ = server::serve(&socket);
            exit_now(0)
        }
    }
}
