//! Keeps the exported base image of a container between deployments. `deploy` does not visit its files unless
//! its layers have changed. The top images are written again for each deployment.
//!
//! ```text
//! .roots/NAME.HASH/export.APP/root      the base image; most files are hard links to the layers
//! .roots/NAME.HASH/export.APP/key       the inputs of `root`, as JSON; missing while `root` is being changed
//! .roots/NAME.HASH/export.APP/digests   the digest cache of `verwalter deploy`
//! .roots/NAME.HASH/export.APP/summary   the image ID, which `verwalter deploy` deletes if `root` does not match
//! .roots/NAME.HASH/export.APP/summary.times   the file times that `verwalter deploy` chose for that ID
//! .roots/NAME.HASH/export.APP.lock      locked for the whole deployment
//! ```
//!
//! The export is inside an image's directory, so it is removed with that image. The deployment of another
//! version moves the export into the directory of that version.
//!
//! The whole base image is exported again after the workstation has rebooted.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use common::application::command_data::LocalBaseImage;
use common::image::digest_cache::FileDigestCache;
use common::image::{content_times, limits};
use serde_derive::{Deserialize, Serialize};
use sys::fs::{FileLock, lock};
use sys::path::ConfinedRootDir;
use sys::proc::boot_id;
use vagga_base::ids::ContainerIdMaps;
use vagga_project::config::version::CURRENT_VERSION;
use vagga_project::images::build::spare::{EXPORT_PREFIX, images_and_spares};
use vagga_project::images::layers::BuildLayerFingerprint;
use vagga_project::storage::lock::lock_path;
use vagga_project::storage::{ContainerImage, ProjectStorage, is_real_dir, metadata};

use super::export_sync::{self, ExportedDirFingerprints};
use super::image_split::SplitImage;
use super::times;

const ROOT_DIR: &str = "root";
const KEY_FILE: &str = "key";
const DIGESTS_FILE: &str = "digests";
const SUMMARY_FILE: &str = "summary";

/// The directory that holds the export of one image for one application.
pub struct CachedImageExport {
    dir: PathBuf,
    /// The temporary directory that contains the top images.
    top_images: PathBuf,
    layer_cache_dir: PathBuf,
    _lock: Option<FileLock>,
}

/// The contents of the file `key`.
#[derive(Serialize, Deserialize)]
struct CachedExportInputs {
    /// The export is discarded if this description of its settings changes.
    settings: String,
    /// Identifies the layers of the base image and the paths that it omits.
    contents: String,
    directories: ExportedDirFingerprints,
    /// Reveals manual edits of the export before it is updated.
    files: BuildLayerFingerprint,
}

impl CachedImageExport {
    /// Locks the kept export. Uses the directory `temporary` instead if another deployment holds the lock, or
    /// if the image's directory is not writable.
    pub fn open(
        storage: &ProjectStorage,
        image: &ContainerImage,
        ids: &ContainerIdMaps,
        application: &str,
        temporary: PathBuf,
    ) -> CachedImageExport {
        let name = format!("{EXPORT_PREFIX}{application}");
        let kept = image.dir.join(&name);
        let try_lock = |export: &Path| lock(&lock_path(export), true, false).ok().flatten();
        let take_from = |other_image: &PathBuf| {
            let export = other_image.join(&name);
            is_real_dir(&export)
                && metadata::same_maps(other_image, ids).unwrap_or(false)
                && try_lock(&export).is_some_and(|_lock| std::fs::rename(&export, &kept).is_ok())
        };
        let lock = try_lock(&kept).filter(|_| {
            is_real_dir(&kept)
                || images_and_spares(storage, &image.name).iter().any(take_from)
                || std::fs::create_dir(&kept).is_ok()
        });
        CachedImageExport {
            top_images: temporary.join("top"),
            dir: if lock.is_some() { kept } else { temporary },
            layer_cache_dir: storage.layers(),
            _lock: lock,
        }
    }

    /// Returns the entry of `base_images` in the release file.
    pub fn base_image_entry(&self, epoch: i64) -> LocalBaseImage {
        LocalBaseImage {
            path: self.dir.join(ROOT_DIR),
            digest_cache: self.dir.join(DIGESTS_FILE),
            summary: self.dir.join(SUMMARY_FILE),
            generated_since: Some(content_times::earliest(epoch)),
            fixed_times: Some(times::fixed_times(epoch)),
        }
    }

