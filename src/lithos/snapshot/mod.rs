//! `lithos snapshot` copies all volumes of a sandbox as they are at one instant, for a backup program to read.

mod destination;
pub(super) mod flags;
mod freeze_client;
mod mirror;
mod reserve;
mod subvolume;

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::time::Duration;

use common::cli::output::{print, stdout_error};
use common::cli::units;
use common::lithos_config::snapshot::{EXIT_PAUSE_EXCEEDED, SnapshotMethod, SnapshotSummary};
use sys::at;
use sys::fs::with_path_context;
use sys::path::ConfinedRootDir;
use sys::time::millis;

use self::destination::SnapshotDestination;
use self::flags::{SnapshotOptions, TOOL};
use self::freeze_client::{FreezeClient, FreezeError};
use self::mirror::VolumeMirror;
use self::reserve::FreeSpaceReserve;
use crate::config::{self, LithosMasterConfig, SandboxConfig};
use crate::freeze::{FreezeRequest, mounts};
use crate::service::require_root;

/// Every reload of the supervisor interrupts a freeze, and one deployment causes several reloads.
const MAX_FREEZE_ATTEMPTS: usize = 5;
/// The time for which the containers run between two freezes.
const FREEZE_RETRY_DELAY: Duration = Duration::from_secs(1);

enum SnapshotError {
    Freeze(FreezeError),
    Io(io::Error),
}

impl From<FreezeError> for SnapshotError {
    fn from(error: FreezeError) -> SnapshotError {
        SnapshotError::Freeze(error)
    }
}

impl From<io::Error> for SnapshotError {
    fn from(error: io::Error) -> SnapshotError {
        SnapshotError::Io(error)
    }
}

/// Runs `lithos snapshot` and returns its exit code.
pub fn main() -> i32 {
    TOOL.main(run)
}

fn run(options: SnapshotOptions) -> Result<i32, String> {
    require_root()?;
    let sandbox = &options.sandbox;
    if options.remove {
        destination::remove(&options.destination)
            .map_err(|e| format!("cannot remove the snapshot of {sandbox}: {e}"))?;
        return Ok(0);
    }
    let reason = match take(&options) {
        Ok(summary) => return print(&summary).map(|()| 0).map_err(stdout_error),
        Err(SnapshotError::Freeze(FreezeError::Expired)) => {
            TOOL.fatal(&format!(
                "cannot take a snapshot of {sandbox}: copying the last changes takes longer than max-pause ({}); \
                 increase max-pause, or keep the volumes in a btrfs subvolume",
                units::duration(options.max_pause)
            ));
            return Ok(EXIT_PAUSE_EXCEEDED);
        }
        Err(SnapshotError::Freeze(FreezeError::Interrupted)) => format!(
            "reloads or container stops interrupted {MAX_FREEZE_ATTEMPTS} attempts; try again after the deployment"
        ),
        Err(SnapshotError::Freeze(FreezeError::Failed(reason))) => reason,
        Err(SnapshotError::Io(e)) => e.to_string(),
    };
    Err(format!("cannot take a snapshot of {sandbox}: {reason}"))
}

/// Takes the snapshot and returns its summary as a line of JSON.
fn take(options: &SnapshotOptions) -> Result<String, SnapshotError> {
    let master: LithosMasterConfig =
        config::read(&options.master).map_err(|e| io::Error::other(e.to_string()))?;
    let source = open_source(&master, options)?;
    let destination = SnapshotDestination::create(&options.destination, source.path())?;
    let source = at::open_dir(source.as_fd(), ".".as_ref())?;
    let mut reserve = FreeSpaceReserve::new(&options.destination, options.keep_free);
    destination.mark_incomplete()?;
    let summary = match subvolume::take(source.as_fd(), &destination, &mut reserve).transpose() {
        Some(result) => result.map_err(SnapshotError::Io),
        None => take_mirror(&master, options, source.as_fd(), &destination, reserve),
    };
    if matches!(&summary, Err(SnapshotError::Io(e)) if e.kind() == io::ErrorKind::StorageFull) {
        // An incomplete snapshot must not keep the space that the application is about to need.
        destination.clear()?;
    }
    let line = serde_json::to_string(&summary?).map_err(io::Error::from)? + "\n";
    destination.mark_complete(&line)?;
    Ok(line)
}

fn open_source(master: &LithosMasterConfig, options: &SnapshotOptions) -> io::Result<ConfinedRootDir> {
    let file = master.sandbox_file(&options.sandbox, &options.master);
    let sandbox: SandboxConfig = config::read(&file).map_err(|e| io::Error::other(e.to_string()))?;
    let Some(path) = sandbox.writable_paths.get(Path::new("/")) else {
        return Err(io::Error::other(format!(
            "{} has no directory for all volumes; add one, such as `writable-paths: {{/: /srv/data}}`",
            file.display()
        )));
    };
    ConfinedRootDir::open(path).map_err(|e| with_path_context(e, "open the directory of the volumes", path))
}

fn take_mirror(
    master: &LithosMasterConfig,
    options: &SnapshotOptions,
    source: BorrowedFd<'_>,
    destination: &SnapshotDestination,
    reserve: FreeSpaceReserve,
) -> Result<SnapshotSummary, SnapshotError> {
    let client = FreezeClient::new(master, &options.sandbox)?;
    let request = FreezeRequest {
        volumes: mounts::subtrees_of(source)?,
        max_pause: options.max_pause,
    };
    let mut mirror = VolumeMirror::open(source, destination, reserve)?;
    let mut result = update_mirror(&mut mirror, &client, &request);
    for _ in 1..MAX_FREEZE_ATTEMPTS {
        if !matches!(result, Err(SnapshotError::Freeze(FreezeError::Interrupted))) {
            break;
        }
        std::thread::sleep(FREEZE_RETRY_DELAY);
        result = update_mirror(&mut mirror, &client, &request);
    }
    // The index is also saved after a failed freeze, so that the next run does not read all files again.
    if !matches!(result, Err(SnapshotError::Io(_))) {
        mirror.save()?;
    }
    result
}

fn update_mirror(
    mirror: &mut VolumeMirror<'_>,
    client: &FreezeClient,
    request: &FreezeRequest,
) -> Result<SnapshotSummary, SnapshotError> {
    mirror.update_while_running()?;
    let lease = client.freeze(request)?;
    let taken_at = lease.frozen_at;
    let bytes = mirror.update_while_frozen(&|| lease.is_active());
    // An early end of the freeze explains any error of the copy, so it is reported first.
    let pause_ms = millis(lease.thaw()?);
    Ok(SnapshotSummary {
        method: SnapshotMethod::Mirror,
        taken_at,
        pause_ms,
        bytes: bytes?,
    })
}
