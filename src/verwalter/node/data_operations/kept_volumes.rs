//! Decides which volumes a restore leaves as they are: those that were not selected, and detached ones.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use sys::fs::remove_tree;
use sys::host_program;
use verwalter_model::application::data::{DataOperation, DataOperationKind, DataStatus};

use super::staging::flush;
use crate::backups::child::{self, ProgressCheck};
use crate::host::data_directory::{self, DataDirectory, io_error};

pub struct VolumeSelection {
    pub restored: BTreeSet<String>,
    /// The volumes in use that start empty, because the restored data lacks them.
    emptied: BTreeSet<String>,
}

impl VolumeSelection {
    /// Selects `requested` from the volumes of a backup, or all of them if `requested` is empty.
    pub fn for_backup(
        current: &DataStatus,
        available: &BTreeSet<String>,
        requested: &BTreeSet<String>,
        allows_empty: bool,
    ) -> Result<VolumeSelection, String> {
        if requested.is_empty() {
            return VolumeSelection::new(&current.volumes, available.clone(), allows_empty);
        }
        if let Some(volume) = requested.difference(available).next() {
            let names = Vec::from_iter(available.iter().cloned()).join(", ");
            return Err(format!(
                "the backup has no volume {volume:?}; choose from: {names}"
            ));
        }
        VolumeSelection::new(requested, requested.clone(), false)
    }

    /// Selects the volumes that a restore has replaced, which are in the version `name`.
    pub fn for_undo(
        directory: &DataDirectory,
        current: &DataStatus,
        name: &str,
        allows_empty: bool,
    ) -> Result<VolumeSelection, String> {
        let generation = name.rsplit('-').next().and_then(|suffix| suffix.parse().ok());
        let kept = directory.kept_volumes(generation.unwrap_or_default())?;
        let replaced = &data_directory::volumes(&directory.version(name)?) - &kept;
        VolumeSelection::new(&(&current.volumes - &kept), replaced, allows_empty)
    }

    fn new(
        required: &BTreeSet<String>,
        restored: BTreeSet<String>,
        allows_empty: bool,
    ) -> Result<VolumeSelection, String> {
        let emptied = required - &restored;
        match emptied.first().filter(|_| !allows_empty) {
            Some(volume) => Err(format!(
                "the restored data would lack the volume {volume}; choose another backup, select the other volumes with --volume, or pass --allow-empty-volumes"
            )),
            None => Ok(VolumeSelection { restored, emptied }),
        }
    }

    /// Arranges for the other volumes to become part of the new data directory. The services must have stopped.
    pub fn keep_others(
        &self,
        directory: &DataDirectory,
        operation: &DataOperation,
        check: ProgressCheck,
    ) -> Result<(), String> {
        if operation.kind != DataOperationKind::Restore {
            return Ok(());
        }
        let kept = &(&data_directory::volumes(&directory.path) - &self.restored) - &self.emptied;
        directory.set_kept_volumes(operation.generation, &kept)?;
        let target = directory.version(&operation.directory)?;
        let device = |path: &Path| {
            fs::metadata(path)
                .map(|metadata| metadata.dev())
                .map_err(io_error("read", path))
        };
        if kept.is_empty() {
            return Ok(());
        }
        // On btrfs, a replaced directory has outdated copies of the volumes that its restore has kept.
        for path in kept.iter().map(|name| target.join(name)) {
            remove_tree(&path).map_err(io_error("remove", &path))?;
        }
        if device(&directory.path)? != device(&target)? {
            // A directory cannot be renamed into another btrfs subvolume, but its files can share their blocks.
            let mut copy = host_program::command("cp");
            copy.args(["--archive", "--reflink=auto", "--target-directory"])
                .arg(&target);
            child::run(
                copy.args(kept.iter().map(|name| directory.path.join(name))),
                check,
            )
            .map_err(|reason| format!("cannot keep the other volumes: {reason}"))?;
        }
        flush(&target)
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;
    use verwalter_model::application::data::{ActiveData, DataOperationPhase};

    use super::*;

    fn names(text: &str) -> BTreeSet<String> {
        text.split_whitespace().map(String::from).collect()
    }

    /// Returns the contents of the volumes afterwards.
    fn switch(
        directory: &DataDirectory,
        selection: VolumeSelection,
        source: &str,
        generation: u64,
    ) -> String {
        let operation = DataOperation {
            id: String::new(),
            kind: DataOperationKind::Restore,
            target: String::new(),
            directory: source.into(),
            replaced_generation: generation - 1,
            generation,
            restore: Default::default(),
            phase: DataOperationPhase::Stopped,
        };
        selection
            .keep_others(directory, &operation, &mut || Ok(()))
            .unwrap();
        let data = ActiveData {
            generation,
            source: Some(source.into()),
            is_restored: true,
            ..ActiveData::default()
        };
        directory.activate(&data).unwrap();
        let read = |name: String| {
            format!(
                "{name}={}",
                fs::read_to_string(directory.path.join(&name)).unwrap()
            )
        };
        Vec::from_iter(data_directory::volumes(&directory.path).into_iter().map(read)).join(" ")
    }

    #[test]
    fn a_restore_and_its_undo_keep_unselected_and_detached_volumes() {
        let current = DataStatus {
            volumes: names("db uploads"),
            ..DataStatus::default()
        };
        for (available, requested, restored, undone) in [
            (
                "db uploads",
                "db",
                "db=backup detached=live uploads=live",
                "db=live detached=later uploads=later",
            ),
            (
                "db uploads",
                "",
                "db=backup detached=live uploads=backup",
                "db=live detached=later uploads=live",
            ),
            (
                "db",
                "",
                "db=backup detached=live",
                "db=live detached=later uploads=live",
            ),
        ] {
            let root = TestTempDir::new();
            let directory = DataDirectory::at("shop", &root.0.join("shop"));
            let fill = |dir: &Path, volumes: &BTreeSet<String>, text: &str| {
                fs::create_dir_all(dir).unwrap();
                volumes
                    .iter()
                    .for_each(|name| fs::write(dir.join(name), text).unwrap());
            };
            fill(&directory.path, &names("db uploads detached"), "live");
            let selection =
                VolumeSelection::for_backup(&current, &names(available), &names(requested), true).unwrap();
            fill(
                &directory.work_dir.join("staged-1-a"),
                &selection.restored,
                "backup",
            );
            assert_eq!(switch(&directory, selection, "staged-1-a", 1), restored);

            fill(&directory.path, &names("db uploads detached"), "later");
            let previous = directory.versions(data_directory::PREVIOUS).concat();
            let selection = VolumeSelection::for_undo(&directory, &current, &previous, false).unwrap();
            assert_eq!(switch(&directory, selection, &previous, 2), undone);
        }
        for requested in ["", "uploads"] {
            assert!(VolumeSelection::for_backup(&current, &names("db"), &names(requested), false).is_err());
        }
    }
}
