//! Unpacks the selected volumes of a backup into a staging directory.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use common::cli::units;
use common::lithos_config::SandboxConfig;
use common::lithos_config::ids::IdMappingConfig;
use sys::at;
use sys::fs::{DirWalkEvent, FileKind, space, walk};
use sys::path::ConfinedRootDir;
use verwalter_model::distribution::accept::DiskSpaceReserve;

use super::mirror_space::MirrorSpace;
use super::restore::copies;
use super::session::{DataSession, progress};
use super::sparse;
use super::staging::StagingDirectory;
use crate::backups::catalog::VolumeBackup;
use crate::backups::child::{ProgressCheck, WatchedChild};
use crate::backups::forecast::restore_reserve;
use crate::backups::repository::ResticRepository;
use crate::host::data_directory::io_error;
use crate::progress::begin_phase;

/// Smaller holes are not worth reading all files again.
const MIN_HOLE_BYTES: u64 = 1 << 20;

/// Fills and seals `staging` from the first copy that is intact. `amend` changes the files before they get their final
/// owners. Returns the mirror's space if that was needed.
pub fn unpack<'a>(
    session: &'a DataSession,
    backup: &VolumeBackup,
    volumes: &BTreeSet<String>,
    repositories: &[ResticRepository],
    staging: &StagingDirectory,
    check: ProgressCheck,
    amend: impl FnOnce(ProgressCheck) -> Result<(), String>,
) -> Result<Option<MirrorSpace<'a>>, String> {
    let bytes = backup.restore_bytes(volumes);
    let directory = &session.directory;
    staging.prepare()?;
    if !directory.has_copied_data() && staging.require_space(bytes, session.reserve).is_err() {
        directory.evict_other_copies()?;
    }
    let disk = space(&directory.work_dir).map_err(|e| io_error("read", &directory.work_dir)(e.into()))?;
    let full_reserve = session.reserve.bytes_for(disk.size);
    let missing = |reserve: u64| bytes.saturating_add(reserve).saturating_sub(disk.available);
    let mirror = match missing(full_reserve) {
        0 => None,
        _ => MirrorSpace::reclaim(directory, missing(restore_reserve(full_reserve)))?,
    };
    let reserve = DiskSpaceReserve::Size(restore_reserve(full_reserve));
    for (repository, snapshot) in copies(backup, repositories) {
        staging.create(bytes, reserve)?;
        let (name, total) = (&repository.destination, units::size(bytes));
        let amount = if bytes == 0 { "the volumes" } else { &total };
        begin_phase(format!("unpacking {amount} from {name}"));
        let usable = || staging.require_space(0, reserve);
        let before = usable()?;
        let mut progress = progress(|| {
            // Other programs write to this disk too.
            let written = before.saturating_sub(usable().unwrap_or(before));
            let written = if bytes == 0 { written } else { written.min(bytes) };
            format!("unpacked about {} of {amount}", units::size(written))
        });
        let mut check = || usable().and_then(|_| check()).and_then(|()| progress());
        let copy = StoredCopy {
            repository: &repository.for_reading_on(&session.node),
            snapshot,
            backup,
        };
        let mut write = || copy.write_to(&staging.partial, volumes, &mut check);
        // A copy's writes must not compete with those of production.
        match if directory.has_copied_data() {
            write()
        } else {
            staging.flush_during(write)
        }? {
            Ok(()) => {
                amend(&mut check)?;
                shift_ids(&staging.partial, backup, &directory.id_maps()?)
                    .map_err(io_error("change the owners in", &staging.partial))?;
                return staging.seal().map(|()| mirror);
            }
            Err(reason) => common::report!("warning: cannot unpack the copy on {name}: {reason}"),
        }
    }
    Err(format!(
        "no copy of backup {} is readable, so nothing was changed; choose another backup",
        backup.id
    ))
}

struct StoredCopy<'a> {
    repository: &'a ResticRepository,
    snapshot: &'a str,
    backup: &'a VolumeBackup,
}

