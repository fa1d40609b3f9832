//! Decides whether a container's image must be built, and coordinates the build. This includes computing its
//! version hash, building its dependencies, locking, and storing and linking the finished image.

mod commit;
mod versions;

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Instant;

use common::cli::units;
use sys::fs::FileLock;

use self::commit::discard_leftover;
use self::versions::write_extra_inputs_digest;
use super::dockerfile::{downloads, git_history};
use super::job::ContainerBuildJob;
use super::spare::{self, SpareImage};
use super::step::SetupStep;
use super::step::containers::sub_config::{SubConfigFileLocation, SubConfigStep};
use super::step::repositories::config_checkout::ensure_checkout;
use super::{compaction, pull};
use crate::config::{VaggaContainerConfig, VaggaProject};
use crate::images::clean;
use crate::images::layers::image_layers;
use crate::images::version::{ContainerVersionHash, ContainerVersionHasher, VersionHashCache};
use crate::storage::{ContainerImage, ProjectStorage, metadata};
use vagga_base::failure::{VaggaError, exit};
use vagga_base::ids::{self, ContainerIdMaps};
use vagga_base::options::ContainerRebuildPolicy;

/// Builds or downloads the current version of `container` if necessary, including its dependencies, and
/// points `.vagga/NAME` to the image. Prints nothing if the image is up to date.
///
/// Fails with exit code 121 if the container is unknown or the build fails, and with exit code 29 if `mode`
/// forbids the build.
pub fn ensure(
    project: &VaggaProject,
    storage: &ProjectStorage,
    container: &str,
    mode: ContainerRebuildPolicy,
    force: bool,
) -> Result<ContainerImage, VaggaError> {
    ContainerBuildCoordinator::new(project, storage, mode, force).ensure_up_to_date(container)
}

/// Like `ensure`, for an image that leaves this host. If a fast rebuild skipped the check of the image's
/// files, the image is assembled again from verified layers.
pub fn ensure_for_export(
    project: &VaggaProject,
    storage: &ProjectStorage,
    container: &str,
    mode: ContainerRebuildPolicy,
) -> Result<ContainerImage, VaggaError> {
    let mut lifecycle = ContainerBuildCoordinator::new(project, storage, mode, false);
    lifecycle.verify_files = mode != ContainerRebuildPolicy::NoBuild;
    lifecycle.ensure_up_to_date(container)
}

/// Like `ensure`, but only fills the layer cache, and assembles no root directory.
pub fn ensure_layers(
    project: &VaggaProject,
    storage: &ProjectStorage,
    container: &str,
    mode: ContainerRebuildPolicy,
) -> Result<(), VaggaError> {
    let mut lifecycle = ContainerBuildCoordinator::new(project, storage, mode, false);
    lifecycle.stages.insert(container.into());
    lifecycle.ensure_up_to_date(container).map(drop)
}

/// Brings `containers` up to date in order, like `ensure`. Waits if another process is building one of them.
pub fn ensure_for_commands(
    project: &VaggaProject,
    storage: &ProjectStorage,
    containers: &[String],
    mode: ContainerRebuildPolicy,
) -> Result<(), VaggaError> {
    let mut lifecycle = ContainerBuildCoordinator::new(project, storage, mode, false);
    lifecycle.wait_for_lock = true;
    containers
        .iter()
        .try_for_each(|name| lifecycle.ensure_up_to_date(name).map(drop))
}

