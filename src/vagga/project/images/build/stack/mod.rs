//! Mounts a build's root filesystem as an overlay. The lower directories are the layers of the completed
//! steps, and the upper directory receives the changes of the next step. Committed layers must never be
//! written to.
//!
//! Each build has a private working directory, called the draft directory. It contains:
//!
//! * `root`, the mount point of the overlay.
//! * `stage`, which holds the mounts for `/work` and `/run` so that they survive remounts of the overlay.
//! * One numbered subdirectory per upper directory. Each later becomes a layer.

mod image_root;
mod large_files;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use sys::fs::FileStatMetadata;
use sys::mount;
use sys::path::ConfinedRootDir;

use super::finish::STANDARD_DIRS;
use super::incremental_copy::tolerates_hard_links;
use super::job::ContainerBuildJob;
use super::reproducibility;
use super::snapshot::{self, BuildStateSnapshot};
use crate::config::{SetupStep, VaggaContainerConfig, VaggaProject};
use crate::images::layers::{
    self, BuildLayerCache, BuildLayerCacheKey, BuildLayerFingerprint, BuildLayerId, BuildLayerMetadata,
    BuildLayerStagingDir, CommonLayerKeyFields, DIFF_DIR, LayerCacheKeyChain, LayerImporter, image_layers,
};
use crate::images::version::ContainerVersionHasher;
use crate::storage::{ContainerImage, metadata};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::ids::ContainerIdMaps;

/// Maximum number of layers in one overlayfs. If a build has more, all its layers are merged into one. The
/// kernel allows 500, but the mount options must fit in a memory page.
const MAX_LAYERS: usize = 64;

/// A larger base image keeps its visible hard links. Its copy would cost every project much time and space, although
/// builds rarely compress the files of a base image.
const MAX_UNSHARED_BASE_BYTES: u64 = 256 << 20;

/// The title of an image's bottom layer, which contains only directories such as `/dev`, `/proc` and `/tmp`.
/// The title is stored in the layer cache and shown to users.
const SKELETON_LAYER_TITLE: &str = "empty root";

/// The open lower layers of an overlay, from bottom to top.
pub(super) type OverlayLowerLayerFds = Vec<(BuildLayerId, ConfinedRootDir)>;

/// The overlay layers that form the root filesystem of a build.
#[derive(Debug)]
pub(super) struct BuildOverlayLayerStack {
    store: BuildLayerCache,
    importer: LayerImporter,
    draft: BuildLayerStagingDir,
    chain: LayerCacheKeyChain,
    /// The name of each other container that the build steps refer to, and an identifier of the build that
    /// produced its image.
    images: Vec<(String, String)>,
    container: String,
    /// Whether layers that are already in the cache are rebuilt and replaced instead of reused.
    replace_existing: bool,
    /// The layers below the upper directory, from bottom to top.
    lower_layers: Vec<(BuildLayerId, ConfinedRootDir)>,
    /// Cache keys of the layers that the build used but that are omitted from the image, such as layers with
    /// build-time packages.
    dropped_keys: Vec<String>,
    /// Sequence number of the current upper directory.
    upper_number: u32,
    /// Metadata of the overlayfs upper directory at the time that it was created, or `None` if there is no
    /// upper directory with uncommitted changes.
    upper: Option<FileStatMetadata>,
    /// Number of completed steps. The lower layers hold the result of these steps.
    pub steps_done: usize,
    /// The latest modification time that files in a layer may have, in Unix seconds. Later times are set to
    /// this value to make the build reproducible.
    epoch: i64,
    /// Modification times up to this value, in Unix seconds, are kept even if they are later than `epoch`.
    /// This protects files copied with `preserve-times`.
    pub newest_preserved_time: i64,
    /// Whether new layers may be stored in the layer cache. This becomes `false` once the inputs of a step
    /// cannot be determined, because the cache keys are then unreliable.
    pub cacheable: bool,
    /// Whether the remaining steps run programs that could see the hard links between layers and images.
    hides_links: bool,
    /// The copy that is mounted instead of each layer, or `None` if the layer needs none.
    unshared: BTreeMap<BuildLayerId, Option<ConfinedRootDir>>,
    /// The digest and the metadata of each large file that was copied into the upper directory, by path.
    large_files: BTreeMap<String, (String, FileStatMetadata)>,
}

