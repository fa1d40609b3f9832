//! An application's data directory, and the work directory beside it.
//!
//! For `/var/lib/lithos-data/shop`, the work directory is `/var/lib/lithos-data/.shop`. It holds the snapshot for
//! backups, and other versions of the data directory under the name `KIND-UNIXTIME-SUFFIX`.
//!
//! The data directory must end with the application's name. A restore or move renames it, so neither it nor a volume
//! can be a mount point.
//!
//! | Path below `/var/lib/lithos-data` | Content | Deleted |
//! |---|---|---|
//! | `APP/.generation`, `APP/.checkpoint` | the generation and the checkpoint | |
//! | `.APP/snapshot` | the last snapshot | when the node stops taking backups |
//! | `.APP/backups.json`, `.APP/copies.json` | the snapshot's description, and the repositories' contents | |
//! | `.APP/measurements.json` | the volume sizes and the pause of the last snapshot | |
//! | `.APP/log` | PostgreSQL's log, until every destination has it | when the node stops following it |
//! | `.APP/copy.json` | marks the data of a copy, which is disposable | with the copy |
//! | `.APP/evicted` | marks a copy that was stopped and erased for lack of disk space | by the next refill |
//! | `.APP/kept-*` | the volumes that a restore has not replaced | by a later restore |
//! | `.APP/partial-*`, `.APP/staged-*` | an unfinished restore or move | after 7 days at most |
//! | `.APP/previous-*`, `.APP/moved-*` | the data from before a restore or move | after 7 days |
//! | `.APP/superseded-*` | the data of a replaced data node | only by the owner |

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::lithos_config::master::{LithosDirectories, required_volumes_file};
use common::lithos_config::sandbox::{HOST_PATH_KEYS, IMAGE_KEYS, SandboxConfig};
use sys::fs::{btrfs, lock_waiting, remove_tree, replace};
use sys::path::ConfinedRootDir;
use sys::time::UnixTime;
use verwalter_model::application::data::{ActiveData, RetirementReason, old_disk_error};

use super::files::create_dirs;

const GENERATION_FILE: &str = ".generation";
/// Has a Unix time in milliseconds. It is inside the data directory, so that it stays with the data in every copy.
pub(super) const CHECKPOINT_FILE: &str = ".checkpoint";
/// `replace` uses such a name while it writes one of these files.
const TEMPORARY_PREFIX: &str = ".tmp.";
/// The suffix of such a file is a generation. The file lists the volumes that the restore has not replaced.
const KEPT_PREFIX: &str = "kept-";
const MAX_NUMBER_BYTES: u64 = 32;
const MAX_VOLUMES: usize = 1000;
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// A restore or move is still writing the directory.
pub const PARTIAL: &str = "partial";
/// The directory is complete and durable, and may become the data directory.
pub const STAGED: &str = "staged";
/// A restore has replaced the directory. The suffix is the generation of that restore.
pub const PREVIOUS: &str = "previous";
const MOVED: &str = "moved";
/// Only the owner deletes such a directory.
pub const SUPERSEDED: &str = "superseded";

#[derive(Debug, Clone)]
pub struct DataDirectory {
    pub application: String,
    pub path: PathBuf,
    pub work_dir: PathBuf,
}

impl DataDirectory {
    pub fn of(application: &str) -> Result<DataDirectory, String> {
        let sandbox = LithosDirectories::of_this_host().read_sandbox(application, HOST_PATH_KEYS)?;
        match sandbox.data_dir() {
            Some(path) if path.ends_with(application) => Ok(DataDirectory::at(application, path)),
            // A directory with another name may be shared with other programs of the host.
            _ => Err(format!(
                "the volumes of {application} cannot be backed up or moved; set `writable-paths: {{/: DIR/{application}}}` in its sandbox"
            )),
        }
    }

    pub(crate) fn at(application: &str, path: &Path) -> DataDirectory {
        let path = fs::read_link(path).map_or(path.into(), |target| path.with_file_name("").join(target));
        DataDirectory {
            application: application.into(),
            work_dir: path.with_file_name(format!(".{application}")),
            path,
        }
    }

    /// Reads the sandbox's settings that include the ID maps.
    pub fn id_maps(&self) -> Result<SandboxConfig, String> {
        LithosDirectories::of_this_host().read_sandbox(&self.application, IMAGE_KEYS)
    }

    pub fn snapshot_dir(&self) -> PathBuf {
        self.work_dir.join("snapshot")
    }

