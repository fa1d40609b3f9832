//! Installs a deployed configuration by replacing configuration directories on this node. The configuration
//! is transferred in the same format as an image.
//!
//! Each directory comes from the newest release that contains it and is signed by one of this node's owner
//! keys. The new directory is written next to the target and then swapped with the target atomically. The
//! previous directory is kept as `.NAME.former`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use nix::errno::Errno;
use nix::fcntl::{RenameFlags, renameat2};
use sys::calendar;
use sys::fs::{DirTreeCopyOptions, FileTimestamp, copy_tree};
use sys::path::ConfinedRootDir;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::distribution::accept::{DeployAcceptanceRules, check_replaceable};
use verwalter_model::distribution::ipc::RoleHealthLevel;
use verwalter_model::distribution::listing;
use verwalter_model::distribution::manifest::{CONFIGURATION, SignedReleaseManifest};
use verwalter_model::distribution::messages::ActiveAppVersionHealth;
use verwalter_model::distribution::sandbox::SandboxImageSettings;
use verwalter_model::distribution::sandbox_rules::{SANDBOXES_DIR, startup_fingerprints};

use super::releases::ReleaseManifestStore;
use super::revoked_keys::{KEYS_DIR, RevokedKeyList};
use super::{ImageStore, RETRY_INTERVAL, load_state, save_state};
use crate::distribution::store::sandbox_changes::PendingSandboxChanges;

/// Returns the position of the configuration directory `name` in the installation order.
///
/// Deploy keys and lithos sandbox files come first, because they grant permissions. The scheduler code comes
/// last, because it refers to the other directories.
fn install_order(name: &str) -> usize {
    match name {
        KEYS_DIR => 0,
        SANDBOXES_DIR => 1,
        "scheduler" => 3,
        _ => 2,
    }
}

/// Returns the release that provides each of this node's configuration directories, indexed by directory
/// name.
pub fn effective_releases(
    versions: &ReleaseManifestStore,
    rules: &DeployAcceptanceRules,
) -> BTreeMap<String, Rc<SignedReleaseManifest>> {
    let mut found = BTreeMap::new();
    for release in versions.for_application(CONFIGURATION) {
        let names = release.manifest.directories.iter();
        let unassigned: Vec<&String> = names
            .filter(|name| rules.directories().contains_key(*name) && !found.contains_key(*name))
            .collect();
        if !unassigned.is_empty() && rules.is_signed_by_owner(release) {
            found.extend(
                unassigned
                    .into_iter()
                    .map(|name| (name.clone(), Rc::clone(release))),
            );
        }
    }
    found
}

/// Installs received configuration directories and records their versions.
#[derive(Debug)]
pub struct ConfigInstaller {
    file: PathBuf,
    /// For each configuration directory, the signing time and version of the release that it was installed
    /// from. A directory is never replaced by an older release.
    installed: BTreeMap<String, (u64, String)>,
    /// The last installation error and the time of the next attempt.
    failure: Option<(String, MonotonicTime)>,
    pub sandbox_changes: PendingSandboxChanges,
}

impl ConfigInstaller {
    /// Creates an installer that persists its state in `file`.
    pub fn open(file: &Path) -> ConfigInstaller {
        ConfigInstaller {
            file: file.into(),
            installed: load_state(file),
            failure: None,
            sandbox_changes: PendingSandboxChanges::open(file.with_file_name("restarts.json")),
        }
    }

    fn pending_directories<'a>(
        &self,
        store: &'a ImageStore,
    ) -> Vec<(&'a String, &'a Rc<SignedReleaseManifest>)> {
        let is_newer = |(name, release): &(&String, &Rc<SignedReleaseManifest>)| {
            let installed = self.installed.get(*name);
            installed.is_none_or(|(signed, version)| (*signed, &**version) < release.recency())
        };
        let mut due: Vec<_> = store.effective_config.iter().filter(is_newer).collect();
        due.sort_by_key(|(name, _)| install_order(name));
        due
    }

    /// Installs newly deployed configuration directories once all of them are downloaded. Returns whether an
    /// installation was attempted.
    ///
    /// `may_replace_sandboxes` receives the directory with the new sandbox files. While it returns `false`,
    /// only the deploy keys are installed.
    pub fn install_pending(
        &mut self,
        store: &ImageStore,
        rules: &DeployAcceptanceRules,
        revoked_keys: &mut RevokedKeyList,
        now: MonotonicTime,
        mut may_replace_sandboxes: impl FnMut(&Path) -> bool,
    ) -> bool {
        self.failure.take_if(|(_, retry_at)| *retry_at <= now);
        let due = self.pending_directories(store);
        let is_downloaded = |(_, release): &(&String, &Rc<SignedReleaseManifest>)| {
            store.path(&release.image().name).is_some()
        };
        if self.failure.is_some() || due.is_empty() || !due.iter().all(is_downloaded) {
            return false;
        }
        let is_ready = |(name, release): &(&String, &Rc<SignedReleaseManifest>)| {
            let received = store.path(&release.image().name).unwrap_or_default();
            *name != SANDBOXES_DIR || may_replace_sandboxes(&received.join(name))
        };
        let due: Vec<_> = due.into_iter().take_while(is_ready).collect();
        if due.is_empty() {
            return false;
        }
        let sandboxes = rules.directories().get(SANDBOXES_DIR);
        let fingerprints = || sandboxes.map(|dir| startup_fingerprints(dir)).unwrap_or_default();
        let before = fingerprints();
        let done = due.into_iter().try_for_each(|(name, release)| {
            install(store, rules, revoked_keys, name, release)
                .map_err(|error| format!("configuration {name}: {error}"))?;
            self.installed.insert(
                name.clone(),
                (release.manifest.signed_at_secs, release.manifest.version.clone()),
            );
            save_state(&self.file, &self.installed)
        });
        self.sandbox_changes
            .record(&before, &fingerprints(), UnixTime::now());
        self.failure = done.err().map(|error| (error, now + RETRY_INTERVAL));
        true
    }

    /// Returns the newest configuration version known to this node and its installation state.
    pub fn status(&self, store: &ImageStore) -> Option<ActiveAppVersionHealth> {
        let version = store
            .releases
            .for_application(CONFIGURATION)
            .first()?
            .manifest
            .version
            .clone();
        let state = match &self.failure {
            Some((error, _)) => RoleHealthLevel::Failing(vec![error.clone()]),
            None if self.pending_directories(store).is_empty() => RoleHealthLevel::Running,
            None => RoleHealthLevel::Starting,
        };
        Some(ActiveAppVersionHealth {
            version,
            state,
            ..ActiveAppVersionHealth::default()
        })
    }

    /// Returns whether any deployment has provided this node's sandbox files.
    pub fn has_installed_sandboxes(&self) -> bool {
        self.installed.contains_key(SANDBOXES_DIR)
    }

    /// Returns the error of the last failed installation.
    pub fn error(&self) -> Option<&String> {
        self.failure.as_ref().map(|(error, _)| error)
    }

    /// Returns the time at which a failed installation is retried.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.failure.as_ref().map(|(_, retry_at)| *retry_at)
    }
}