impl BuildOverlayLayerStack {
    /// Creates the layer stack for a build. It starts with the cached layers of as many build steps as
    /// possible, or with an empty root filesystem if none are cached. Does not mount anything.
    ///
    /// Fails if the layer cache cannot be used.
    pub fn begin(
        job: &ContainerBuildJob,
    ) -> Result<(BuildOverlayLayerStack, Option<BuildStateSnapshot>), VaggaError> {
        let dir = job.storage.layers();
        job.storage
            .create_dir(&dir)
            .map_err(|e| VaggaError::new(e.message))?;
        let mut store = BuildLayerCache::open(&dir).with_path("open the layer cache in", &dir)?;
        let verified = job.spare.as_ref().and_then(|spare| spare.verified_layers());
        store.recently_verified = verified.unwrap_or_default().to_vec();
        let draft = store
            .create_staging_dir()
            .with_path("create a directory in", &dir)?;
        let images = dependency_build_ids(job);
        let context = CommonLayerKeyFields {
            ids: job.ids,
            settings: &job.project.settings,
            images: &images,
            image_pins: &job.project.image_pins,
        };
        let mut stack = BuildOverlayLayerStack {
            chain: LayerCacheKeyChain::new(context, job.name, job.config, &job.step_digests),
            images: images.clone(),
            store,
            importer: LayerImporter::new(job.storage),
            draft,
            container: job.name.to_string(),
            replace_existing: job.force,
            lower_layers: Vec::new(),
            dropped_keys: Vec::new(),
            upper_number: 0,
            upper: None,
            steps_done: 0,
            newest_preserved_time: 0,
            epoch: job.project.settings.source_date_epoch,
            cacheable: true,
            hides_links: false,
            unshared: BTreeMap::new(),
            large_files: BTreeMap::new(),
        };
        let state = stack.resume_from_cache(steps_to_skip(job), &job.rebuilt_layers);
        if state.is_none() {
            stack
                .create_skeleton_layer()
                .with_path("create a layer in", &dir)?;
        }
        stack.hides_links = !job
            .config
            .setup
            .iter()
            .skip(stack.steps_done)
            .all(tolerates_hard_links)
            && layers::copy_method(&stack.draft.root) == sys::fs::FileCopyMethod::HardLink;
        Ok((stack, state))
    }

    /// Loads the cached layers for as many build steps as possible, but for at most `max_steps` steps.
    /// Returns the builder state that was saved after the last of those steps. A build that replaces existing
    /// layers uses only the keys in `rebuilt`.
    fn resume_from_cache(
        &mut self,
        max_steps: usize,
        rebuilt: &BTreeSet<String>,
    ) -> Option<BuildStateSnapshot> {
        for done in (0..self.chain.steps.len().min(max_steps.saturating_add(1))).rev() {
            let key = self.chain.steps.get(done)?.as_str();
            if self.replace_existing && !rebuilt.contains(key) {
                continue;
            }
            let is_imported = self.importer.import(key, &mut self.store, &self.draft);
            let Some(marker) = self.store.load(key) else {
                continue;
            };
            let Some(state) = marker.state.as_ref().and_then(snapshot::parse) else {
                continue;
            };
            let Some(lower_layers) = self.open(&marker.stack()) else {
                continue;
            };
            self.lower_layers = lower_layers;
            self.steps_done = done;
            for key in self.chain.steps.iter().take(done + 1).rev() {
                if is_imported {
                    // The steps that changed no files are not among the lower layers.
                    self.importer.import(key.as_str(), &mut self.store, &self.draft);
                }
                self.store.touch(key.as_str());
            }
            return Some(state);
        }
        None
    }

    /// Opens the layers `ids`. Returns `None` if any of them is missing or modified.
    fn open(&self, ids: &[BuildLayerId]) -> Option<Vec<(BuildLayerId, ConfinedRootDir)>> {
        let opened = ids
            .iter()
            .map(|id| Some((id.clone(), self.store.open_verified(id)?)));
        let all: Vec<_> = opened.collect::<Option<_>>()?;
        // Update the layers' last-use times from top to bottom, so that no layer expires from the cache
        // before the layers on top of it.
        ids.iter().rev().for_each(|id| self.store.touch(&id.key));
        Some(all)
    }