    /// On btrfs, the directory is a subvolume, whose snapshots need no freeze.
    pub fn create(&self) -> Result<(), String> {
        if self.path.exists() {
            return Ok(());
        }
        create_dirs(&self.path.with_file_name(""), 0o755)
            .and_then(|()| btrfs::create_directory(&self.path))
            .map_err(io_error("create", &self.path))
    }

    pub fn create_work_dir(&self) -> Result<(), String> {
        create_dirs(&self.path.with_file_name(""), 0o755)
            .and_then(|()| create_dirs(&self.work_dir, 0o700))
            .map_err(io_error("create", &self.work_dir))
    }

    /// Returns the path of the version `name`, which comes from another node.
    pub fn version(&self, name: &str) -> Result<PathBuf, String> {
        if name.split('-').count() == 3
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        {
            return Ok(self.work_dir.join(name));
        }
        Err(format!("invalid name of a data directory: {name:?}"))
    }

    /// Returns the names of the versions of one kind, oldest first.
    pub fn versions(&self, kind: &str) -> Vec<String> {
        Vec::from_iter(
            list(&self.work_dir)
                .into_iter()
                .filter(|name| name.split('-').next() == Some(kind)),
        )
    }

    /// Returns an unused path whose content is deleted at the next opportunity.
    pub(super) fn expired_version(&self) -> PathBuf {
        self.work_dir
            .join(format!("{PREVIOUS}-0-{}", UnixTime::now().as_millis()))
    }

    pub fn expired_versions(&self, now: UnixTime) -> Vec<PathBuf> {
        let is_expired = |name: &String| match Vec::from_iter(name.split('-'))[..] {
            [PARTIAL | STAGED | PREVIOUS | MOVED, time, _] => time
                .parse()
                .is_ok_and(|secs| now.as_secs().saturating_sub(secs) > RETENTION.as_secs()),
            _ => false,
        };
        list(&self.work_dir)
            .into_iter()
            .filter(is_expired)
            .map(|name| self.work_dir.join(name))
            .collect()
    }

    /// Makes `data` this node's data directory. After a power cut, the next call completes the work.
    pub fn activate(&self, data: &ActiveData) -> Result<(), String> {
        if let Some(name) = &data.source {
            let source = self.version(name)?;
            if source.exists() {
                set_generation(&source, data.generation)?;
                if let Ok(old) = fs::metadata(&self.path) {
                    chown(&source, Some(old.uid()), Some(old.gid()))
                        .and_then(|()| fs::set_permissions(&source, old.permissions()))
                        .map_err(io_error("change", &source))?;
                }
                if data.is_restored {
                    self.move_kept_volumes(&source, data.generation)?;
                }
                self.set_aside(
                    if data.is_restored { PREVIOUS } else { SUPERSEDED },
                    data.generation,
                )?;
                self.rename(&source, &self.path)?;
            }
        } else {
            self.create()?;
            set_generation(&self.path, data.generation)?;
        }
        self.create()
    }

    /// Returns the volumes that the restore of `generation` takes over from the data directory that it replaces.
    pub fn kept_volumes(&self, generation: u64) -> Result<BTreeSet<String>, String> {
        let path = self.work_dir.join(format!("{KEPT_PREFIX}{generation}"));
        match fs::read(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(BTreeSet::new()),
            json => json
                .and_then(|json| Ok(serde_json::from_slice(&json)?))
                .map_err(io_error("read", &path)),
        }
    }

    /// Also deletes the lists of the restores that can no longer be undone.
    pub fn set_kept_volumes(&self, generation: u64, volumes: &BTreeSet<String>) -> Result<(), String> {
        let previous = self.versions(PREVIOUS);
        for name in list(&self.work_dir) {
            let suffix = name.strip_prefix(KEPT_PREFIX).map(|number| format!("-{number}"));
            if suffix.is_some_and(|suffix| !previous.iter().any(|name| name.ends_with(&suffix))) {
                let _ = fs::remove_file(self.work_dir.join(name));
            }
        }
        let path = self.work_dir.join(format!("{KEPT_PREFIX}{generation}"));
        replace(&path, serde_json::json!(volumes).to_string().as_bytes(), 0o600)
            .map_err(io_error("write", &path))
    }

