//! Decides whether a container must be built, and coordinates its versions, dependencies, locking, commit and
//! symlink.

mod commit;
mod versions;

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Instant;

use self::commit::discard_leftover;
use self::versions::write_others;
use super::job::Job;
use super::pull;
use super::step::containers::sub_config::{SubConfig, SubConfigSource};
use super::step::repositories::kept::keep;
use super::step::repositories::tracked::{is_tracked_image, with_own_cache};
use super::step::Step;
use crate::cli::units;
use crate::sys::fs::Lock;
use crate::vagga::clean;
use crate::vagga::config::{Container, Project};
use crate::vagga::failure::{exit, Failure};
use crate::vagga::ids::{self, IdMaps};
use crate::vagga::options::BuildMode;
use crate::vagga::storage::{Image, Storage};
use crate::vagga::version::{Digest, Memory, Version};

/// Builds or downloads the current version of `container` if necessary, including its dependencies, and
/// points `.vagga/NAME` to the image. Prints nothing if the image is up to date.
///
/// Fails with exit code 121 if the container is unknown or the build fails, and with exit code 29 if `mode`
/// forbids the build.
pub fn ensure(
    project: &Project,
    storage: &Storage,
    container: &str,
    mode: BuildMode,
    force: bool,
) -> Result<Image, Failure> {
    Lifecycle::new(project, storage, mode, force).bring_up(container)
}

/// Brings `containers` up to date in order, like `ensure`. Waits if another process is building one of them.
pub fn ensure_for_commands(
    project: &Project,
    storage: &Storage,
    containers: &[String],
    mode: BuildMode,
) -> Result<(), Failure> {
    let mut lifecycle = Lifecycle::new(project, storage, mode, false);
    lifecycle.waits = true;
    containers
        .iter()
        .try_for_each(|name| lifecycle.bring_up(name).map(drop))
}

/// Brings containers up to date during one vagga invocation, and remembers which ones are done.
struct Lifecycle<'a> {
    project: &'a Project,
    storage: &'a Storage,
    /// The storage to use for builds. It is initialized when the first build starts, because that requires
    /// running git.
    for_builds: OnceCell<Storage>,
    mode: BuildMode,
    force: bool,
    /// Whether to wait for a concurrent build by another vagga process instead of failing.
    waits: bool,
    /// Cached information about the containers' input files. It is cleared after each build.
    memory: Memory,
    /// For each container, the digest of the inputs that are not part of its version, such as local archives.
    others: RefCell<BTreeMap<String, Option<String>>>,
    done: BTreeMap<String, Image>,
    /// The containers currently being updated, outermost first. Used to detect dependency cycles.
    active: Vec<String>,
    /// For each container, the version digest before each step and after the last one.
    boundaries: RefCell<BTreeMap<String, Vec<Digest>>>,
    /// Containers whose input files changed during their build, so that the new image is already outdated.
    outdated: RefCell<BTreeSet<String>>,
}

