//! The supervisor's side of a freeze. No function here blocks the event loop.

use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sys::cgroup::{CgroupManager, ContainerCgroup};
use sys::fs::{FileLock, lock};
use sys::path::ConfinedRootDir;
use sys::time::UnixTime;
use sys::{pidfd, proc};

use crate::freeze::mounts::is_any_mounted;
use crate::freeze::{DIRECTORY, NO_FREEZER, RESUME_SIGNAL, SOCKET_SUFFIX};
use crate::freeze::{FreezeRequest, FreezeResponse, send, socket_path, start_lock_path};
use crate::tree::lifecycle::ContainerSupervisionStateMachine;

/// The v1 freezer has no event for the completion of a freeze.
const FREEZING_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A container without volumes keeps running, but its health checks may query a frozen database. Notifications at
/// this interval keep its liveness check from starting a probe.
const NOTIFICATION_INTERVAL: Duration = Duration::from_millis(250);

/// The connections to `lithos snapshot` processes, with the containers that are frozen for them.
#[derive(Debug, Default)]
pub struct FreezeServer {
    connections: Vec<FreezeConnection>,
}

#[derive(Debug)]
struct FreezeConnection {
    sandbox: String,
    start_lock_path: PathBuf,
    stream: UnixStream,
    received: Vec<u8>,
    freeze: Option<ActiveFreeze>,
}

#[derive(Debug)]
struct ActiveFreeze {
    containers: Vec<FrozenContainer>,
    /// The init processes of all containers of the sandbox, whether or not they are frozen.
    init_pidfds: Vec<OwnedFd>,
    next_notification_at: Instant,
    started_at: Instant,
    max_pause: Duration,
    /// Whether the kernel has frozen all processes.
    is_complete: bool,
    _start_lock: FileLock,
}

#[derive(Debug)]
struct FrozenContainer {
    name: String,
    cgroup: ContainerCgroup,
}

impl FreezeServer {
    /// Connects to the clients that are waiting.
    pub fn connect(&mut self, runtime: &Path) {
        let Ok(dir) = ConfinedRootDir::open(runtime.join(DIRECTORY)) else {
            return;
        };
        for entry in dir.read_dir(".").unwrap_or_default() {
            let Some(sandbox) = entry
                .name
                .to_str()
                .and_then(|name| name.strip_suffix(SOCKET_SUFFIX))
            else {
                continue;
            };
            let path = socket_path(&dir, sandbox);
            let Ok(stream) = UnixStream::connect(&path) else {
                continue;
            };
            // Further connections to a stopped client would fill its backlog and then block.
            if fs::remove_file(path).and(stream.set_nonblocking(true)).is_ok() {
                self.connections.push(FreezeConnection {
                    sandbox: sandbox.into(),
                    start_lock_path: start_lock_path(dir.path(), sandbox),
                    stream,
                    received: Vec::new(),
                    freeze: None,
                });
            }
        }
    }

    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.connections
            .iter()
            .map(|connection| connection.stream.as_fd())
    }

    /// Returns the time at which `poll` must be called, unless a descriptor becomes readable first.
    pub fn deadline(&self) -> Option<Instant> {
        let deadline = |connection: &FreezeConnection| match connection.freeze.as_ref()? {
            freeze if freeze.is_complete => Some(
                freeze
                    .next_notification_at
                    .min(freeze.started_at + freeze.max_pause),
            ),
            _ => Some(Instant::now() + FREEZING_POLL_INTERVAL),
        };
        self.connections.iter().filter_map(deadline).min()
    }

    /// Starts, continues and ends the freezes.
    pub fn poll(&mut self, cgroups: Option<&CgroupManager>, lifecycle: &ContainerSupervisionStateMachine) {
        self.connections.retain_mut(|connection| {
            let polled = connection.poll(cgroups, lifecycle);
            let Some(response) = polled.unwrap_or_else(|e| Some(FreezeResponse::Failed(e.to_string())))
            else {
                return true;
            };
            connection.finish(cgroups, &response);
            false
        });
    }

    /// Ends all freezes. Their clients try again.
    pub fn interrupt_all(&mut self, cgroups: Option<&CgroupManager>) {
        for mut connection in self.connections.drain(..) {
            connection.finish(cgroups, &FreezeResponse::Interrupted);
        }
    }

    /// Ends the freeze that includes the container `name`.
    pub fn interrupt(&mut self, cgroups: Option<&CgroupManager>, name: &str) {
        let includes = |connection: &FreezeConnection| {
            let mut containers = connection.freeze.iter().flat_map(|freeze| &freeze.containers);
            containers.any(|container| container.name == name)
        };
        if let Some(index) = self.connections.iter().position(includes) {
            self.connections
                .swap_remove(index)
                .finish(cgroups, &FreezeResponse::Interrupted);
        }
    }
}