    /// `target` already has a volume that an interrupted call has moved, or that was copied on btrfs.
    fn move_kept_volumes(&self, target: &Path, generation: u64) -> Result<(), String> {
        let kept = &self.kept_volumes(generation)? - &volumes(target);
        for name in kept.intersection(&volumes(&self.path)) {
            let path = self.path.join(name);
            fs::rename(&path, target.join(name))
                .and_then(|()| File::open(target)?.sync_all())
                .map_err(io_error("rename", &path))?;
        }
        Ok(())
    }

    /// Returns the next step if the disk is too full for another version.
    pub fn space_remedy(&self) -> String {
        match [PREVIOUS, MOVED, STAGED]
            .iter()
            .flat_map(|kind| self.versions(kind))
            .next()
        {
            Some(name) => format!(
                "delete old data such as {}, or enlarge the disk",
                self.work_dir.join(name).display()
            ),
            None => "free some space, or enlarge the disk".into(),
        }
    }

    /// Keeps lithos from creating `volumes` again if they are missing.
    pub fn require_volumes(&self, volumes: &BTreeSet<String>) -> Result<(), String> {
        let dir = LithosDirectories::of_this_host().processes;
        let (path, text) = (
            required_volumes_file(&dir, &self.application),
            String::from_iter(volumes.iter().map(|name| format!("{name}\n"))),
        );
        if fs::read_to_string(&path).unwrap_or_default() == text {
            return Ok(());
        }
        fs::create_dir_all(dir)
            .and_then(|()| replace(&path, text.as_bytes(), 0o644))
            .map_err(io_error("write", &path))
    }

    pub fn retire(&self, reason: RetirementReason) -> Result<(), String> {
        let kind = match reason {
            RetirementReason::Moved => MOVED,
            RetirementReason::Superseded => SUPERSEDED,
        };
        self.set_aside(kind, generation(&self.path))?;
        self.create()
    }

    fn set_aside(&self, kind: &str, suffix: u64) -> Result<(), String> {
        // A read error must not make the directory look empty.
        let entries = match fs::read_dir(&self.path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries
                .and_then(io::Result::<Vec<_>>::from_iter)
                .map_err(io_error("read", &self.path))?,
        };
        if entries
            .iter()
            .all(|entry| !is_volume(&entry.file_name().to_string_lossy()))
        {
            return remove_tree(&self.path).map_err(io_error("remove", &self.path));
        }
        if self.has_copied_data() {
            return self.rename(&self.path, &self.expired_version());
        }
        self.create_work_dir()?;
        self.rename(
            &self.path,
            &self
                .work_dir
                .join(format!("{kind}-{}-{suffix}", UnixTime::now().as_secs())),
        )
    }

    /// Renames a version durably.
    pub fn rename(&self, from: &Path, to: &Path) -> Result<(), String> {
        fs::rename(from, to)
            .and_then(|()| File::open(&self.work_dir)?.sync_all())
            .and_then(|()| File::open(self.path.with_file_name(""))?.sync_all())
            .map_err(io_error("rename", from))
    }

    pub fn checkpoint(&self) -> Option<UnixTime> {
        read_number(&self.path, CHECKPOINT_FILE).map(UnixTime::from_millis)
    }

    /// The checkpoint also advances if the clock has jumped back.
    pub fn advance_checkpoint(&self, now: UnixTime) -> Result<(), String> {
        // A snapshot and a render may overlap, and the checkpoint must never decrease.
        self.create_work_dir()?;
        let lock = self.work_dir.join("checkpoint.lock");
        let _lock = lock_waiting(&lock, || ()).map_err(io_error("lock", &lock))?;
        let next = self
            .checkpoint()
            .map_or(0, |time| time.as_millis().saturating_add(1));
        let path = self.path.join(CHECKPOINT_FILE);
        replace(
            &path,
            format!("{}\n", next.max(now.as_millis())).as_bytes(),
            0o644,
        )
        .map_err(io_error("write", &path))
    }

    /// Fails if the data is older than the checkpoint that the leader has `recorded`. `node` is the name of this node.
    pub fn require_checkpoint(&self, recorded: Option<UnixTime>, node: &str) -> Result<(), String> {
        // An empty directory, as of a disk that is not mounted, has its own error.
        if self.checkpoint() < recorded && !volumes(&self.path).is_empty() {
            return Err(old_disk_error(&self.application, node));
        }
        Ok(())
    }

