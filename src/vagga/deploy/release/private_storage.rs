//! The lifetime of the storage in which a deployment builds with production secrets.
//!
//! A child process removes the storage when the deployment ends, because a signal can end vagga at any time. The layers
//! stay, encrypted with the application's fingerprint key. Only a node has that key, and refuses it to a revoked deploy key.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use common::secrets::SecretFingerprints;
use sys::fs::{FileLock, lock};
use sys::process::{self, ChildWaitOptions, ForkParentOrChild, NamespaceFlags};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::digest::hash_strings;
use vagga_base::{ids, platform, sandbox};
use vagga_project::images::clean::remove_trees;
use vagga_project::images::layers::encrypted;
use vagga_project::storage::ProjectStorage;
use vagga_project::storage::lock::lock_path;
use vagga_project::storage::private::ENCRYPTED_DIR;

pub struct PrivateBuildStorage {
    pub storage: ProjectStorage,
    /// The directory with the encrypted layers.
    cache: PathBuf,
    key: String,
    _remover: Remover,
    _lock: FileLock,
}

impl PrivateBuildStorage {
    /// Creates the storage with the layers of the previous deployment to `application`.
    pub fn open(
        public: &ProjectStorage,
        project: &Path,
        application: &str,
        fingerprints: &SecretFingerprints,
    ) -> Result<Self, VaggaError> {
        let newest_key = fingerprints.newest_key().ok_or_else(|| {
            VaggaError::new("the nodes have no secrets key").with_hint("run `verwalter setup` to install it")
        })?;
        let storage = public.open_private(project)?;
        let caches = storage
            .base
            .with_file_name(ENCRYPTED_DIR)
            .join(application)
            .join(platform::target());
        let cache_of = |key: &String| {
            let key = format!("layer cache:{key}");
            let name = format!("{:.16}", hash_strings::<sha2::Sha256>(["name", &key]));
            (caches.join(name), key)
        };
        let (cache, key) = cache_of(newest_key);
        let all_caches = fingerprints
            .key
            .iter()
            .chain(&fingerprints.later_keys)
            .map(cache_of);
        let previous = all_caches.rev().find(|(dir, _)| dir.exists());
        // A killed deployment has left its storage.
        let mut leftovers = directories_beside(&storage.base);
        leftovers.retain(|dir| {
            !dir.ends_with(ENCRYPTED_DIR) && matches!(lock(&lock_path(dir), true, false), Ok(Some(_)))
        });
        remove_with_locks(&leftovers)?;
        let private = PrivateBuildStorage {
            _lock: storage.lock_build(&storage.base, true)?,
            _remover: Remover::start(&storage.base).with_action("start a process")?,
            storage,
            cache,
            key,
        };
        let storage = &private.storage;
        for dir in [&storage.base, &storage.cache, &storage.layers()] {
            storage.create_dir(dir)?;
        }
        fs::create_dir_all(&private.cache).with_path("create", &private.cache)?;
        if let Some((cache, key)) = previous {
            private.convert("decrypt", || encrypted::restore(&cache, storage, &key))?;
        }
        // `save_layers` moves the layers of a retired key to the new cache.
        let mut retired = directories_beside(&private.cache);
        retired.retain(|dir| *dir != private.cache);
        remove_trees(&retired)?;
        Ok(private)
    }

    /// Keeps the layers for the next deployment. `is_complete` is false after a failed build.
    pub fn save_layers(&self, is_complete: bool) -> Result<(), VaggaError> {
        self.convert("encrypt", || {
            encrypted::save(&self.storage, &self.cache, &self.key, is_complete)
        })
    }

    /// Runs `work` with access to the files of all container users. Its failure only causes a rebuild.
    fn convert(&self, verb: &str, work: impl FnOnce() -> io::Result<()>) -> Result<(), VaggaError> {
        let logged = || {
            if let Err(e) = work() {
                log::warn!(
                    "cannot {verb} the layers in {:?}: {e}; their build steps will run again",
                    self.cache
                );
            }
            0
        };
        sandbox::run(&ids::maximal_maps()?, logged).map(drop)
    }
}

/// Returns the directories in the parent of `path`, without symlinks.
fn directories_beside(path: &Path) -> Vec<PathBuf> {
    let entries = path
        .parent()
        .into_iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    directories.map(|entry| entry.path()).collect()
}

fn remove_with_locks(directories: &[PathBuf]) -> Result<(), VaggaError> {
    remove_trees(&Vec::from_iter(
        directories.iter().flat_map(|dir| [dir.clone(), lock_path(dir)]),
    ))
}

/// A child process that removes a directory when this value is dropped, or when vagga and its workers have exited.
struct Remover {
    pid: i32,
    trigger: File,
}

impl Remover {
    fn start(dir: &Path) -> io::Result<Remover> {
        let (receiver, trigger) = process::pipe()?;
        if let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty())? {
            return Ok(Remover {
                pid: child.pid,
                trigger: trigger.into(),
            });
        }
        sandbox::hold_termination_signals();
        drop(trigger);
        let _ = File::from(receiver).read_exact(&mut [0]);
        if let Err(e) = remove_with_locks(&[dir.into()]) {
            log::error!("production secrets remain in {dir:?}: {e}");
        }
        process::exit_now(0)
    }
}

impl Drop for Remover {
    fn drop(&mut self) {
        // A background upload may have inherited the pipe, so closing it is not enough.
        let _ = self.trigger.write_all(&[0]);
        let _ = process::wait(Some(self.pid), ChildWaitOptions::default());
    }
}
