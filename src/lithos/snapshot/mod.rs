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
use common::cli::{ParsedArgs, units};
use common::config::{duration, number};
use serde_derive::Serialize;
use sys::at;
use sys::fs::with_path_context;
use sys::path::ConfinedRootDir;
use sys::time::{UnixTime, millis};

use self::destination::SnapshotDestination;
use self::flags::{LithosSnapshotFlag, TOOL};
use self::freeze_client::{FreezeClient, FreezeError};
use self::mirror::VolumeMirror;
use self::reserve::FreeSpaceReserve;
use crate::config::{self, LithosMasterConfig, SandboxConfig};
use crate::freeze::{FreezeRequest, mounts};
use crate::instance::is_component;
use crate::service::require_root;

const DEFAULT_MAX_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE_LIMIT: Duration = Duration::from_secs(24 * 3600);
/// Every reload of the supervisor interrupts a freeze, and one deployment causes several reloads.
const MAX_FREEZE_ATTEMPTS: usize = 5;
/// The time for which the containers run between two freezes.
const FREEZE_RETRY_DELAY: Duration = Duration::from_secs(1);
const EXIT_PAUSE_EXCEEDED: i32 = 10;

#[derive(Serialize)]
struct SnapshotSummary {
    method: &'static str,
    taken_at: UnixTime,
    pause_ms: u64,
    /// The total length of the regular files. A file with several hard links counts once.
    bytes: u64,
}

struct SnapshotOptions<'a> {
    master_path: &'a Path,
    sandbox: &'a str,
    destination: &'a Path,
    max_pause: Duration,
    keep_free: u64,
}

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
    TOOL.run(|parsed| run(&parsed))
}

fn run(parsed: &ParsedArgs<LithosSnapshotFlag>) -> Result<i32, String> {
    let options = match parse_options(parsed) {
        Ok(options) => options,
        Err(problem) => return Ok(TOOL.usage_error(&problem)),
    };
    require_root()?;
    let sandbox = options.sandbox;
    if parsed.has(LithosSnapshotFlag::Remove) {
        destination::remove(options.destination)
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

fn parse_options(parsed: &ParsedArgs<LithosSnapshotFlag>) -> Result<SnapshotOptions<'_>, String> {
    let sandbox = parsed.positionals.first().map_or("", String::as_str);
    if !is_component(sandbox) {
        return Err(format!(
            "invalid sandbox name {sandbox:?}: use the name of a sandbox file, without a directory or .yaml"
        ));
    }
    let max_pause = match parsed.last(LithosSnapshotFlag::MaxPause).map(duration::parse) {
        None => DEFAULT_MAX_PAUSE,
        Some(Ok(pause)) if !pause.is_zero() && pause <= MAX_PAUSE_LIMIT => pause,
        Some(_) => return Err("--max-pause must be a duration from 1ms to 24h, such as 5s".into()),
    };
    let keep_free = number::parse(parsed.last(LithosSnapshotFlag::KeepFree).unwrap_or("0"));
    let keep_free = keep_free.ok().and_then(|bytes| u64::try_from(bytes).ok());
    Ok(SnapshotOptions {
        master_path: Path::new(
            parsed
                .last(LithosSnapshotFlag::Master)
                .unwrap_or(config::master::DEFAULT_PATH),
        ),
        sandbox,
        destination: Path::new(parsed.last(LithosSnapshotFlag::To).ok_or("--to is required")?),
        max_pause,
        keep_free: keep_free.ok_or("--keep-free must be a number of bytes, such as 2Gi")?,
    })
}

/// Takes the snapshot and returns its summary as a line of JSON.
fn take(options: &SnapshotOptions<'_>) -> Result<String, SnapshotError> {
    let master: LithosMasterConfig =
        config::read(options.master_path).map_err(|e| io::Error::other(e.to_string()))?;
    let source = open_source(&master, options)?;
    let destination = SnapshotDestination::create(options.destination, source.path())?;
    let source = at::open_dir(source.as_fd(), ".".as_ref())?;
    let mut reserve = FreeSpaceReserve::new(options.destination, options.keep_free);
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

fn open_source(master: &LithosMasterConfig, options: &SnapshotOptions<'_>) -> io::Result<ConfinedRootDir> {
    let file = master.sandbox_file(&options.sandbox, options.master_path);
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
    options: &SnapshotOptions<'_>,
    source: BorrowedFd<'_>,
    destination: &SnapshotDestination,
    reserve: FreeSpaceReserve,
) -> Result<SnapshotSummary, SnapshotError> {
    let client = FreezeClient::new(master, options.sandbox)?;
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
        method: "mirror",
        taken_at,
        pause_ms,
        bytes: bytes?,
    })
}