    /// Fails unless `dir`, the data directory or its snapshot, has the expected generation and volumes.
    pub fn verify(&self, dir: &Path, expected: u64, required: &BTreeSet<String>) -> Result<(), String> {
        let problem = match (generation(dir), required.difference(&volumes(dir)).next()) {
            (found, _) if found != expected => {
                format!("has generation {found} of the data instead of {expected}")
            }
            (_, Some(volume)) => format!("lacks the volume {volume}"),
            _ => return Ok(()),
        };
        Err(format!(
            "{} {problem}; mount the right disk, or run `vagga restore --on {}`",
            self.path.display(),
            self.application
        ))
    }
}

pub fn generation(dir: &Path) -> u64 {
    read_number(dir, GENERATION_FILE).unwrap_or_default()
}

fn read_number(dir: &Path, name: &str) -> Option<u64> {
    // A container may be able to replace the file, for example with a symlink.
    let file = ConfinedRootDir::open(dir).and_then(|root| root.open_read(name));
    let text = file.and_then(|file| io::read_to_string(io::Read::take(file, MAX_NUMBER_BYTES)));
    text.ok()?.trim().parse().ok()
}

/// An unchanged file is not written, so that a node with a full disk can apply its role.
pub(super) fn set_generation(dir: &Path, number: u64) -> Result<(), String> {
    let path = dir.join(GENERATION_FILE);
    if generation(dir) == number {
        return Ok(());
    }
    replace(&path, format!("{number}\n").as_bytes(), 0o644).map_err(io_error("write", &path))
}

pub fn volumes(dir: &Path) -> BTreeSet<String> {
    list(dir).into_iter().filter(|name| is_volume(name)).collect()
}

fn is_volume(name: &str) -> bool {
    ![GENERATION_FILE, CHECKPOINT_FILE].contains(&name) && !name.starts_with(TEMPORARY_PREFIX)
}

fn list(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .take(MAX_VOLUMES);
    entries
        .map(|entry| entry.file_name().to_string_lossy().into())
        .collect()
}

pub fn io_error<'a>(verb: &'a str, path: &'a Path) -> impl Fn(io::Error) -> String + 'a {
    move |e| {
        format!(
            "cannot {verb} {}: {e}; check the disk and its free space",
            path.display()
        )
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn an_earlier_copy_of_the_directory_lacks_the_checkpoint_even_after_a_clock_jump() {
        let root = TestTempDir::new();
        let directory = DataDirectory::at("shop", &root.0.join("shop"));
        fs::create_dir_all(directory.path.join("db")).unwrap();
        directory.advance_checkpoint(UnixTime::from_secs(200)).unwrap();
        let file = directory.path.join(CHECKPOINT_FILE);
        let image = fs::read(&file).unwrap();
        directory.advance_checkpoint(UnixTime::from_secs(100)).unwrap();
        let recorded = directory.checkpoint();
        assert_eq!(directory.require_checkpoint(recorded, "beta"), Ok(()));
        assert_eq!(volumes(&directory.path), ["db".into()].into());

        fs::write(&file, image).unwrap();
        assert!(directory.require_checkpoint(recorded, "beta").is_err());
        assert_eq!(directory.require_checkpoint(None, "beta"), Ok(()));
    }

    #[test]
    fn an_interrupted_activation_completes_and_keeps_the_old_data() {
        for was_interrupted in [false, true] {
            let root = TestTempDir::new();
            let directory = DataDirectory::at("shop", &root.0.join("shop"));
            fs::create_dir_all(directory.path.join("old")).unwrap();
            fs::create_dir_all(directory.work_dir.join("staged-1-a/new")).unwrap();
            if was_interrupted {
                directory.set_aside(PREVIOUS, 4).unwrap();
            }
            let data = ActiveData {
                generation: 4,
                source: Some("staged-1-a".into()),
                is_restored: true,
                volumes: ["new".into()].into(),
                checkpoint: None,
            };
            for _ in 0..2 {
                directory.activate(&data).unwrap();
                assert_eq!(directory.verify(&directory.path, 4, &data.volumes), Ok(()));
            }
            let previous = directory.work_dir.join(directory.versions(PREVIOUS).concat());
            assert_eq!(volumes(&previous), ["old".into()].into());

            directory.retire(RetirementReason::Superseded).unwrap();
            directory.activate(&data).unwrap();
            assert!(directory.verify(&directory.path, 4, &BTreeSet::new()).is_err());
            assert_eq!(directory.versions(SUPERSEDED).len(), 1);
            assert!(directory.expired_versions(UnixTime::now()).is_empty());
            assert_eq!(
                directory.expired_versions(UnixTime::now() + 2 * RETENTION),
                [previous]
            );
            assert!(directory.version("staged-1-a/../..").is_err());
        }
    }
}