/// Brings containers up to date during one vagga invocation, and remembers which ones are done.
struct ContainerBuildCoordinator<'a> {
    project: &'a VaggaProject,
    storage: &'a ProjectStorage,
    /// The storage with its caches ready for downloads. Initialized when the first build starts.
    build_storage: OnceCell<ProjectStorage>,
    mode: ContainerRebuildPolicy,
    force: bool,
    /// Whether builds must check all files that they reuse, even recently checked ones.
    verify_files: bool,
    /// The containers that are currently being updated as intermediate Dockerfile stages.
    stages: BTreeSet<String>,
    /// Whether to wait for a concurrent build by another vagga process instead of failing.
    wait_for_lock: bool,
    /// Cached information about the project files from which container version hashes are computed. It is
    /// cleared after each build.
    version_cache: VersionHashCache,
    /// For each container, the digest of the files that affect its image but are not part of its version
    /// hash, such as local archives.
    extra_input_digests: RefCell<BTreeMap<String, Option<String>>>,
    up_to_date: BTreeMap<String, ContainerImage>,
    /// The containers currently being updated, outermost first. Used to detect dependency cycles.
    in_progress: Vec<String>,
    /// A container's version is a running hash of the inputs of its build steps. For each container, this
    /// holds the hasher's state before each step and after the last one.
    step_digests: RefCell<BTreeMap<String, Vec<ContainerVersionHasher>>>,
    /// Containers whose input files changed during their build, so that the new image is already outdated.
    outdated: RefCell<BTreeSet<String>>,
}

