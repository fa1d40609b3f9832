//! Defines `ImageBuilder`, the context in which build steps run.
//!
//! The builder runs as UID 0 of the container's user namespace, with its own mount, PID and IPC namespaces.
//! The host filesystem stays visible, so the project, the cache and host programs are available at their
//! usual paths.
//!
//! Build steps write to the new root filesystem only through the `root` field, which confines every path to
//! that filesystem. The project directory (`/work`), the caches and the kernel filesystems are mounted inside
//! it. Programs from the new root filesystem are started only through the `run` method, which confines them
//! to it.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;
use sys::seccomp;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch;
use vagga_base::ids::ContainerIdMaps;

use super::distro::DistroPackageManager;
use super::host_environment;
use super::input_tracking::BuildInputChangeTiming;
use super::job::ContainerBuildJob;
use super::mounts::{self, BuildMountSource, BuildTimeMount};
use super::progress::BuildProgressReporter;
use super::release_checkout::ReleaseCheckout;
use super::snapshot::{self, BuildStateSnapshot};
use super::stack::{self, BuildOverlayLayerStack};
use super::state::AccumulatedBuildSettings;
use crate::config::VaggaProject;
use crate::images::version::{ContainerVersionHasher, VersionHashCache};
use crate::storage::{ContainerImage, ProjectStorage};

/// The state of one container build, which is passed to every build step.
pub struct ImageBuilder<'a> {
    /// The project being built. Its files are accessed by their host paths.
    pub project: &'a VaggaProject,
    /// The image store and caches, accessed by their host paths.
    pub storage: &'a ProjectStorage,
    /// The container's UID and GID maps.
    pub ids: &'a ContainerIdMaps,
    /// Name of the container.
    pub name: String,
    /// The root filesystem being built.
    pub root: ConfinedRootDir,
    /// The image directory that contains the root filesystem. Package lists are written here.
    pub image_dir: PathBuf,
    /// Environment variables for commands that run in the container.
    pub environ: BTreeMap<String, String>,
    /// State that build steps pass on to later steps.
    pub state: AccumulatedBuildSettings,
    /// The progress display.
    pub progress: BuildProgressReporter,
    /// The images of the other containers that this build uses as a base or copies files from, by container
    /// name.
    pub(super) images: BTreeMap<String, ContainerImage>,
    /// Caches and temporary mounts in the root filesystem, in mount order.
    pub(super) mounted: Vec<BuildTimeMount>,
    /// The caches and temporary mounts that existed when `set_checkpoint` was last called.
    /// `ImageBuilder::undo` restores them when it reverts the changes made since then.
    pub(super) checkpoint_mounts: Option<Vec<BuildTimeMount>>,
    /// Whether `/work` and `/run` are mounted. They are unmounted during a Dockerfile instruction.
    pub(super) has_project_mounts: bool,
    /// The files that replace the project at `/work` in a release.
    pub(super) release_checkout: Option<ReleaseCheckout>,
    /// Directories that were created only to serve as mount points.
    pub(super) created_mount_points: Vec<PathBuf>,
    /// The environment variables as they were before the first step.
    pub(super) initial_environ: BTreeMap<String, String>,
    /// The overlayfs layers that form the root filesystem being built, or `None` if it is a plain directory.
    pub(super) stack: Option<BuildOverlayLayerStack>,
    /// The container's version is a running hash of the inputs of its build steps. This list holds the
    /// hasher's state before each step and after the last one, as far as it has been computed.
    pub(super) step_digests: Vec<ContainerVersionHasher>,
    pub(super) version_cache: VersionHashCache,
    /// Whether the project files that the build reads have changed since the container's version hash was
    /// computed from them.
    pub(super) input_state: BuildInputChangeTiming,
    /// Whether the current `RUN` instruction has read the git history.
    pub(super) has_read_history: bool,
    /// Whether any later build step runs programs in the container. See `BuildStep::runs_programs`.
    pub(super) later_steps_run_programs: bool,
    /// Whether the current step may hard-link files from the previous image. See `incremental_copy`.
    pub(super) may_link_previous_files: bool,
    /// Whether this is a forced rebuild, which must not reuse results of earlier builds.
    pub(super) force_rebuild: bool,
    /// The network namespace for build commands that must run without network access. It is created on first
    /// use.
    pub(super) network: Option<OwnedFd>,
    /// HTTP client for downloads, created on first use.
    client: Option<fetch::DownloadClient>,
}

