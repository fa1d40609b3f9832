//! Takes a btrfs snapshot, which is atomic and needs no freeze.

use std::collections::HashSet;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use common::lithos_config::snapshot::{SnapshotMethod, SnapshotSummary};
use sys::at;
use sys::fs::{FileKind, btrfs, for_each_entry};
use sys::path::ConfinedRootDir;
use sys::time::UnixTime;

use super::destination::{DATA, NEW_DATA, SnapshotDestination};
use super::reserve::FreeSpaceReserve;
use crate::freeze::mounts;

/// The space for the tree nodes of a new snapshot.
const SNAPSHOT_METADATA_BYTES: u64 = 1 << 20;
const OTHER_FILE_SYSTEM: &str = "--to is on another file system";

/// Returns `None` if `source` needs a mirror instead.
pub fn take(
    source: BorrowedFd<'_>,
    destination: &SnapshotDestination,
    reserve: &mut FreeSpaceReserve,
) -> io::Result<Option<SnapshotSummary>> {
    destination.remove_entry(NEW_DATA)?;
    if !btrfs::is_btrfs(source)? {
        return Ok(None);
    }
    let dir = destination.as_fd();
    let fall_back = |reason: &str| {
        common::report!(
            "lithos snapshot: warning: using a mirror instead of a btrfs snapshot, because {reason}"
        );
        destination.remove_entry(NEW_DATA).map(|()| None)
    };
    if let Some(reason) = find_obstacle(source, dir)? {
        return fall_back(reason);
    }
    reserve.allocate(SNAPSHOT_METADATA_BYTES)?;
    let taken_at = UnixTime::now();
    match btrfs::create_snapshot(source, dir, NEW_DATA.as_ref()) {
        Err(e) if e.kind() == io::ErrorKind::CrossesDevices => return fall_back(OTHER_FILE_SYSTEM),
        result => result.map_err(|e| io::Error::new(e.kind(), format!("the btrfs snapshot failed: {e}")))?,
    }
    // A container can create a subvolume at any time.
    if let Some(reason) = find_obstacle(source, dir)? {
        return fall_back(reason);
    }
    destination.clear()?;
    at::rename(dir, NEW_DATA.as_ref(), dir, DATA.as_ref())?;
    nix::unistd::syncfs(dir)?;
    let data = ConfinedRootDir::from_fd(at::open_dir(dir, DATA.as_ref())?, DATA.into());
    Ok(Some(SnapshotSummary {
        method: SnapshotMethod::Btrfs,
        taken_at,
        pause_ms: 0,
        bytes: total_bytes(&data)?,
    }))
}

/// Returns the reason why a snapshot of `source` is impossible or would lack files.
fn find_obstacle(source: BorrowedFd<'_>, destination: BorrowedFd<'_>) -> io::Result<Option<&'static str>> {
    Ok(if !btrfs::is_subvolume(source)? {
        Some("the directory of the volumes is not a subvolume")
    } else if !btrfs::is_btrfs(destination)? {
        Some(OTHER_FILE_SYSTEM)
    } else if btrfs::has_nested_subvolumes(source)? {
        Some("the volumes contain a nested subvolume")
    } else if mounts::subtrees_of(source)?.len() > 1 {
        Some("the volumes contain a mount point")
    } else {
        None
    })
}

fn total_bytes(dir: &ConfinedRootDir) -> io::Result<u64> {
    let (mut bytes, mut linked) = (0u64, HashSet::new());
    for_each_entry(dir, &mut |_, stat| {
        if stat.kind() == FileKind::File && (stat.nlink == 1 || linked.insert(stat.ino)) {
            bytes = bytes.saturating_add(stat.size);
        }
        Ok(())
    })?;
    Ok(bytes)
}
