//! The record of a Compose service, which exists from its creation until it is removed or recreated. A one-off
//! command has a record too, under its own name and without files.
//!
//! The record is the directory `.service-roots/[PROJECT@]SERVICE.root`, which the supervisor locks.
//!
//! | Entry | Content |
//! |---|---|
//! | `identity` | The image and the settings for which the record is valid. Without this file, the record is discarded, and the holder of the lock deletes it. |
//! | `upper`, `root` | The files outside volumes; see [`super::service_root`]. |
//! | `layers.json`, `rebase`, `rebased` | The state of the files that are kept across images; see [`super::rebase`]. |
//! | `log`, `log.1` | The output. |
//! | `state.json` | The [`RecordedState`]. The file is optional. |
//! | `settings.json` | The settings with which the service was created. The file is optional. |

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;

use serde_derive::{Deserialize, Serialize};
use sys::fs::lock;
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::config::{ServiceSpec, VaggaProject};
use vagga_project::storage::ProjectStorage;

use super::storage_path::ConfinedStoragePath;
use super::transient::remove;

/// The service group of a Compose project.
pub const COMPOSE_GROUP: &str = "up";

const RECORDS_DIR: &str = ".service-roots";
const NAME_SUFFIX: &str = ".root";
pub(super) const IDENTITY_FILE: &str = "identity";
pub(super) const SETTINGS_FILE: &str = "settings.json";
const STATE_FILE: &str = "state.json";
const TEMPORARY_STATE_FILE: &str = "state.tmp";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordedState {
    /// The directories in `.volumes` that the service mounts.
    pub volumes: BTreeSet<String>,
    /// The state after the last exit. It is missing while the service runs, and after the supervisor was killed.
    pub last_state: Option<String>,
    pub exit_code: Option<u8>,
    /// The service whose settings a one-off command uses.
    pub one_off_of: Option<String>,
    /// Whether the user has built or pulled another image, so that the next `up` recreates the service.
    pub is_outdated: bool,
}

#[derive(Debug)]
pub struct ServiceRecord {
    pub service: String,
    pub(crate) path: ConfinedStoragePath,
    /// The descriptor stays valid when the project is renamed.
    dir: ConfinedRootDir,
}

impl ServiceRecord {
    /// Returns `None` unless `path` is a record that has not been discarded.
    pub fn open(service: &str, path: ConfinedStoragePath) -> Option<ServiceRecord> {
        let dir = path.open().ok().filter(|dir| dir.exists(IDENTITY_FILE))?;
        Some(ServiceRecord {
            service: service.into(),
            path,
            dir,
        })
    }

    pub fn find(project: &VaggaProject, storage: &ProjectStorage, service: &str) -> Option<ServiceRecord> {
        let path = records_dir(project, storage).join(dir_name(storage, service));
        ServiceRecord::open(service, path)
    }

    /// Creates the record of the one-off command `name`.
    pub fn create_one_off(
        project: &VaggaProject,
        storage: &ProjectStorage,
        name: &str,
        state: &RecordedState,
    ) -> Result<ServiceRecord, VaggaError> {
        let parent = records_dir(project, storage);
        storage.create_dir(&parent.full_path())?;
        let path = parent.join(dir_name(storage, name));
        let create = || {
            parent.open()?.mkdir(dir_name(storage, name), 0o755)?;
            let dir = path.open()?;
            dir.create_new(STATE_FILE, 0o644)?
                .write_all(&serde_json::to_vec(state)?)?;
            dir.create_new(IDENTITY_FILE, 0o644).map(|_| dir)
        };
        Ok(ServiceRecord {
            service: name.into(),
            dir: create().with_path("create", path.full_path())?,
            path,
        })
    }

    /// Returns the records of the services in the project's stack.
    pub fn list(project: &VaggaProject, storage: &ProjectStorage) -> Result<Vec<ServiceRecord>, VaggaError> {
        let mut records = ServiceRecord::list_checkout(project, storage)?;
        records.retain(|record| record.belongs_to(storage) && !record.is_one_off());
        Ok(records)
    }

    pub fn list_one_offs(
        project: &VaggaProject,
        storage: &ProjectStorage,
    ) -> Result<Vec<ServiceRecord>, VaggaError> {
        let mut records = ServiceRecord::list_checkout(project, storage)?;
        records.retain(|record| record.belongs_to(storage) && record.is_one_off());
        Ok(records)
    }