fn install(
    store: &ImageStore,
    rules: &DeployAcceptanceRules,
    revoked_keys: &mut RevokedKeyList,
    name: &str,
    release: &SignedReleaseManifest,
) -> Result<(), String> {
    let image = release.image();
    let found = store.path(&image.name).zip(rules.directories().get(name));
    let ((from, target), layout) = found.zip(store.indexes.get(image)).ok_or(
        "cannot install the configuration because part of it is missing on this node; if this persists, send \
         it again with `verwalter deploy --configuration DIR`",
    )?;
    let sandboxes = SandboxImageSettings::names()
        .into_iter()
        .filter_map(|name| SandboxImageSettings::read(&name).ok());
    let images: Vec<PathBuf> = sandboxes.map(|sandbox| sandbox.image_dir).collect();
    check_replaceable(name, target, images.iter().map(PathBuf::as_path))?;
    let expected = listing::from_layout(&layout, name.as_ref());
    if listing::from_directory(&from.join(name))?.as_ref() != Some(&expected) {
        // The received configuration was modified on disk. Delete it, so that it is downloaded again.
        let _ = sys::fs::remove_tree(&from);
        return Err(format!(
            "{} was modified on disk after it was received; verwalter discards it and fetches it again, so \
             no action is needed unless this repeats",
            from.display()
        ));
    }
    if listing::from_directory(target).ok().flatten() == Some(expected) {
        return Ok(());
    }
    let replaced = if name == KEYS_DIR {
        let revocations = revoked_keys.revocations_by(&from.join(name), release.manifest.signed_at_secs);
        let replaced = replace_directory(&from, name, target, |new| revoked_keys.delete_revoked_files(new));
        // The keys are revoked even if the disk has no space for the new directory.
        revoked_keys.merge(&revocations);
        replaced
    } else {
        replace_directory(&from, name, target, |_| Ok(()))
    };
    replaced.map_err(|e| format!("cannot replace {}: {e}", target.display()))?;
    log::info!(
        "replaced {} with the configuration deployed as {}",
        target.display(),
        release.manifest.version
    );
    Ok(())
}

/// `adjust` receives the new directory before it takes the place of `target`.
fn replace_directory(
    from: &Path,
    name: &str,
    target: &Path,
    adjust: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let (parent_path, dir_name) = target
        .parent()
        .zip(target.file_name())
        .ok_or(io::ErrorKind::InvalidInput)?;
    std::fs::create_dir_all(parent_path)?;
    let (parent, dir) = (
        ConfinedRootDir::open(parent_path)?,
        std::fs::File::open(parent_path)?,
    );
    let [new, previous] = ["new", "former"].map(|end| format!(".{}.{end}", dir_name.to_string_lossy()));
    parent.remove_all(&new)?;
    // Give the installed files the current time as their modification time, because other programs use that
    // time to detect changed files.
    let times = Some(FileTimestamp {
        sec: calendar::now(),
        nsec: 0,
    });
    copy_tree(
        &ConfinedRootDir::open(from)?,
        name,
        &parent,
        &new,
        &DirTreeCopyOptions {
            times,
            ..DirTreeCopyOptions::default()
        },
    )?;
    adjust(&parent_path.join(&new))?;
    nix::unistd::syncfs(&dir)?;
    parent.remove_all(&previous)?;
    match renameat2(&dir, &*new, &dir, dir_name, RenameFlags::RENAME_EXCHANGE) {
        Ok(()) => parent.rename(&new, &previous)?,
        Err(Errno::ENOENT) => parent.rename(&new, dir_name)?,
        // The file system does not support `RENAME_EXCHANGE`, so the directory is briefly missing.
        Err(Errno::EINVAL | Errno::ENOSYS) => {
            parent.rename(dir_name, &previous)?;
            parent.rename(&new, dir_name)?;
        }
        Err(e) => return Err(e.into()),
    }
    dir.sync_all()
}