impl StoredCopy<'_> {
    /// The inner error means that this copy is unreadable, so that another one may succeed.
    fn write_to(
        &self,
        dir: &Path,
        volumes: &BTreeSet<String>,
        check: ProgressCheck,
    ) -> Result<Result<(), String>, String> {
        let layout = &self.backup.layout;
        let sparse_files = layout
            .sparse_files
            .iter()
            .filter(|file| volumes.contains(file.volume()));
        // restic cannot combine --include with --exclude.
        let excluded = self
            .backup
            .volumes
            .difference(volumes)
            .chain(sparse_files.clone().map(|file| &file.path));
        let mut restic = self
            .repository
            .command(&["--no-lock", "restore", self.snapshot, "--target"]);
        restic
            .arg(dir)
            .args(excluded.map(|path| format!("--exclude=/{}", escape_pattern(path))));
        if let Err(reason) = WatchedChild::spawn(&mut restic)?.finish(check)?.into_result() {
            return Ok(Err(reason));
        }
        let size = layout.total(|name| volumes.contains(name));
        if layout.volumes.is_empty() || size.restore_bytes.saturating_sub(size.bytes) >= MIN_HOLE_BYTES {
            sparse::punch_holes(dir, check).map_err(io_error("restore the sparse files in", dir))?;
        }
        for file in sparse_files {
            let path = format!("/{}", file.path);
            let mut dump = self
                .repository
                .command(&["--no-lock", "--quiet", "dump", self.snapshot, &path]);
            if let Err(error) = sparse::restore_file(dir, file, &mut dump, check) {
                check()?;
                return Ok(Err(format!("cannot restore {}: {error}", file.path)));
            }
        }
        Ok(Ok(()))
    }
}

pub(super) fn escape_pattern(path: &str) -> String {
    ["\\", "*", "?", "["].iter().fold(path.into(), |path, special| {
        path.replace(special, &format!("\\{special}"))
    })
}

/// Gives each file the host IDs that mean the same container IDs in the `target` sandbox.
pub fn shift_ids(dir: &Path, backup: &VolumeBackup, target: &SandboxConfig) -> io::Result<()> {
    if (&backup.uid_map, &backup.gid_map) == (&target.uid_map, &target.gid_map) {
        return Ok(());
    }
    let mut linked = BTreeSet::new();
    walk(&ConfinedRootDir::open(dir)?, &mut |entry| {
        let stat = &entry.stat;
        let is_repeated = entry.event == DirWalkEvent::LeaveDir || stat.nlink > 1 && !linked.insert(stat.ino);
        if is_repeated || entry.path.as_os_str().is_empty() {
            return Ok(());
        }
        let (uid, gid) = (
            shift(stat.uid, &backup.uid_map, &target.uid_map)?,
            shift(stat.gid, &backup.gid_map, &target.gid_map)?,
        );
        at::chown(entry.dir, entry.name, Some(uid), Some(gid))?;
        // chown clears the set-user-ID and set-group-ID bits.
        if stat.kind() == FileKind::File && stat.permissions() & 0o6000 != 0 {
            at::chmod(entry.dir, entry.name, stat.permissions())?;
        }
        Ok(())
    })
}

/// An ID that did not belong to the containers stays. An empty map means that the sandbox has no user namespace.
fn shift(id: u32, from: &[IdMappingConfig], to: &[IdMappingConfig]) -> io::Result<u32> {
    let inside = match from.iter().find(|range| range.contains_outside(id)) {
        Some(range) => range.inside.saturating_add(id - range.outside),
        None if from.is_empty() => id,
        None => return Ok(id),
    };
    let shifted = to
        .iter()
        .find_map(|range| range.to_outside(inside))
        .or(to.is_empty().then_some(inside));
    shifted.ok_or_else(|| io::Error::other(format!("the sandbox does not map the ID {inside}")))
}