    /// Creates the bottom layer, which contains only the directories that every image has, such as `/dev`,
    /// `/proc` and `/tmp`.
    fn create_skeleton_layer(&mut self) -> io::Result<()> {
        let part = self.create_upper_dir()?;
        let root = part.subroot(DIFF_DIR)?;
        create_standard_directories(&root)?;
        super::host_environment::write_resolver(&root, &mut |_| ())?;
        let key = self.chain.steps.first().cloned();
        match key {
            Some(key) => self.store_layer(&key, SKELETON_LAYER_TITLE, None, false),
            None => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Looks up the cached layer with the key `key`, which holds distribution packages that a build step
    /// needs, such as a compiler. Returns the build state saved with that layer, and that layer together with
    /// all layers below it. Returns `None` if this build must not reuse cached layers.
    pub fn find_tools(
        &mut self,
        key: &BuildLayerCacheKey,
    ) -> Option<(serde_json::Value, OverlayLowerLayerFds)> {
        if self.replace_existing {
            return None;
        }
        self.importer.import(key.as_str(), &mut self.store, &self.draft);
        let marker = self.store.load(key.as_str())?;
        let lower_layers = self.open(&marker.stack())?;
        Some((marker.state?, lower_layers))
    }

    /// Removes the layers that hold only build-time packages, such as compilers, from the stack. `tools`
    /// holds the cache keys of those layers. The overlay must be unmounted.
    ///
    /// The function goes through the layers from the top down and skips those that do not modify the package
    /// database file `database`. It stops at the first remaining layer that must be kept. A layer must be
    /// kept if it is not in `tools`, or if it contains `persistent_file`, a file that has to stay in the
    /// image.
    pub fn drop_tool_layers(&mut self, tools: &BTreeSet<String>, database: &str, persistent_file: &str) {
        let mut to_drop = Vec::new();
        for (index, (id, root)) in self.lower_layers.iter().enumerate().rev() {
            if !root.exists(database) {
                continue;
            }
            if !tools.contains(&id.key) || root.exists(persistent_file) {
                break;
            }
            to_drop.push(index);
        }
        for index in to_drop {
            self.dropped_keys.push(self.lower_layers.remove(index).0.key);
        }
    }

    /// Replaces all lower layers. The overlay must be unmounted.
    pub fn set_lower_layers(&mut self, lower_layers: OverlayLowerLayerFds) {
        self.lower_layers = lower_layers;
    }

    /// Mounts the overlay with a new, empty upper directory.
    pub fn mount(&mut self) -> io::Result<ConfinedRootDir> {
        for (index, (id, _)) in self.lower_layers.iter().enumerate() {
            if self.hides_links && !self.unshared.contains_key(id) {
                let copy = self.open_unshared(index, id)?;
                self.unshared.insert(id.clone(), copy);
            }
        }
        let part = self.create_upper_dir()?;
        let upper = part.subroot(DIFF_DIR)?;
        if let Some((_, top)) = self.lower_layers.last() {
            copy_mode_and_owner(&upper, &top.stat("/")?)?;
        }
        self.upper = Some(upper.stat("/")?);
        self.mount_current_upper_dir()
    }

    /// Opens or creates the copy of the layer `id`, which has the position `index` in its stack.
    fn open_unshared(&self, index: usize, id: &BuildLayerId) -> io::Result<Option<ConfinedRootDir>> {
        // The base image follows the skeleton layer.
        let max_bytes = if index == 1 {
            MAX_UNSHARED_BASE_BYTES
        } else {
            u64::MAX
        };
        self.store.open_unshared(id, max_bytes)
    }

    /// Mounts the overlay with the existing upper directory.
    pub fn mount_current_upper_dir(&self) -> io::Result<ConfinedRootDir> {
        let (part, upper) = (self.draft.root.subroot(self.upper_dir_name())?, self.changes()?);
        // The work directory of a volatile overlay cannot be used twice.
        part.remove_all("work")?;
        part.mkdir("work", 0o700)?;
        let work = part.subroot("work")?;
        let lower: Vec<_> = self
            .lower_layers
            .iter()
            .rev()
            .map(|(id, root)| {
                self.unshared
                    .get(id)
                    .and_then(Option::as_ref)
                    .unwrap_or(root)
                    .as_fd()
            })
            .collect();
        let draft = &self.draft.root;
        match draft.mkdir("root", 0o755) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
        mount::overlay_volatile(draft, "root", &lower, upper.as_fd(), work.as_fd())?;
        let root = draft.subroot("root")?;
        create_missing_directories(&root)?;
        Ok(root)
    }

    /// Unmounts the overlay, which must have no submounts left.
    pub fn unmount(&self) -> io::Result<()> {
        mount::umount(&self.draft.root, "root")
    }

    /// Creates a directory outside the overlay, and mounts the project (`work`) and a tmpfs (`run`) in it.
    /// These mounts survive remounts of the overlay. Call this once per build.
    pub fn make_stage(&self, project: &Path) -> Result<(), VaggaError> {
        for dir in ["stage", "stage/work", "stage/run"] {
            let created = self.draft.root.mkdir(dir, 0o755);
            created.with_path("create directory", self.draft.root.path().join(dir))?;
        }
        super::mounts::stage(&self.stage()?, project)
    }

    /// Opens the directory outside the overlay in which the project (`work`) and a tmpfs (`run`) stay mounted
    /// for the whole build.
    pub fn stage(&self) -> Result<ConfinedRootDir, VaggaError> {
        self.draft
            .root
            .subroot("stage")
            .with_path("open", self.draft.root.path())
    }

    /// Opens the overlayfs upper directory, which contains the file changes since the last layer was
    /// committed.
    pub fn changes(&self) -> io::Result<ConfinedRootDir> {
        self.draft.root.subroot(self.upper_dir_name().join(DIFF_DIR))
    }

    /// Returns whether the upper directory is unchanged since it was created.
    pub fn is_untouched(&self) -> io::Result<bool> {
        let upper = self.changes()?;
        let now = upper.stat("/")?;
        let same = |old: &FileStatMetadata| (old.mode, old.uid, old.gid) == (now.mode, now.uid, now.gid);
        Ok(self.upper.as_ref().is_some_and(same) && upper.read_dir("/")?.is_empty())
    }

    /// Returns whether the root filesystem is still empty, apart from the directories that every image has,
    /// such as `/dev`, `/proc` and `/tmp`.
    pub fn is_bare(&self) -> io::Result<bool> {
        let only_skeleton = self.lower_layers.len() == 1
            && self.lower_layers.first().map(|(id, _)| id.key.as_str())
                == self.chain.steps.first().map(BuildLayerCacheKey::as_str);
        Ok(only_skeleton && self.is_untouched()?)
    }

    /// Replaces the lower layers with the layers of `image`. Returns `false` without changing anything if the
    /// image has no layers or uses different UID and GID maps.
    pub fn rebase(&mut self, image: &ContainerImage, job_ids: &ContainerIdMaps) -> bool {
        if !metadata::same_maps(&image.dir, job_ids).unwrap_or(false) {
            return false;
        }
        let Some(lower_layers) = image_layers::stack(&image.dir).and_then(|ids| self.open(&ids)) else {
            return false;
        };
        self.lower_layers = lower_layers;
        true
    }

    /// Recomputes the cache key of the layer for build step `n`. Call this when `after`, the container's
    /// version hash up to that step, has become known or has changed.
    pub fn update_step_key(
        &mut self,
        (ids, project): (&ContainerIdMaps, &VaggaProject),
        container: &VaggaContainerConfig,
        (n, step): (usize, &SetupStep),
        after: &ContainerVersionHasher,
    ) {
        self.chain.steps.truncate(n + 1);
        let context = CommonLayerKeyFields {
            ids,
            settings: &project.settings,
            images: &self.images,
            image_pins: &project.image_pins,
        };
        self.chain
            .extend(context, &self.container, container, step, after);
    }

    /// Returns the cache key of the layer that results from the first `done` build steps.
    pub fn key(&self, done: usize) -> Option<BuildLayerCacheKey> {
        self.chain.steps.get(done).cloned()
    }

    /// Records in the layer cache that a step changed no files.
    pub fn record_empty_step(
        &mut self,
        key: &BuildLayerCacheKey,
        title: &str,
        state: Option<serde_json::Value>,
    ) -> io::Result<()> {
        let name = format!("record-{}", self.steps_done);
        self.draft.root.mkdir(&name, 0o755)?;
        let marker = self.marker(key, title, None, state);
        self.store
            .commit(&self.draft, &name, &marker, self.replace_existing)
            .map(drop)
    }

    /// Commits the upper directory as a new top layer. The overlay must be unmounted.
    pub fn commit(
        &mut self,
        key: &BuildLayerCacheKey,
        title: &str,
        state: Option<serde_json::Value>,
    ) -> io::Result<()> {
        self.store_layer(key, title, state, self.replace_existing)?;
        if self.lower_layers.len() > MAX_LAYERS {
            self.merge()
        } else {
            Ok(())
        }
    }

    fn store_layer(
        &mut self,
        key: &BuildLayerCacheKey,
        title: &str,
        state: Option<serde_json::Value>,
        replace_existing: bool,
    ) -> io::Result<()> {
        let part = self.draft.root.subroot(self.upper_dir_name())?;
        part.remove_all("work")?;
        let large_files = self.take_large_files(&part.subroot(DIFF_DIR)?);
        reproducibility::clamp_after(&part.subroot(DIFF_DIR)?, self.epoch, self.newest_preserved_time)?;
        let content = BuildLayerFingerprint::compute(&part.subroot(DIFF_DIR)?)?;
        let marker = BuildLayerMetadata {
            large_files,
            ..self.marker(key, title, Some(content), state)
        };
        let stored = self.store.commit(
            &self.draft,
            &self.upper_number.to_string(),
            &marker,
            replace_existing,
        )?;
        self.upper = None;
        let ids = stored.stack();
        if stored == marker {
            let root = self.store.open_unverified(&stored.key)?;
            // A new layer has no outside links, unless it is the result of a merge.
            if !marker.below.is_empty() {
                self.unshared.extend(ids.last().map(|id| (id.clone(), None)));
            }
            self.lower_layers
                .extend(ids.into_iter().next_back().map(|id| (id, root)));
        } else {
            // A concurrent build committed a layer with the same key first. Use that build's layer, because
            // later builds will find it in the cache.
            self.switch_to_layers(&ids)?
        }
        Ok(())
    }

    /// Switches to the layers `ids`. Layers that are already open are reused without being verified again.
    fn switch_to_layers(&mut self, ids: &[BuildLayerId]) -> io::Result<()> {
        let mut before = std::mem::take(&mut self.lower_layers);
        for id in ids {
            let root = match before.iter().position(|(open_id, _)| open_id == id) {
                Some(position) => before.swap_remove(position).1,
                None => self.store.open_verified(id).ok_or_else(|| {
                    io::Error::other(
                        "a cached image layer was deleted or modified while this build was using it; run \
                         the build again",
                    )
                })?,
            };
            self.lower_layers.push((id.clone(), root));
        }
        Ok(())
    }

    /// Merges all layers into a single layer.
    fn merge(&mut self) -> io::Result<()> {
        let ids = self.ids();
        let key = layers::merged_key(&ids);
        if let Some(found) = self
            .store
            .load(key.as_str())
            .and_then(|marker| self.open(&marker.stack()))
        {
            self.lower_layers = found;
            return Ok(());
        }
        let part = self.create_upper_dir()?;
        self.apply(&part.subroot(DIFF_DIR)?)?;
        self.lower_layers = Vec::new();
        let title = format!("{} merged layers", ids.len());
        self.store_layer(&key, &title, None, false)
    }

    /// Returns the IDs of the layers, from bottom to top.
    pub fn ids(&self) -> Vec<BuildLayerId> {
        self.lower_layers.iter().map(|(id, _)| id.clone()).collect()
    }

    /// Returns the layer cache keys of the completed build steps and of the layers that were omitted from the
    /// image. The keys are stored with the image, so that cache cleanup can identify the layers that the
    /// image uses.
    pub fn used_keys(&self) -> Vec<String> {
        let done = self.chain.steps.iter().take(self.steps_done + 1);
        let done = done.map(|key| key.to_string());
        done.chain(self.dropped_keys.iter().cloned()).collect()
    }

    /// Returns the layer cache key that identifies the finished image.
    pub fn final_key(&self) -> BuildLayerCacheKey {
        self.chain.finished.clone()
    }

    /// Removes the build's private working directory. If that fails, the next build removes it.
    pub fn cleanup(self) {
        let remove = || {
            let draft = &self.draft.root;
            for name in ["stage/work", "stage/run"] {
                if draft.exists(name) {
                    mount::umount(draft, name)?;
                }
            }
            self.store.discard(&self.draft)
        };
        if let Err(e) = remove() {
            log::info!("cannot remove {:?}: {e}", self.draft.root.path());
        }
    }

    fn marker(
        &self,
        key: &BuildLayerCacheKey,
        title: &str,
        content: Option<BuildLayerFingerprint>,
        state: Option<serde_json::Value>,
    ) -> BuildLayerMetadata {
        BuildLayerMetadata {
            key: key.to_string(),
            build_id: BuildLayerMetadata::new_build_id(),
            container: self.container.clone(),
            step: title.to_string(),
            below: self.ids(),
            content,
            state,
            large_files: BTreeMap::new(),
        }
    }

    fn upper_dir_name(&self) -> PathBuf {
        PathBuf::from(self.upper_number.to_string())
    }

    fn create_upper_dir(&mut self) -> io::Result<ConfinedRootDir> {
        self.upper_number += 1;
        let (draft, name) = (&self.draft.root, self.upper_dir_name());
        draft.mkdir(&name, 0o755)?;
        draft.mkdir(name.join(DIFF_DIR), 0o755)?;
        draft.subroot(&name)
    }
}

/// Returns the maximum number of build steps that may be skipped by using cached layers. This is normally all
/// steps.
///
/// The exception is a container whose version hash depends on project files that do not exist yet. One of the
/// steps may have to create them, so only the steps before the first one that can write to the project
/// directory may be skipped.
fn steps_to_skip(job: &ContainerBuildJob) -> usize {
    let setup = &job.config.setup;
    if job.step_digests.len() > setup.len() {
        setup.len()
    } else {
        setup
            .iter()
            .take_while(|step| step.never_writes_to_project())
            .count()
    }
}

/// Returns the name of each other container that the build steps refer to, and an identifier of the build
/// that produced its image.
fn dependency_build_ids(job: &ContainerBuildJob) -> Vec<(String, String)> {
    let build_id = |image: &ContainerImage| image_layers::build_identity(&image.dir);
    let all = job.images.iter();
    all.map(|(name, image)| (name.clone(), build_id(image))).collect()
}

/// Creates the directories that every image must have, such as `/dev`, `/proc` and `/tmp`, in the empty
/// directory `root`.
pub(super) fn create_standard_directories(root: &ConfinedRootDir) -> io::Result<()> {
    for dir in STANDARD_DIRS {
        root.mkdir(dir, 0o755)?;
    }
    root.chmod("/tmp", 0o1777)?;
    root.mkdir("/etc", 0o755)
}

/// Creates the directories that every image must have, such as `/dev`, `/proc` and `/tmp`, if the base
/// container's image lacks them.
fn create_missing_directories(root: &ConfinedRootDir) -> io::Result<()> {
    for dir in STANDARD_DIRS.into_iter().chain(["/etc"]) {
        if root.exists(dir) {
            continue;
        }
        root.mkdir(dir, 0o755)?;
        if dir == "/tmp" {
            root.chmod(dir, 0o1777)?;
        }
    }
    Ok(())
}

/// Sets the mode and owner of `dir` to those in `template`. overlayfs takes the attributes of its root from
/// the upper directory, so a new upper directory needs those of the top layer.
fn copy_mode_and_owner(dir: &ConfinedRootDir, template: &FileStatMetadata) -> io::Result<()> {
    let now = dir.stat("/")?;
    if (now.uid, now.gid) != (template.uid, template.gid) {
        dir.chown("/", template.uid, template.gid)?;
    }
    dir.chmod("/", template.permissions())
}