impl<'a> Lifecycle<'a> {
    fn new(project: &'a Project, storage: &'a Storage, mode: BuildMode, force: bool) -> Lifecycle<'a> {
        Lifecycle {
            project,
            storage,
            for_builds: OnceCell::new(),
            mode,
            force,
            waits: project.settings.build_lock_wait,
            memory: Memory::default(),
            others: RefCell::default(),
            done: BTreeMap::new(),
            active: Vec::new(),
            boundaries: RefCell::default(),
            outdated: RefCell::default(),
        }
    }

    /// Brings one container up to date. Its dependencies are updated only if the container itself must be
    /// built.
    fn bring_up(&mut self, name: &str) -> Result<Image, Failure> {
        if let Some(image) = self.done.get(name) {
            return Ok(image.clone());
        }
        let project = self.project;
        let config = project
            .config
            .containers
            .get(name)
            .ok_or_else(|| fail(format!("container {name:?} not found")))?;
        if self.active.iter().any(|n| n == name) {
            return Err(fail(format!(
                "container {name:?} has a cyclic dependency; check its !Container, !Build and !SubConfig \
                 steps"
            )));
        }
        let image = match self.linked(name)? {
            Some(image) => image,
            None => {
                self.active.push(name.to_string());
                let image = self.check_and_build(name, config)?;
                self.active.pop();
                image
            }
        };
        self.done.insert(name.to_string(), image.clone());
        Ok(image)
    }

    /// Returns the currently linked image if version checks are disabled, either by `--no-version-check` or
    /// by the setting `version-check: false`.
    fn linked(&self, name: &str) -> Result<Option<Image>, Failure> {
        let asked = self.mode == BuildMode::NoVersionCheck;
        let by_setting =
            !self.project.settings.version_check && self.mode == BuildMode::Normal && !self.force;
        if !asked && !by_setting {
            return Ok(None);
        }
        let built = |image: &Image| !is_tracked_image(&image.dir);
        match self.storage.current(name).filter(built) {
            None if asked => Err(Failure::new(format!(
                "container {name:?} has never been built; run without --no-version-check to build it"
            ))
            .with_exit(exit::NOT_READY)),
            image => Ok(image),
        }
    }

    fn check_and_build(&mut self, name: &str, config: &Container) -> Result<Image, Failure> {
        let ids = ids::maps_for(&config.uids, &config.gids)?;
        if self.force {
            self.begin_builds()?;
            config.setup.iter().try_for_each(|step| self.fetch(step, true))?;
        }
        if let Some(image) = self.recalled(name, &ids) {
            self.settle(&image, config)?;
            return Ok(image);
        }
        let mut version = self.version(name, &ids)?;
        if let Some(image) = self.usable(name, version, &ids) {
            self.settle(&image, config)?;
            return Ok(image);
        }
        if self.mode == BuildMode::NoBuild {
            let why = match version {
                Some(_) if self.storage.current(name).is_none() => "is not built",
                Some(_) => "is not up to date",
                None => "must be built before its version can be computed",
            };
            return Err(Failure::new(format!(
                "container {name:?} {why}; run without --no-build to build it"
            ))
            .with_exit(exit::NOT_READY));
        }
        if self.begin_builds()? {
            version = self.version(name, &ids)?;
        }
        ids::announce();
        self.explain_other_ids(name, version, &ids);
        if let Some(image) = self.pull(name, config, &ids, version)? {
            return Ok(image);
        }
        let images = self.dependencies(&config.setup)?;
        if version.is_none() {
            version = self.version(name, &ids)?;
            if let Some(image) = self.usable(name, version, &ids) {
                self.settle(&image, config)?;
                return Ok(image);
            }
        }
        self.build(name, config, &ids, version, images)
    }

    /// Switches to a cache that is not tracked by git, because files from a repository are untrusted. Returns
    /// whether the cache directory changed.
    fn begin_builds(&self) -> Result<bool, Failure> {
        if self.for_builds.get().is_some() {
            return Ok(false);
        }
        let own = with_own_cache(self.storage)?;
        let differs = self.for_builds.get_or_init(|| own).cache != self.storage.cache;
        if differs {
            self.memory.forget();
        }
        Ok(differs)
    }

    /// Returns the build storage once a build has started, and the default storage before that.
    fn with_cache(&self) -> &Storage {
        self.for_builds.get().unwrap_or(self.storage)
    }

    /// Brings all containers that `steps` refer to up to date, in order, including the references inside
    /// `!SubConfig` steps.
    fn dependencies(&mut self, steps: &[Step]) -> Result<BTreeMap<String, Image>, Failure> {
        let mut images = BTreeMap::new();
        self.add_dependencies(steps, &mut images, 0)?;
        Ok(images)
    }

    fn add_dependencies(
        &mut self,
        steps: &[Step],
        images: &mut BTreeMap<String, Image>,
        depth: u32,
    ) -> Result<(), Failure> {
        const MAX_DEPTH: u32 = 50;
        for step in steps {
            if let Some(name) = step.container() {
                let image = self.bring_up(name)?;
                images.insert(name.to_string(), image);
            }
            self.fetch(step, false)?;
            if let (Step::SubConfig(s), true) = (step, depth < MAX_DEPTH) {
                let included = self.included(s, images);
                self.add_dependencies(&included, images, depth + 1)?;
            }
        }
        Ok(())
    }

    /// Fetches the git repository of a `!SubConfig` step, if it has one. An existing checkout is updated only
    /// if `refresh` is set.
    fn fetch(&self, step: &Step, refresh: bool) -> Result<(), Failure> {
        let Step::SubConfig(SubConfig {
            source: SubConfigSource::Git(git),
            ..
        }) = step
        else {
            return Ok(());
        };
        let kept = keep(self.project, self.with_cache(), git, refresh);
        kept.map(drop).map_err(|e| e.about("!SubConfig"))
    }

    /// Returns the steps that a `!SubConfig` includes. Returns an empty list if the file cannot be read,
    /// because the build reports that error later.
    fn included(&self, s: &SubConfig, images: &BTreeMap<String, Image>) -> Vec<Step> {
        let root = match &s.source {
            SubConfigSource::Directory => Some(self.project.root.clone()),
            SubConfigSource::Container(name) => images.get(name).map(Image::root),
            SubConfigSource::Git(git) => Some(self.with_cache().checkout(git)),
        };
        root.and_then(|root| crate::sys::path::Root::open(&root).ok())
            .and_then(|root| s.steps(&root).ok())
            .unwrap_or_default()
    }

    /// Takes the build lock, and returns the build directory together with the lock.
    fn lock(&self, name: &str, version: Option<Version>) -> Result<(PathBuf, Lock), Failure> {
        let (settings, storage) = (&self.project.settings, self.with_cache());
        storage.create_dir(&storage.roots())?;
        if settings.cache_dir.is_none() {
            storage.create_dir(&storage.cache)?;
        }
        let short = version
            .filter(|_| settings.versioned_build_dir)
            .map(|version| version.short());
        let dir = storage.build_dir(name, short.as_deref())?;
        let held = storage.lock_build(&dir, self.waits)?;
        Ok((dir, held))
    }

    /// Tries to download a prebuilt image from `image-cache-url`, if the version is known and downloads are
    /// allowed. Returns `None` if the container must be built instead.
    fn pull(
        &self,
        name: &str,
        config: &Container,
        ids: &IdMaps,
        version: Option<Version>,
    ) -> Result<Option<Image>, Failure> {
        let (Some(template), Some(version)) = (&config.image_cache_url, version) else {
            return Ok(None);
        };
        if self.force || self.mode == BuildMode::NoImageDownload || self.has_other_files(name, version) {
            return Ok(None);
        }
        let (dir, _lock) = self.lock(name, Some(version))?;
        let image = match self.usable(name, Some(version), ids) {
            Some(image) => image,
            None => {
                let url = pull::address(template, name, &version.short());
                if !self
                    .job(name, config, ids, &dir, BTreeMap::new())
                    .pull(&url, &version)?
                {
                    return Ok(None);
                }
                let committed = self.share_and_commit(name, &version, &dir)?;
                self.settle(&committed.image, config)?;
                return committed.finish(self.storage).map(Some);
            }
        };
        self.settle(&image, config)?;
        Ok(Some(image))
    }

    fn job<'b>(
        &'b self,
        name: &'b str,
        config: &'b Container,
        ids: &'b IdMaps,
        dir: &'b Path,
        images: BTreeMap<String, Image>,
    ) -> Job<'b> {
        Job {
            project: self.project,
            storage: self.with_cache(),
            ids,
            name,
            config,
            dir,
            images,
            boundaries: self.boundaries.borrow().get(name).cloned().unwrap_or_default(),
            force: self.force,
        }
    }

    /// Builds the container while holding the build lock, and commits the image.
    fn build(
        &self,
        name: &str,
        config: &Container,
        ids: &IdMaps,
        version: Option<Version>,
        images: BTreeMap<String, Image>,
    ) -> Result<Image, Failure> {
        let storage = self.storage;
        let (dir, _lock) = self.lock(name, version)?;
        if let Some(image) = self.usable(name, version, ids) {
            self.settle(&image, config)?;
            return Ok(image);
        }
        let start = Instant::now();
        let _in_use: Vec<_> = images.values().map(|image| storage.use_image(image)).collect();
        let from: Vec<String> = images.keys().cloned().collect();
        let others = self.others.borrow().get(name).cloned().flatten();
        let built = self.job(name, config, ids, &dir, images).run();
        self.memory.forget();
        let basis = built?;
        let wanted = version;
        let version = self.final_version(name, ids, wanted, basis, &from)?;
        let other = wanted.is_some_and(|wanted| wanted != version);
        if let Some(image) = self.usable(name, Some(version).filter(|_| other), ids) {
            // An image of this version already exists, for example from another branch, and may be in use.
            discard_leftover(&dir)?;
            self.settle(&image, config)?;
            return Ok(image);
        }
        if let Some(others) = &others {
            write_others(&dir, others)?;
        }
        let committed = self.share_and_commit(name, &version, &dir)?;
        crate::tell!(
            "Container {name} ({}) built in {}.",
            version.short(),
            units::duration(start.elapsed())
        );
        self.settle(&committed.image, config)?;
        let image = committed.finish(storage)?;
        if !self.project.settings.disable_auto_clean {
            clean::remove_idle_layers(storage);
        }
        Ok(image)
    }
}

fn fail(message: String) -> Failure {
    Failure::new(message)
}
