//! Removes the applications that a deployed configuration drops.
//!
//! lithos needs an application's sandbox file to stop its containers. A node therefore hides the application
//! from the scheduler first, installs the sandbox files after the application's role has left, and then
//! deletes the releases and images. Volumes and logs are deleted only for a copy.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use common::lithos_config::master::LithosDirectories;
use common::output_log::all_files;
use serde_derive::{Deserialize, Serialize};
use sys::fs::remove_tree;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::application::{output_log, request_log};
use verwalter_model::distribution::ipc::DaemonToDistributionUpdate;
use verwalter_model::distribution::manifest::{application_of, is_image_name};
use verwalter_model::distribution::sandbox::SandboxImageSettings;
use verwalter_model::distribution::sandbox_rules::{self, ApplicationSettingsByName};

use crate::distribution::process::PROCESS_NAME;
use crate::distribution::store::{ImageStore, load_state, save_state};
use crate::host::data_directory::DataDirectory;
use crate::probes::pages::store::PageStore;

/// The first argument of the child process that deletes images. The second one is the image directory.
pub const DELETE_IMAGES_ARG: &str = "--delete-removed-images";
/// An image is renamed before its deletion, so that a partly deleted image never counts as complete.
const REMOVED_IMAGE_PREFIX: &str = ".removed.";
/// Maximum time for which the sandbox files wait for containers to stop. The cluster may have no leader.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RemovedApplicationRecord {
    /// The signing time of the last release. A peer that was offline may offer the releases again.
    last_release_at: UnixTime,
    /// Set until the deletion of the images has started.
    image_dir: Option<PathBuf>,
    /// The data directory of a copy. It is set until its deletion has started.
    #[serde(skip_serializing_if = "Option::is_none")]
    data_dir: Option<PathBuf>,
}

impl RemovedApplicationRecord {
    /// The application must still have its sandbox file.
    fn of(name: &str, settings: &ApplicationSettings) -> Self {
        RemovedApplicationRecord {
            last_release_at: UnixTime::ZERO,
            image_dir: SandboxImageSettings::read(name)
                .ok()
                .map(|sandbox| sandbox.image_dir),
            data_dir: settings
                .copy_of
                .as_ref()
                .and_then(|_| Some(DataDirectory::of(name).ok()?.path)),
        }
    }
}

#[derive(Debug)]
pub struct ApplicationRemovalTracker {
    file: PathBuf,
    removed: BTreeMap<String, RemovedApplicationRecord>,
    /// The applications that the received configuration drops.
    stopping: BTreeMap<String, RemovedApplicationRecord>,
    stop_deadline: Option<MonotonicTime>,
    deleters: Vec<Child>,
}

impl ApplicationRemovalTracker {
    pub fn open(file: &Path) -> ApplicationRemovalTracker {
        ApplicationRemovalTracker {
            file: file.into(),
            removed: load_state(file),
            stopping: BTreeMap::new(),
            stop_deadline: None,
            deleters: Vec::new(),
        }
    }

    pub fn is_stopping(&self, application: &str) -> bool {
        self.stopping.contains_key(application)
    }

    /// Compares the `current` applications with the sandbox files in `incoming`, which are not installed yet.
    /// Returns whether those files may be installed now.
    pub fn prepare(
        &mut self,
        incoming: &Path,
        current: &ApplicationSettingsByName,
        inputs: &DaemonToDistributionUpdate,
        now: MonotonicTime,
    ) -> bool {
        let remaining = sandbox_rules::scan(incoming, current).applications;
        let dropped = current.iter().filter(|(name, _)| !remaining.contains_key(*name));
        self.stopping = dropped
            .map(|(name, settings)| (name.clone(), RemovedApplicationRecord::of(name, settings)))
            .collect();
        let is_running = self.stopping.keys().any(|name| inputs.local_roles.contains(name));
        self.stop_deadline = is_running.then(|| self.stop_deadline.unwrap_or(now + STOP_TIMEOUT));
        self.stop_deadline.is_none_or(|deadline| now >= deadline)
    }