impl<'a> ImageBuilder<'a> {
    /// Opens the root filesystem, sets up its mounts and initializes the environment variables.
    pub(super) fn start(job: &ContainerBuildJob<'a>) -> Result<ImageBuilder<'a>, VaggaError> {
        let release_checkout = ReleaseCheckout::create(job.project, job.config, job.dir)?;
        let work = release_checkout
            .as_ref()
            .map_or(job.project.root.as_path(), ReleaseCheckout::path);
        let (stack, state, root) = match job.uses_layer_cache().then(|| open_layered_root(job, work)) {
            Some(Ok((stack, state, root))) => (Some(stack), state, root),
            other => {
                if let Some(Err(e)) = other {
                    log::info!("building without the layer cache: {e}");
                }
                (None, None, open_plain_root(job, work)?)
            }
        };
        let mut b = ImageBuilder {
            project: job.project,
            storage: job.storage,
            ids: job.ids,
            name: job.name.to_string(),
            root,
            image_dir: job.dir.to_path_buf(),
            environ: BTreeMap::new(),
            state: AccumulatedBuildSettings::default(),
            progress: BuildProgressReporter::new(
                job.name,
                job.config.setup.len(),
                job.dir,
                job.project.settings.verbose,
            ),
            images: job.images.clone(),
            mounted: Vec::new(),
            checkpoint_mounts: None,
            has_project_mounts: true,
            release_checkout,
            created_mount_points: Vec::new(),
            initial_environ: BTreeMap::new(),
            stack,
            step_digests: job.step_digests.clone(),
            version_cache: job.version_cache.for_recheck(),
            input_state: BuildInputChangeTiming::default(),
            has_read_history: false,
            later_steps_run_programs: false,
            may_link_previous_files: false,
            force_rebuild: job.force,
            network: None,
            client: None,
        };
        b.mount_stages()?;
        let certificates = mounts::add_certificates(&b.root)?;
        b.environ = host_environment::environ(job.project, certificates, &|name| std::env::var(name).ok());
        b.initial_environ = b.environ.clone();
        b.refresh_resolver()?;
        if let Some(state) = state {
            snapshot::restore(&mut b, state)?;
        }
        if job.ids.is_single_id() {
            // From now on, `chown` calls by this process and its children succeed without any effect.
            seccomp::fake_ownership().map_err(|e| {
                VaggaError::new(format!(
                    "cannot install the seccomp filter that emulates chown(2): {e}; vagga needs the filter \
                     because your user has no ID range in /etc/subuid or /etc/subgid"
                ))
                .with_hint(
                    "use a kernel with CONFIG_SECCOMP_FILTER, or add your user to /etc/subuid and \
                     /etc/subgid",
                )
            })?;
        }
        Ok(b)
    }

    /// Runs `call` while an empty tmpfs is mounted over the directory `hidden`.
    pub fn with_hidden_dir<T>(
        &mut self,
        hidden: &Path,
        call: impl FnOnce(&mut Self) -> Result<T, VaggaError>,
    ) -> Result<T, VaggaError> {
        let created = match self.root.mkdir(hidden, 0o755) {
            Ok(()) => true,
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => false,
            Err(e) => return Err(VaggaError::io("create directory", hidden, &e)),
        };
        let result = mounts::hide(&self.root, hidden).and_then(|()| {
            let result = call(self);
            mounts::unhide(&self.root, hidden)?;
            result
        });
        if created {
            let removed = self.root.rmdir(hidden).with_path("remove directory", hidden);
            return result.and_then(|value| removed.map(|()| value));
        }
        result
    }

    /// Returns the host path of a file that a build step downloads or reads. A local file (`./x`,
    /// `/volumes/NAME/x`) is used in place, and a remote one is downloaded to the cache. The `urls` are tried
    /// in order.
    ///
    /// In a forced rebuild, a remote file that has no checksum is downloaded again even if it is cached. If
    /// that download fails, the cached file is used.
    pub fn fetch(&mut self, urls: &[String], sha256: Option<&str>) -> Result<PathBuf, VaggaError> {
        let request = fetch::FileFetchRequest {
            urls,
            sha256,
            cache: &self.storage.cache,
            project: &self.project.root,
            external_volumes: &self.project.settings.external_volumes,
        };
        let proxies = fetch::ProxySettingsSource::from_setting(self.project.settings.proxy_env_vars);
        let client = || fetch::DownloadClient::new(&proxies);
        let progress = &mut self.progress;
        if self.force_rebuild && sha256.is_none() {
            let mut on_progress = |done, total| progress.report_bytes("downloaded", done, total);
            match fetch::refresh(&mut self.client, &request, client, &mut on_progress) {
                Err(e) if fetch::cached_file(&request).is_some() => {
                    progress.warn(&format!(
                        "{e}; using the cached file from an earlier build, which may be out of date"
                    ));
                }
                result => return result.map_err(VaggaError::from),
            }
        }
        let mut on_progress = |done, total| progress.report_bytes("downloaded", done, total);
        fetch::fetch(&mut self.client, &request, client, &mut on_progress).map_err(VaggaError::from)
    }

    /// Returns the host directory that `url` refers to if it is a local path (`./x`, `/volumes/NAME/x`).
    /// Returns `None` if `url` is not a local directory.
    pub fn local_source_dir(&self, url: &str) -> Result<Option<PathBuf>, VaggaError> {
        let volumes = &self.project.settings.external_volumes;
        match fetch::local_path(url, &self.project.root, volumes) {
            Some(path) => {
                let path = path.map_err(|e| VaggaError::new(e.to_string()))?;
                Ok(path.is_dir().then_some(path))
            }
            None => Ok(None),
        }
    }

    /// Returns the host path of the persistent build cache `name`, creating the directory if necessary.
    pub fn cache_dir(&self, name: &Path) -> Result<PathBuf, VaggaError> {
        self.storage.make_cache_dir(name)
    }

    /// Mounts the persistent build cache `name` at `mount_point` for the rest of the build. Any existing
    /// contents of `mount_point` are deleted. Does nothing if something is already mounted there.
    pub fn mount_cache(&mut self, mount_point: &Path, name: &Path) -> Result<(), VaggaError> {
        if self.mounted.iter().any(|m| m.mount_point == mount_point) {
            return Ok(());
        }
        let dir = self.cache_dir(name)?;
        super::finish::ensure_dir(&self.root, mount_point)?;
        super::finish::empty_dir(&self.root, mount_point)?;
        self.mount_dir(mount_point, &dir, false)
    }

    /// Mounts a host directory over an existing directory in the root filesystem for the rest of the build.
    pub fn mount_dir(&mut self, mount_point: &Path, host: &Path, read_only: bool) -> Result<(), VaggaError> {
        let cached = host.strip_prefix(&self.storage.cache).ok().filter(|_| !read_only);
        let source = match cached {
            Some(name) => BuildMountSource::Cache(name.to_path_buf()),
            None => BuildMountSource::Host {
                path: host.to_path_buf(),
                read_only,
            },
        };
        self.add_mount(BuildTimeMount {
            mount_point: mount_point.to_path_buf(),
            source,
        })
    }

    /// Mounts a host directory read-only at the same path in the root filesystem for the rest of the build.
    /// Directories created for the mount point are removed when it is unmounted.
    pub fn expose_host_dir(&mut self, host: &Path) -> Result<(), VaggaError> {
        if self.mounted.iter().any(|m| m.mount_point == host) {
            return Ok(());
        }
        let parents: Vec<&Path> = host.ancestors().collect();
        for dir in parents.into_iter().rev().filter(|dir| dir.parent().is_some()) {
            match self.root.mkdir(dir, 0o755) {
                Ok(()) => self.created_mount_points.push(dir.to_path_buf()),
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                Err(e) => return Err(VaggaError::io("create directory", dir, &e)),
            }
        }
        self.mount_dir(host, host, true)
    }

    /// Runs `call` with the package manager of the image's Linux distribution. Fails if no distribution has
    /// been installed in the image yet.
    pub fn with_distribution<T>(
        &mut self,
        call: impl FnOnce(&mut dyn DistroPackageManager, &mut Self) -> Result<T, VaggaError>,
    ) -> Result<T, VaggaError> {
        let mut distribution = self.state.distribution.take().ok_or_else(|| {
            VaggaError::new("this step requires a Linux distribution, but the container has none yet")
                .with_hint(NO_BASE_SYSTEM_HINT)
        })?;
        let result = call(distribution.as_mut(), self);
        self.state.distribution = Some(distribution);
        result
    }

    /// Returns the image of a container that this build depends on.
    pub fn image(&self, container: &str) -> Result<ContainerImage, VaggaError> {
        self.images
            .get(container)
            .cloned()
            .or_else(|| self.storage.current_image(container))
            .ok_or_else(|| {
                VaggaError::new(format!(
                    "container {container:?} is not built; run `vagga build {container}` first"
                ))
            })
    }

    /// Returns the root directory of the image of `container`.
    pub fn image_root(&self, container: &str) -> Result<PathBuf, VaggaError> {
        self.image(container).map(|image| image.root())
    }

    /// Unmounts everything in the root filesystem and removes the temporary mount points.
    pub(super) fn unmount_all(&mut self) -> Result<(), VaggaError> {
        mounts::detach(
            &self.root,
            &std::mem::take(&mut self.mounted),
            self.has_project_mounts,
        )?;
        for dir in std::mem::take(&mut self.created_mount_points).iter().rev() {
            match self.root.rmdir(dir) {
                // Ignore a mount point directory that a build step has removed or added files to.
                Err(e)
                    if e.kind() != io::ErrorKind::NotFound
                        && e.kind() != io::ErrorKind::DirectoryNotEmpty =>
                {
                    return Err(VaggaError::io("remove directory", dir, &e));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Sets up the root filesystem as a plain directory, without layers.
fn open_plain_root(job: &ContainerBuildJob, work: &Path) -> Result<ConfinedRootDir, VaggaError> {
    let path = job.dir.join("root");
    let root = ConfinedRootDir::open(&path).with_path("open", &path)?;
    stack::create_standard_directories(&root).with_path("create the directories of", &path)?;
    mounts::attach(&root, work)?;
    Ok(root)
}

/// Sets up the root filesystem as an overlayfs of the image layers cached by earlier builds. Also returns the
/// builder state that was saved with those layers, from which this build resumes.
fn open_layered_root(
    job: &ContainerBuildJob,
    work: &Path,
) -> Result<
    (
        BuildOverlayLayerStack,
        Option<BuildStateSnapshot>,
        ConfinedRootDir,
    ),
    VaggaError,
> {
    let (mut stack, state) = BuildOverlayLayerStack::begin(job)?;
    let mounted = stack
        .make_stage(work)
        .and_then(|()| stack.mount().with_path("mount", "layers"));
    match mounted {
        Ok(root) => {
            mounts::attach_staged(&root, &stack.stage()?)?;
            Ok((stack, state, root))
        }
        Err(e) => {
            stack.cleanup();
            Err(e)
        }
    }
}

/// Hint shown when the container has no shell or package manager.
pub(super) const NO_BASE_SYSTEM_HINT: &str =
    "start `setup` with a base system, for example `- !Debian bookworm`";