    fn is_one_off(&self) -> bool {
        self.state().is_some_and(|state| state.one_off_of.is_some())
    }

    pub(crate) fn settings(&self) -> Option<ServiceSpec> {
        serde_json::from_reader(io::BufReader::new(self.dir.open_read(SETTINGS_FILE).ok()?)).ok()
    }

    /// Deletes the record of a one-off command.
    pub(crate) fn delete(self, project: &VaggaProject, storage: &ProjectStorage) {
        remove(
            &records_dir(project, storage),
            Path::new(&dir_name(storage, &self.service)),
        );
    }

    /// Returns the records of all stacks.
    pub fn list_checkout(
        project: &VaggaProject,
        storage: &ProjectStorage,
    ) -> Result<Vec<ServiceRecord>, VaggaError> {
        let parent = records_dir(project, storage);
        let entries = entries(&parent)?.into_iter();
        Ok(entries
            .filter_map(|(name, service)| ServiceRecord::open(&service, parent.join(name)))
            .collect())
    }

    fn belongs_to(&self, storage: &ProjectStorage) -> bool {
        self.path.full_path().ends_with(dir_name(storage, &self.service))
    }

    pub fn dir(&self) -> io::Result<ConfinedRootDir> {
        self.dir.try_clone()
    }

    pub(crate) fn identity(&self) -> io::Result<String> {
        io::read_to_string(self.dir.open_read(IDENTITY_FILE)?)
    }

    pub fn state(&self) -> Option<RecordedState> {
        serde_json::from_reader(io::BufReader::new(self.dir.open_read(STATE_FILE).ok()?)).ok()
    }

    /// A failure is only logged, because it must not keep the service from running.
    pub fn update(&self, change: impl FnOnce(&mut RecordedState)) {
        let stored = self.state();
        let mut state = stored.clone().unwrap_or_default();
        change(&mut state);
        if stored.as_ref() == Some(&state) {
            return;
        }
        let write = || {
            let mut file = self.dir.create(TEMPORARY_STATE_FILE, 0o644)?;
            file.write_all(&serde_json::to_vec(&state)?)?;
            self.dir.rename(TEMPORARY_STATE_FILE, STATE_FILE)
        };
        if let Err(e) = write() {
            log::warn!("cannot record the state of {}: {e}", self.service);
        }
    }
}

/// Discards the records of the selected services in the project's stack. A running service keeps its files until it
/// is recreated or its group exits.
pub fn discard(project: &VaggaProject, is_selected: &dyn Fn(&str) -> bool) -> Result<(), VaggaError> {
    let storage = ProjectStorage::open(project)?;
    let parent = records_dir(project, &storage);
    for (name, service) in entries(&parent)? {
        if name == dir_name(&storage, &service) && is_selected(&service) {
            let dir = parent.join(&name);
            invalidate(&dir).with_path("discard", dir.full_path())?;
            if let Ok(Some(_held)) = lock(&dir.full_path(), true, false) {
                remove(&parent, Path::new(&name));
            }
        }
    }
    Ok(())
}

pub(super) fn invalidate(dir: &ConfinedStoragePath) -> io::Result<()> {
    match dir.open().and_then(|dir| dir.unlink(IDENTITY_FILE)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

pub(super) fn records_dir(project: &VaggaProject, storage: &ProjectStorage) -> ConfinedStoragePath {
    ConfinedStoragePath::new(&project.root, storage, &storage.base.join(RECORDS_DIR))
}

pub(super) fn dir_name(storage: &ProjectStorage, service: &str) -> String {
    storage.stack.link_name(service) + NAME_SUFFIX
}

/// Returns the name of each directory in `parent` with the name of its service, in sorted order.
fn entries(parent: &ConfinedStoragePath) -> Result<BTreeSet<(String, String)>, VaggaError> {
    let entries = match parent.open().and_then(|dir| dir.read_dir("/")) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
        result => result.with_path("read", parent.full_path())?,
    };
    let with_service = |name: &str| {
        let service = name.strip_suffix(NAME_SUFFIX)?.rsplit('@').next()?;
        Some((name.into(), service.into()))
    };
    Ok(entries
        .iter()
        .filter_map(|entry| with_service(entry.name.to_str()?))
        .collect())
}