    /// Deletes the releases and images of the applications that have lost their sandbox and their role.
    pub fn clean_up(
        &mut self,
        current: &ApplicationSettingsByName,
        store: &mut ImageStore,
        inputs: &DaemonToDistributionUpdate,
    ) {
        self.deleters
            .retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        let before = self.removed.clone();
        for (name, directories) in self
            .stopping
            .iter()
            .filter(|(name, _)| !current.contains_key(*name))
        {
            let newest = store.releases.for_application(name).first().copied();
            let record = RemovedApplicationRecord {
                last_release_at: newest.map_or(UnixTime::ZERO, |release| release.manifest.signed_at()),
                ..directories.clone()
            };
            self.removed.insert(name.clone(), record);
        }
        self.stopping.retain(|name, _| current.contains_key(name));
        self.stop_deadline.take_if(|_| self.stopping.is_empty());
        for (name, record) in &mut self.removed {
            if current.contains_key(name) {
                // The application was created again, and may already use one of the images.
                (record.image_dir, record.data_dir) = (None, None);
            }
            if let Some(dir) = record.data_dir.take_if(|_| !inputs.local_roles.contains(name)) {
                delete_logs(name);
                match DataDirectory::at(name, &dir).start_removing_copy() {
                    Ok(child) => self.deleters.extend(child),
                    Err(reason) => {
                        log::error!("{reason}; delete the data of the removed copy {name} by hand")
                    }
                }
            }
            if let Some(dir) = record.image_dir.take_if(|_| !inputs.local_roles.contains(name)) {
                match start_deletion(&dir, name) {
                    Ok(child) => self.deleters.push(child),
                    Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
                    Err(e) => log::warn!(
                        "cannot delete the images of the removed application {name} in {}: {e}; delete them by hand",
                        dir.display()
                    ),
                }
            }
            store.releases.remove_until(name, record.last_release_at);
        }
        if self.removed != before {
            save_state(&self.file, &self.removed).unwrap_or_else(|reason| log::error!("{reason}"));
        }
    }

    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.stop_deadline
    }
}

/// The logs of a copy can quote production's data.
fn delete_logs(application: &str) {
    let mut logs = vec![output_log::path(application)];
    logs.extend(request_log::path(application));
    // lithos' supervisor has its own log in the same directory.
    if application != "master" {
        logs.push(
            LithosDirectories::of_this_host()
                .logs
                .join(format!("{application}.log")),
        );
    }
    let pages = PageStore::of(application).map(|store| store.dir);
    for path in logs.iter().flat_map(|log| all_files(log)).chain(pages) {
        if let Err(e) = remove_tree(&path) {
            log::warn!("cannot delete {}: {e}; delete it by hand", path.display());
        }
    }
}

/// Renames the images of `application` and their signature files. Other applications may share `dir`.
fn rename_images(dir: &Path, application: &str) -> std::io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let image = name.strip_suffix(".sig").unwrap_or(&name);
        if is_image_name(image) && application_of(image) == Some(application) {
            fs::rename(dir.join(&name), dir.join(format!("{REMOVED_IMAGE_PREFIX}{name}")))?;
        }
    }
    Ok(())
}

/// A child process deletes the files, because large images would block the event loop for seconds.
fn start_deletion(dir: &Path, application: &str) -> std::io::Result<Child> {
    rename_images(dir, application)?;
    let mut command = Command::new("/proc/self/exe");
    command.arg0(PROCESS_NAME).arg(DELETE_IMAGES_ARG).arg(dir);
    command.stdin(Stdio::null()).spawn()
}

/// Deletes the images in `dir` that `rename_images` has renamed.
pub fn delete_renamed_images(dir: &Path) {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with(REMOVED_IMAGE_PREFIX)
    }) {
        if let Err(e) = remove_tree(&entry.path()) {
            log::warn!("cannot delete {}: {e}; delete it by hand", entry.path().display());
        }
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;
    use verwalter_model::application::input::ApplicationSettings;

    use super::*;

    #[test]
    fn sandbox_files_wait_for_the_role_to_leave() {
        let dir = TestTempDir::new();
        let mut tracker = ApplicationRemovalTracker::open(&dir.0.join("removed.json"));
        let current = [("shop".to_string(), ApplicationSettings::default())].into();
        let mut inputs = DaemonToDistributionUpdate {
            local_roles: ["shop".into()].into(),
            ..DaemonToDistributionUpdate::default()
        };
        let start = MonotonicTime::ZERO;
        assert!(!tracker.prepare(&dir.0, &current, &inputs, start) && tracker.is_stopping("shop"));
        assert!(tracker.prepare(&dir.0, &current, &inputs, start + STOP_TIMEOUT));
        inputs.local_roles.clear();
        assert!(tracker.prepare(&dir.0, &current, &inputs, start));
        fs::write(dir.0.join("shop.yaml"), "application: [").unwrap();
        assert!(tracker.prepare(&dir.0, &current, &inputs, start) && !tracker.is_stopping("shop"));
    }

    #[test]
    fn only_the_images_of_the_application_are_deleted() {
        let dir = TestTempDir::new();
        let kept = ["blog.3f9a12c4d5e6", "shop.data", "shop.eu.3f9a12c4d5e6"];
        for name in kept.iter().chain(&["shop.3f9a12c4d5e6"]) {
            fs::create_dir_all(dir.0.join(name).join("bin")).unwrap();
        }
        fs::write(dir.0.join("shop.3f9a12c4d5e6.sig"), "").unwrap();
        rename_images(&dir.0, "shop").unwrap();
        delete_renamed_images(&dir.0);
        assert_eq!(fs::read_dir(&dir.0).unwrap().count(), kept.len());
        assert!(kept.iter().all(|name| dir.0.join(name).exists()));
    }
}