    pub fn top_image(&self, key: &str) -> PathBuf {
        self.top_images.join(key)
    }

    /// Exports `image`, and calls `add_files` with the top image of each of `keys`. Runs as the container's root user.
    pub(crate) fn update(
        &self,
        image: &ContainerImage,
        epoch: i64,
        keys: &BTreeSet<&str>,
        add_files: &dyn Fn(&str, &SplitImage, &ConfinedRootDir) -> io::Result<()>,
    ) -> io::Result<()> {
        let split = SplitImage::open(image, &self.layer_cache_dir)?;
        let mut omitted = BTreeSet::new();
        for key in keys {
            std::fs::create_dir_all(self.top_image(key))?;
            let top = ConfinedRootDir::open(self.top_image(key))?;
            omitted = split.write_top_layers(&top)?;
            add_files(key, &split, &top)?;
        }
        self.update_base(image, &split, &omitted, epoch)
    }

    fn update_base(
        &self,
        image: &ContainerImage,
        split: &SplitImage,
        omitted: &BTreeSet<PathBuf>,
        epoch: i64,
    ) -> io::Result<()> {
        let dir = ConfinedRootDir::open(&self.dir)?;
        // The export is not flushed to disk, so a power failure may have truncated its files.
        let settings = format!("{CURRENT_VERSION} {epoch} {}", boot_id());
        let layer_ids = Vec::from_iter(split.base_layers.iter().map(|layer| &layer.id));
        let contents = serde_json::json!([
            layer_ids,
            Vec::from_iter(omitted.iter().map(|path| path.as_os_str().as_encoded_bytes()))
        ])
        .to_string();
        let previous = dir
            .open_read(KEY_FILE)
            .and_then(io::read_to_string)
            .unwrap_or_default();
        // Without a summary, the files of the previous export cannot be trusted.
        let previous = serde_json::from_str::<CachedExportInputs>(&previous)
            .ok()
            .filter(|old| {
                old.settings == settings && dir.exists(SUMMARY_FILE) && is_real_dir(&self.dir.join(ROOT_DIR))
            });
        if previous.as_ref().is_some_and(|old| old.contents == contents) {
            return Ok(());
        }
        if split.may_exceed_limits() {
            limits::check(&ConfinedRootDir::open(image.root())?)?;
        }
        split.verify(&split.base_layers)?;
        dir.remove_all(KEY_FILE)?;
        dir.remove_all(SUMMARY_FILE)?;
        let sync = |up_to_date: &ExportedDirFingerprints| {
            export_sync::sync(
                &split.base_layers,
                omitted,
                &dir.subroot(ROOT_DIR)?,
                epoch,
                up_to_date,
            )
        };
        let fingerprint = || BuildLayerFingerprint::compute(&dir.subroot(ROOT_DIR)?);
        let previous = previous.filter(|old| fingerprint().is_ok_and(|files| files == old.files));
        let updated = previous.and_then(|previous| {
            sync(&previous.directories)
                .inspect_err(|e| log::info!("cannot update the previous export: {e}"))
                .ok()
        });
        let directories = match updated {
            Some(directories) => {
                // A rebuild links unchanged files into its new layers. Without this, `verwalter deploy` would read them.
                let (digests, root) = (self.dir.join(DIGESTS_FILE), dir.subroot(ROOT_DIR)?);
                if let Err(e) = FileDigestCache::keep_relinked_files(&digests, &root) {
                    log::info!("cannot update {digests:?}: {e}");
                }
                directories
            }
            None => {
                dir.remove_all(ROOT_DIR)?;
                dir.mkdir(ROOT_DIR, 0o755)?;
                sync(&BTreeSet::new())?
            }
        };
        times::set_times_of_copies(&dir.subroot(ROOT_DIR)?, epoch)?;
        let inputs = serde_json::to_vec(&CachedExportInputs {
            settings,
            contents,
            directories,
            files: fingerprint()?,
        })?;
        dir.create_new(KEY_FILE, 0o644)?.write_all(&inputs)
    }
}
