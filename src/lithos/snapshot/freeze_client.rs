//! The side of a freeze that runs in `lithos snapshot`.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::{Duration, Instant};

use sys::cgroup::CgroupManager;
use sys::fs::{FileLock, lock};
use sys::path::ConfinedRootDir;
use sys::time::UnixTime;
use sys::{pidfd, poll};

use crate::config::LithosMasterConfig;
use crate::freeze::{
    FreezeRequest, FreezeResponse, NO_FREEZER, create_directory, send, socket_path, thaw_containers,
};
use crate::knot::setup::cgroup::find_tree_cgroups;
use crate::tree::{restart_requests, running_tree};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The time to wait for a moment at which no container is starting or stopping.
const BUSY_TIMEOUT: Duration = Duration::from_secs(120);
/// The time after `max-pause` at which the client thaws the containers in place of an unresponsive supervisor.
const SUPERVISOR_GRACE_PERIOD: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub enum FreezeError {
    /// The freeze reached `max-pause`.
    Expired,
    /// The supervisor ended the freeze early. Another attempt can succeed.
    Interrupted,
    Failed(String),
}

impl From<io::Error> for FreezeError {
    fn from(error: io::Error) -> FreezeError {
        FreezeError::Failed(error.to_string())
    }
}

/// The exclusive right to request freezes of one sandbox.
pub struct FreezeClient {
    sandbox: String,
    dir: ConfinedRootDir,
    tree: OwnedFd,
    cgroups: CgroupManager,
    _lock: FileLock,
}

/// A freeze in progress. Dropping the value ends the freeze.
pub struct FreezeLease<'a> {
    client: &'a FreezeClient,
    responses: BufReader<UnixStream>,
    deadline: Instant,
    may_be_frozen: bool,
    has_containers: bool,
    pub frozen_at: UnixTime,
}

impl FreezeClient {
    /// Fails if a freeze is impossible on this host.
    pub fn new(master: &LithosMasterConfig, sandbox: &str) -> io::Result<FreezeClient> {
        let cgroups = find_tree_cgroups(master)?.filter(CgroupManager::has_freezer);
        let cgroups = cgroups.ok_or_else(|| io::Error::other(NO_FREEZER))?;
        let tree = running_tree(&master.runtime_dir).map_err(io::Error::other)?;
        let dir = create_directory(&master.runtime_dir)?;
        let lock = lock(&dir.join(format!("{sandbox}.client")), true, false)?;
        Ok(FreezeClient {
            sandbox: sandbox.into(),
            dir: ConfinedRootDir::open(dir)?,
            tree,
            cgroups,
            _lock: lock.ok_or_else(|| {
                io::Error::other("another snapshot of this sandbox is in progress; try again later")
            })?,
        })
    }

    /// Returns once the containers are frozen.
    pub fn freeze(&self, request: &FreezeRequest) -> Result<FreezeLease<'_>, FreezeError> {
        let started_at = Instant::now();
        while started_at.elapsed() < BUSY_TIMEOUT {
            let stream = self.connect()?;
            send(&stream, request);
            let mut lease = FreezeLease {
                client: self,
                responses: BufReader::new(stream),
                deadline: Instant::now() + request.max_pause + SUPERVISOR_GRACE_PERIOD,
                may_be_frozen: true,
                has_containers: false,
                frozen_at: UnixTime::ZERO,
            };
            if let FreezeResponse::Frozen { at, containers } = lease.receive()? {
                (lease.frozen_at, lease.has_containers) = (at, containers > 0);
                return Ok(lease);
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
        Err(FreezeError::Failed(format!(
            "a container has been starting or stopping for {BUSY_TIMEOUT:?}; check `lithos ps` and try again"
        )))
    }

    fn connect(&self) -> io::Result<UnixStream> {
        let path = socket_path(&self.dir, &self.sandbox);
        let _ = fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        let started_at = Instant::now();
        // The signal is repeated, because the supervisor can lose it during a reload.
        while started_at.elapsed() < CONNECT_TIMEOUT {
            pidfd::send_signal(self.tree.as_fd(), restart_requests::SIGNAL).map_err(|_| supervisor_lost())?;
            if poll::wait(&[listener.as_fd()], Some(Instant::now() + RETRY_INTERVAL))? == [true] {
                return Ok(listener.accept()?.0);
            }
        }
        Err(io::Error::other(
            "the supervisor did not respond; check its log, and run `lithos tree --reload`",
        ))
    }
}

impl FreezeLease<'_> {
    /// Returns `false` once the freeze has ended or is overdue. `thaw` then returns the reason.
    pub fn is_active(&self) -> bool {
        Instant::now() < self.deadline && !poll::has_hung_up(self.responses.get_ref().as_fd())
    }

    /// Ends the freeze and returns the length of the pause. Fails unless the containers were frozen until now.
    pub fn thaw(mut self) -> Result<Duration, FreezeError> {
        let _ = self.responses.get_ref().shutdown(Shutdown::Write);
        match self.receive()? {
            FreezeResponse::Thawed { pause } if self.has_containers => Ok(pause),
            FreezeResponse::Thawed { .. } => Ok(Duration::ZERO),
            _ => Err(FreezeError::Interrupted),
        }
    }

    fn receive(&mut self) -> Result<FreezeResponse, FreezeError> {
        let socket = self.responses.get_ref().as_fd();
        if self.responses.buffer().is_empty() && poll::wait(&[socket], Some(self.deadline))? == [false] {
            return Err(supervisor_lost().into());
        }
        let mut line = String::new();
        let _ = self.responses.read_line(&mut line);
        let response = serde_json::from_str(&line).map_err(|_| supervisor_lost())?;
        self.may_be_frozen = matches!(response, FreezeResponse::Frozen { .. });
        match response {
            FreezeResponse::Expired => Err(FreezeError::Expired),
            FreezeResponse::Interrupted => Err(FreezeError::Interrupted),
            FreezeResponse::Failed(reason) => Err(FreezeError::Failed(reason)),
            response => Ok(response),
        }
    }
}

impl Drop for FreezeLease<'_> {
    fn drop(&mut self) {
        if self.may_be_frozen {
            thaw_containers(&self.client.cgroups, &format!("{}/", self.client.sandbox));
        }
    }
}

fn supervisor_lost() -> io::Error {
    io::Error::other("the supervisor has exited or stopped responding; check its log and try again")
}