impl FreezeConnection {
    /// Returns the final response once the freeze is over.
    fn poll(
        &mut self,
        cgroups: Option<&CgroupManager>,
        lifecycle: &ContainerSupervisionStateMachine,
    ) -> io::Result<Option<FreezeResponse>> {
        let cgroups = cgroups.ok_or_else(|| io::Error::other(NO_FREEZER))?;
        let is_released = match self.stream.read_to_end(&mut self.received) {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => false,
            result => result.map(|_| true)?,
        };
        let freeze = match &mut self.freeze {
            Some(freeze) => freeze,
            None if is_released => return Ok(Some(FreezeResponse::Interrupted)),
            None if !self.received.ends_with(b"\n") => return Ok(None),
            None => match self.prepare(cgroups, lifecycle)? {
                Some(freeze) => self.freeze.insert(freeze),
                None => return Ok(Some(FreezeResponse::Busy)),
            },
        };
        let pause = freeze.started_at.elapsed();
        if pause >= freeze.max_pause {
            return Ok(Some(FreezeResponse::Expired));
        }
        if is_released {
            return Ok(Some(FreezeResponse::Thawed { pause }));
        }
        if !freeze.is_complete && freeze.advance(cgroups)? {
            let (at, containers) = (UnixTime::now(), freeze.containers.len());
            send(&self.stream, &FreezeResponse::Frozen { at, containers });
        }
        if freeze.next_notification_at <= Instant::now() {
            freeze.notify_init_processes();
        }
        Ok(None)
    }

    /// Blocks container starts and selects the containers to freeze. Returns `None` if the client must try later.
    fn prepare(
        &self,
        cgroups: &CgroupManager,
        lifecycle: &ContainerSupervisionStateMachine,
    ) -> io::Result<Option<ActiveFreeze>> {
        let request: FreezeRequest = serde_json::from_slice(&self.received)?;
        let Some(start_lock) = lock(&self.start_lock_path, true, false)? else {
            return Ok(None);
        };
        let prefix = format!("{}/", self.sandbox);
        let (names, _) = cgroups.scopes()?;
        for (name, pid) in lifecycle.alive() {
            let mounts_volume = |pid| is_any_mounted(pid, &request.volumes).unwrap_or(false);
            if name.starts_with(&prefix) && !names.contains(&name) && pid.is_some_and(mounts_volume) {
                return Err(io::Error::other(format!(
                    "{name} was started with other cgroup settings; run `lithos restart {name}`"
                )));
            }
        }
        let (mut containers, mut init_pidfds) = (Vec::new(), Vec::new());
        for name in names.into_iter().filter(|name| name.starts_with(&prefix)) {
            let Some(cgroup) = cgroups.open(&name)? else {
                continue;
            };
            let pids = cgroup.processes()?;
            let init = find_init(&pids);
            init_pidfds.extend(init.and_then(|pid| pidfd::open(pid).ok()));
            // The mounts of an exiting container are unknown, and its processes may still write.
            let mounts_volume = init.and_then(|pid| is_any_mounted(pid, &request.volumes).ok());
            if !mounts_volume.unwrap_or(!pids.is_empty()) {
                continue;
            }
            // A pause would use up the container's kill timeout.
            if lifecycle.is_stop_requested(&name) {
                return Ok(None);
            }
            containers.push(FrozenContainer { name, cgroup });
        }
        Ok(Some(ActiveFreeze {
            containers,
            init_pidfds,
            next_notification_at: Instant::now(),
            started_at: Instant::now(),
            max_pause: request.max_pause,
            is_complete: false,
            _start_lock: start_lock,
        }))
    }

    fn finish(&mut self, cgroups: Option<&CgroupManager>, response: &FreezeResponse) {
        if let Some((mut freeze, cgroups)) = self.freeze.take().zip(cgroups) {
            freeze.notify_init_processes();
            for container in &freeze.containers {
                cgroups.thaw(&container.name);
            }
        }
        send(&self.stream, response);
    }
}

impl ActiveFreeze {
    /// Returns whether all processes are frozen now.
    fn advance(&mut self, cgroups: &CgroupManager) -> io::Result<bool> {
        let mut is_complete = true;
        for FrozenContainer { name, cgroup } in &self.containers {
            let frozen = cgroups.freeze(cgroup);
            is_complete &= frozen.map_err(|e| io::Error::other(format!("the cgroup of {name}: {e}")))?;
        }
        if is_complete {
            self.notify_init_processes();
        }
        self.is_complete = is_complete;
        Ok(is_complete)
    }

    fn notify_init_processes(&mut self) {
        self.next_notification_at = Instant::now() + NOTIFICATION_INTERVAL;
        for init in &self.init_pidfds {
            let _ = pidfd::send_signal(init.as_fd(), RESUME_SIGNAL);
        }
    }
}

/// Returns the process that has PID 1 in a direct child of the supervisor's PID namespace.
fn find_init(pids: &[i32]) -> Option<i32> {
    let is_init = |pid: &i32| matches!(proc::namespace_pids(*pid).as_deref(), Some([_, 1]));
    pids.iter().copied().find(is_init)
}