impl<'a> ContainerBuildCoordinator<'a> {
    fn new(
        project: &'a VaggaProject,
        storage: &'a ProjectStorage,
        mode: ContainerRebuildPolicy,
        force: bool,
    ) -> ContainerBuildCoordinator<'a> {
        ContainerBuildCoordinator {
            project,
            storage,
            build_storage: OnceCell::new(),
            mode,
            force,
            verify_files: force,
            stages: BTreeSet::new(),
            wait_for_lock: project.settings.build_lock_wait,
            version_cache: VersionHashCache::default(),
            extra_input_digests: RefCell::default(),
            up_to_date: BTreeMap::new(),
            in_progress: Vec::new(),
            step_digests: RefCell::default(),
            outdated: RefCell::default(),
        }
    }

    /// Brings one container up to date. Its dependencies are updated only if the container itself must be
    /// built.
    fn ensure_up_to_date(&mut self, name: &str) -> Result<ContainerImage, VaggaError> {
        if let Some(image) = self
            .up_to_date
            .get(name)
            .filter(|image| self.has_files(name, &image.dir))
        {
            return Ok(image.clone());
        }
        let project = self.project;
        let config = project.config.containers.get(name).ok_or_else(|| {
            fail(format!(
                "container {name:?} not found; check the name against `containers` in vagga.yaml"
            ))
        })?;
        if self.in_progress.iter().any(|n| n == name) {
            return Err(fail(format!(
                "container {name:?} has a cyclic dependency; check its !Container, !Build and !SubConfig \
                 steps"
            )));
        }
        let image = match self.unchecked_image(name)? {
            Some(image) => image,
            None => {
                self.in_progress.push(name.to_string());
                let image = self.check_and_build(name, config)?;
                self.in_progress.pop();
                image
            }
        };
        self.up_to_date.insert(name.to_string(), image.clone());
        Ok(image)
    }

    /// If version checks are disabled, returns the image that `.vagga/NAME` points to, even if it is
    /// outdated. They are disabled by `--no-version-check` or by the setting `version-check: false`.
    fn unchecked_image(&self, name: &str) -> Result<Option<ContainerImage>, VaggaError> {
        let by_flag = self.mode == ContainerRebuildPolicy::NoVersionCheck;
        let by_setting = !self.project.settings.version_check
            && self.mode == ContainerRebuildPolicy::Normal
            && !self.force;
        if !by_flag && !by_setting {
            return Ok(None);
        }
        let built = |image: &ContainerImage| self.has_files(name, &image.dir);
        match self.storage.current_image(name).filter(built) {
            None if by_flag => Err(VaggaError::new(format!(
                "container {name:?} has never been built; run without --no-version-check to build it"
            ))
            .with_exit(exit::NOT_READY)),
            image => Ok(image),
        }
    }

    fn check_and_build(
        &mut self,
        name: &str,
        config: &VaggaContainerConfig,
    ) -> Result<ContainerImage, VaggaError> {
        let ids = ids::maps_for(&config.uids, &config.gids)?;
        if self.force {
            self.begin_builds()?;
            config
                .setup
                .iter()
                .try_for_each(|step| self.fetch_sub_config(step, true))?;
        }
        if let Some(image) = self.image_from_version_cache(name, &ids) {
            self.activate_existing_image(&image, config)?;
            return Ok(image);
        }
        let mut version = self.version(name, &ids)?;
        if let Some(image) = self.reuse_or_restore(name, config, version, &ids)? {
            self.activate_existing_image(&image, config)?;
            return Ok(image);
        }
        if self.mode == ContainerRebuildPolicy::NoBuild {
            let reason = match version {
                Some(_) if self.storage.current_image(name).is_none() => "is not built",
                Some(_) => "is not up to date",
                None => "must be built before its version can be computed",
            };
            return Err(VaggaError::new(format!(
                "container {name:?} {reason}; run without --no-build to build it"
            ))
            .with_exit(exit::NOT_READY));
        }
        self.begin_builds()?;
        if downloads::fetch_missing(self.project, self.active_storage(), name)? {
            self.version_cache.clear();
            version = self.version(name, &ids)?;
        }
        ids::log_deferred_warnings();
        self.explain_rebuild(name, version, &ids);
        if let Some(image) = self.pull(name, config, &ids, version)? {
            return Ok(image);
        }
        let history_readers = git_history::readers_state(self.storage);
        let images = self.dependencies(&config.setup)?;
        if version.is_none() || history_readers != git_history::readers_state(self.storage) {
            version = self.version(name, &ids)?;
            if let Some(image) = self.reuse_or_restore(name, config, version, &ids)? {
                self.activate_existing_image(&image, config)?;
                return Ok(image);
            }
        }
        self.build(name, config, &ids, version, images)
    }

    /// Returns the existing image of `version`, and restores it first if it is compacted. No build step runs.
    fn reuse_or_restore(
        &self,
        name: &str,
        config: &VaggaContainerConfig,
        version: Option<ContainerVersionHash>,
        ids: &ContainerIdMaps,
    ) -> Result<Option<ContainerImage>, VaggaError> {
        let reusable = self.reusable_image(name, version, ids);
        let Some(version) = version.filter(|_| reusable.is_none() && !self.force) else {
            return Ok(reusable);
        };
        let compacted = compaction::compacted_dir(&self.storage.image_dir(name, &version.short()));
        let is_restorable = self.storage.is_image_dir(&compacted)
            && metadata::same_maps(&compacted, ids).unwrap_or(false)
            && self.extra_inputs_match(name, &compacted);
        // Commands that use an existing image must not fail because they start at the same time.
        let lock = is_restorable
            .then(|| self.lock(name, Some(version), true))
            .transpose()?;
        // Another process may have restored the image in the meantime.
        let reusable = self.reusable_image(name, Some(version), ids);
        let Some((dir, _lock)) = lock.filter(|_| reusable.is_none()) else {
            return Ok(reusable);
        };
        if !self
            .job(name, config, ids, &dir, BTreeMap::new())
            .restore(&compacted)?
        {
            return Ok(None);
        }
        let committed = commit::commit(self.storage, name, &version, &dir, self.auto_cleans(config))?;
        committed.finish(self.storage).map(Some)
    }

    /// Finds a directory tree for the next build of `name` to update. Compacts an old image if necessary.
    fn find_spare(&self, name: &str, ids: &ContainerIdMaps, auto_clean: bool) -> Option<SpareImage> {
        spare::collect(self.storage, name, auto_clean);
        let compacts = !auto_clean && self.allows_compaction() && !self.force && !self.stages.contains(name);
        let verify = self.verify_files || !(auto_clean || compacts);
        let spare = SpareImage::find(self.storage, name, ids, verify);
        if spare.is_some() || !compacts {
            return spare;
        }
        if let Err(e) = compaction::compact_one(self.storage, name, ids) {
            log::info!("cannot reuse the files of an old image: {e}");
        }
        SpareImage::find(self.storage, name, ids, verify)
    }

    fn begin_builds(&self) -> Result<(), VaggaError> {
        if self.build_storage.get().is_none() {
            let prepared = self.storage.for_downloads()?;
            self.build_storage.get_or_init(|| prepared);
        }
        Ok(())
    }

    fn active_storage(&self) -> &ProjectStorage {
        self.build_storage.get().unwrap_or(self.storage)
    }

    /// Brings all containers that `steps` refer to up to date, in order, including the references inside
    /// `!SubConfig` steps.
    fn dependencies(&mut self, steps: &[SetupStep]) -> Result<BTreeMap<String, ContainerImage>, VaggaError> {
        let mut images = BTreeMap::new();
        self.add_dependencies(steps, &mut images, 0)?;
        Ok(images)
    }

    fn add_dependencies(
        &mut self,
        steps: &[SetupStep],
        images: &mut BTreeMap<String, ContainerImage>,
        depth: u32,
    ) -> Result<(), VaggaError> {
        const MAX_DEPTH: u32 = 50;
        for step in steps {
            if let Some(name) = step.container() {
                if matches!(step, SetupStep::Instruction(_)) {
                    self.stages.insert(name.to_string());
                }
                let image = self.ensure_up_to_date(name)?;
                self.stages.remove(name);
                images.insert(name.to_string(), image);
            }
            self.fetch_sub_config(step, false)?;
            if let (SetupStep::SubConfig(s), true) = (step, depth < MAX_DEPTH) {
                let included = self.included_steps(s, images);
                self.add_dependencies(&included, images, depth + 1)?;
            }
        }
        Ok(())
    }

    /// Fetches the git repository of a `!SubConfig` step, which includes build steps from another
    /// configuration file. Does nothing if the step has no repository. An existing checkout is updated only
    /// if `refresh` is set.
    fn fetch_sub_config(&self, step: &SetupStep, refresh: bool) -> Result<(), VaggaError> {
        let SetupStep::SubConfig(SubConfigStep {
            source: SubConfigFileLocation::Git(git),
            ..
        }) = step
        else {
            return Ok(());
        };
        let checkout = ensure_checkout(self.project, self.active_storage(), git, refresh);
        checkout.map(drop).map_err(|e| e.with_context("!SubConfig"))
    }

    /// Returns the build steps that the `!SubConfig` step `s` includes from another configuration file.
    /// Returns an empty list if that file cannot be read, because the build reports the error later.
    fn included_steps(&self, s: &SubConfigStep, images: &BTreeMap<String, ContainerImage>) -> Vec<SetupStep> {
        let root = match &s.source {
            SubConfigFileLocation::Directory => Some(self.project.root.clone()),
            SubConfigFileLocation::Container(name) => images.get(name).map(ContainerImage::root),
            SubConfigFileLocation::Git(git) => Some(self.active_storage().checkout(git)),
        };
        root.and_then(|root| sys::path::ConfinedRootDir::open(&root).ok())
            .and_then(|root| s.steps(&root).ok())
            .unwrap_or_default()
    }

    /// Takes the lock that prevents concurrent builds of the container `name`. Returns the build directory
    /// and the lock.
    fn lock(
        &self,
        name: &str,
        version: Option<ContainerVersionHash>,
        wait: bool,
    ) -> Result<(PathBuf, FileLock), VaggaError> {
        let (settings, storage) = (&self.project.settings, self.active_storage());
        storage.create_dir(&storage.roots())?;
        if settings.cache_dir.is_none() {
            storage.create_dir(&storage.cache)?;
        }
        let short = version
            .filter(|_| settings.versioned_build_dir)
            .map(|version| version.short());
        let dir = storage.build_dir(name, short.as_deref())?;
        let guard = storage.lock_build(&dir, wait)?;
        Ok((dir, guard))
    }

    /// Tries to download a prebuilt image from `image-cache-url`, if the version is known and downloads are
    /// allowed. Returns `None` if the container must be built instead.
    fn pull(
        &self,
        name: &str,
        config: &VaggaContainerConfig,
        ids: &ContainerIdMaps,
        version: Option<ContainerVersionHash>,
    ) -> Result<Option<ContainerImage>, VaggaError> {
        let (Some(template), Some(version)) = (&config.image_cache_url, version) else {
            return Ok(None);
        };
        if self.force
            || self.mode == ContainerRebuildPolicy::NoImageDownload
            || self.extra_inputs_changed(name, version)
        {
            return Ok(None);
        }
        let (dir, _lock) = self.lock(name, Some(version), self.wait_for_lock)?;
        let image = match self.reusable_image(name, Some(version), ids) {
            Some(image) => image,
            None => {
                let url = pull::expand_url_template(template, name, &version.short());
                if !self
                    .job(name, config, ids, &dir, BTreeMap::new())
                    .pull(&url, &version)?
                {
                    return Ok(None);
                }
                let committed = self.share_and_commit(name, config, &version, &dir)?;
                self.activate_image(&committed.image, config)?;
                return committed.finish(self.storage).map(Some);
            }
        };
        self.activate_existing_image(&image, config)?;
        Ok(Some(image))
    }

    fn job<'b>(
        &'b self,
        name: &'b str,
        config: &'b VaggaContainerConfig,
        ids: &'b ContainerIdMaps,
        dir: &'b Path,
        images: BTreeMap<String, ContainerImage>,
    ) -> ContainerBuildJob<'b> {
        let rebuilt_images = self.up_to_date.values().filter(|_| self.force);
        let rebuilt_layers = rebuilt_images.filter_map(|image| image_layers::read(&image.dir));
        ContainerBuildJob {
            project: self.project,
            storage: self.active_storage(),
            ids,
            name,
            config,
            dir,
            images,
            step_digests: self.step_digests.borrow().get(name).cloned().unwrap_or_default(),
            version_cache: &self.version_cache,
            force: self.force,
            is_export: self.verify_files && !self.force,
            rebuilt_layers: rebuilt_layers.flat_map(|layers| layers.keys()).collect(),
            is_stage: self.stages.contains(name),
            spare: None,
            allows_compaction: self.allows_compaction(),
        }
    }

    /// Builds the container while holding the build lock, and commits the image.
    fn build(
        &self,
        name: &str,
        config: &VaggaContainerConfig,
        ids: &ContainerIdMaps,
        version: Option<ContainerVersionHash>,
        images: BTreeMap<String, ContainerImage>,
    ) -> Result<ContainerImage, VaggaError> {
        let storage = self.storage;
        let (dir, _lock) = self.lock(name, version, self.wait_for_lock)?;
        if let Some(image) = self.reusable_image(name, version, ids) {
            self.activate_existing_image(&image, config)?;
            return Ok(image);
        }
        let start = Instant::now();
        let _in_use: Vec<_> = images.values().map(|image| storage.use_image(image)).collect();
        let dependencies: Vec<String> = images.keys().cloned().collect();
        let extra_inputs = self.extra_input_digests.borrow().get(name).cloned().flatten();
        let auto_clean = self.auto_cleans(config);
        let built = ContainerBuildJob {
            spare: self.find_spare(name, ids, auto_clean),
            ..self.job(name, config, ids, &dir, images)
        }
        .run();
        self.version_cache.clear();
        let input_state = built?;
        let planned_version = version;
        let version = self.final_version(name, ids, planned_version, input_state, &dependencies)?;
        let version_changed = planned_version.is_some_and(|planned| planned != version);
        if let Some(image) = self.reusable_image(name, version_changed.then_some(version), ids) {
            // The project files changed during the build, and an image of the resulting version already
            // exists, for example from another branch. That image may be in use, so keep it and discard the
            // new build.
            discard_leftover(&dir)?;
            self.activate_existing_image(&image, config)?;
            return Ok(image);
        }
        if let Some(digest) = &extra_inputs {
            write_extra_inputs_digest(&dir, digest)?;
        }
        let committed = self.share_and_commit(name, config, &version, &dir)?;
        common::report!(
            "Container {name} ({}) built in {}.",
            version.short(),
            units::duration(start.elapsed())
        );
        self.activate_image(&committed.image, config)?;
        let image = committed.finish(storage)?;
        if auto_clean {
            clean::remove_outdated_layers(storage, name);
        }
        if !self.project.settings.disable_auto_clean {
            clean::remove_idle_layers(storage);
        }
        Ok(image)
    }
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(message)
}
