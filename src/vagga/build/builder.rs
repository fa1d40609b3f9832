//! Defines `ImageBuilder`, the context in which build steps run.
//!
//! The builder runs as UID 0 of the container's user namespace, with its own mount, PID and IPC namespaces.
//! The host filesystem stays visible, so the project, the cache and host programs are available at their
//! usual paths.
//!
//! Steps write to the new root filesystem only through the `root` field, which confines every path to it.
//! `/work`, the caches and the kernel filesystems are mounted there. Programs from the new root filesystem
//! run only through the `run` method, which confines them to it.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use super::basis::Basis;
use super::distro::Distribution;
use super::job::Job;
use super::mounts::{self, MountSource, Mounted};
use super::progress::Progress;
use super::snapshot::{self, Snapshot};
use super::stack::{self, Stack};
use super::state::State;
use super::surroundings;
use crate::sys::path::Root;
use crate::sys::seccomp;
use crate::vagga::config::Project;
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::fetch;
use crate::vagga::ids::IdMaps;
use crate::vagga::storage::{Image, Storage};
use crate::vagga::version::Digest;

/// The state of one container build, which is passed to every build step.
pub struct Builder<'a> {
    /// The project being built. Its files are accessed by their host paths.
    pub project: &'a Project,
    /// The image store and caches, accessed by their host paths.
    pub storage: &'a Storage,
    /// The container's UID and GID maps.
    pub ids: &'a IdMaps,
    /// Name of the container.
    pub name: String,
    /// The root filesystem being built.
    pub root: Root,
    /// The image directory that contains the root filesystem. Package lists are written here.
    pub image_dir: PathBuf,
    /// Environment variables for commands that run in the container.
    pub environ: BTreeMap<String, String>,
    /// State that build steps pass on to later steps.
    pub state: State,
    /// The progress display.
    pub progress: Progress,
    /// Images of the containers that this container is built from, by container name.
    pub(super) images: BTreeMap<String, Image>,
    /// Caches and temporary mounts in the root filesystem, in mount order.
    pub(super) mounted: Vec<Mounted>,
    /// The value of `mounted` at the checkpoint that `Builder::undo` restores.
    pub(super) undone: Option<Vec<Mounted>>,
    /// Directories that were created only to serve as mount points.
    pub(super) made: Vec<PathBuf>,
    /// The environment variables as they were before the first step.
    pub(super) initial_environ: BTreeMap<String, String>,
    /// The overlay layers that form the root filesystem, or `None` if it is a plain directory.
    pub(super) stack: Option<Stack>,
    /// The version digest before each step and after the last one. Contains only the digests known so far.
    pub(super) boundaries: Vec<Digest>,
    /// Whether the files from which `step_digests` were computed have changed during the build.
    pub(super) basis: Basis,
    /// Whether any later step runs programs in the container. See `BuildStep::runs_programs`.
    pub(super) programs_follow: bool,
    /// Whether this is a forced rebuild, which must not reuse results of earlier builds.
    anew: bool,
    /// Network namespace for commands with network isolation, created on first use.
    pub(super) network: Option<OwnedFd>,
    /// HTTP client for downloads, created on first use.
    client: Option<fetch::Client>,
}

impl<'a> Builder<'a> {
    /// Opens the root filesystem, sets up its mounts and initializes the environment variables.
    pub(super) fn start(job: &Job<'a>) -> Result<Builder<'a>, Failure> {
        let (stack, state, root) = match job.keeps_layers().then(|| on_layers(job)) {
            Some(Ok((stack, state, root))) => (Some(stack), state, root),
            other => {
                if let Some(Err(e)) = other {
                    log::info!("building without the layer cache: {e}");
                }
                (None, None, plain(job)?)
            }
        };
        let mut b = Builder {
            project: job.project,
            storage: job.storage,
            ids: job.ids,
            name: job.name.to_string(),
            root,
            image_dir: job.dir.to_path_buf(),
            environ: BTreeMap::new(),
            state: State::default(),
            progress: Progress::new(
                job.name,
                job.config.setup.len(),
                job.dir,
                job.project.settings.verbose,
            ),
            images: job.images.clone(),
            mounted: Vec::new(),
            undone: None,
            made: Vec::new(),
            initial_environ: BTreeMap::new(),
            stack,
            boundaries: job.boundaries.clone(),
            basis: Basis::default(),
            programs_follow: false,
            anew: job.force,
            network: None,
            client: None,
        };
        let certificates = mounts::add_certificates(&b.root)?;
        b.environ = surroundings::environ(job.project, certificates, &|name| std::env::var(name).ok());
        b.initial_environ = b.environ.clone();
        b.refresh_resolver()?;
        if let Some(state) = state {
            snapshot::restore(&mut b, state)?;
        }
        if job.ids.is_single() {
            // From now on, `chown` calls by this process and its children succeed without any effect.
            seccomp::fake_ownership().map_err(|e| {
                Failure::new(format!(
                    "cannot install the seccomp filter: {e}; vagga needs it to emulate file \
                     ownership without subordinate IDs, so run `vagga _doctor` to set those up"
                ))
            })?;
        }
        Ok(b)
    }

    /// Runs `call` while the directory `hidden` is covered by an empty temporary in-memory directory.
    pub fn without<T>(
        &mut self,
        hidden: &Path,
        call: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let made = match self.root.mkdir(hidden, 0o755) {
            Ok(()) => true,
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => false,
            Err(e) => return Err(Failure::io("create directory", hidden, &e)),
        };
        let result = mounts::hide(&self.root, hidden).and_then(|()| {
            let result = call(self);
            mounts::show(&self.root, hidden)?;
            result
        });
        if made {
            let removed = self.root.rmdir(hidden).at("remove directory", hidden);
            return result.and_then(|value| removed.map(|()| value));
        }
        result
    }

    /// Returns the host path of a source file. A local source (`./x`, `/volumes/NAME/x`) is used in place,
    /// and a remote one is downloaded to the cache. The `urls` are tried in order.
    ///
    /// A forced rebuild downloads files without a checksum again, and falls back to the cached file if that
    /// fails.
    pub fn fetch(&mut self, urls: &[String], sha256: Option<&str>) -> Result<PathBuf, Failure> {
        let request = fetch::Request {
            urls,
            sha256,
            cache: &self.storage.cache,
            project: &self.project.root,
            external_volumes: &self.project.settings.external_volumes,
        };
        let proxies = fetch::Proxies::by_setting(self.project.settings.proxy_env_vars);
        let failed = |e: fetch::FetchError| Failure::new(e.to_string());
        let client = || fetch::Client::new(&proxies);
        let progress = &mut self.progress;
        if self.anew && sha256.is_none() {
            let mut show = |done, total| progress.bytes("downloaded", done, total);
            match fetch::refresh(&mut self.client, &request, client, &mut show) {
                Err(e) if fetch::is_cached(&request) => {
                    progress.warn(&format!("{e}; using the cached file from an earlier build"));
                }
                result => return result.map_err(failed),
            }
        }
        let mut show = |done, total| progress.bytes("downloaded", done, total);
        fetch::fetch(&mut self.client, &request, client, &mut show).map_err(failed)
    }

    /// Returns the host directory that a local source (`./x`, `/volumes/NAME/x`) refers to, or `None` if
    /// `url` is not a local directory.
    pub fn directory_at(&self, address: &str) -> Result<Option<PathBuf>, Failure> {
        let volumes = &self.project.settings.external_volumes;
        match fetch::local_path(address, &self.project.root, volumes) {
            Some(path) => {
                let path = path.map_err(|e| Failure::new(e.to_string()))?;
                Ok(path.is_dir().then_some(path))
            }
            None => Ok(None),
        }
    }

    /// Returns the host directory of a named cache, creating it if necessary.
    pub fn cache_dir(&self, name: &Path) -> Result<PathBuf, Failure> {
        self.storage.make_cache_dir(name)
    }

    /// Mounts a named cache at `mount_point` for the rest of the build, deleting any existing contents of
    /// that directory. Does nothing if something is already mounted there.
    pub fn mount_cache(&mut self, at: &Path, name: &Path) -> Result<(), Failure> {
        if self.mounted.iter().any(|m| m.at == at) {
            return Ok(());
        }
        let dir = self.cache_dir(name)?;
        super::finish::ensure_dir(&self.root, at)?;
        super::finish::empty_dir(&self.root, at)?;
        self.mount_dir(at, &dir, false)
    }

    /// Mounts a host directory over an existing directory in the root filesystem for the rest of the build.
    pub fn mount_dir(&mut self, at: &Path, host: &Path, read_only: bool) -> Result<(), Failure> {
        let cached = host.strip_prefix(&self.storage.cache).ok().filter(|_| !read_only);
        let source = match cached {
            Some(name) => MountSource::Cache(name.to_path_buf()),
            None => MountSource::Host {
                path: host.to_path_buf(),
                read_only,
            },
        };
        self.mount_again(Mounted {
            at: at.to_path_buf(),
            source,
        })
    }

    /// Mounts a host directory read-only at the same path in the root filesystem for the rest of the build.
    /// Directories created for the mount point are removed when it is unmounted.
    pub fn show_dir(&mut self, host: &Path) -> Result<(), Failure> {
        if self.mounted.iter().any(|m| m.at == host) {
            return Ok(());
        }
        let parents: Vec<&Path> = host.ancestors().collect();
        for dir in parents.into_iter().rev().filter(|dir| dir.parent().is_some()) {
            match self.root.mkdir(dir, 0o755) {
                Ok(()) => self.made.push(dir.to_path_buf()),
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                Err(e) => return Err(Failure::io("create directory", dir, &e)),
            }
        }
        self.mount_dir(host, host, true)
    }

    /// Runs `call` with the active distribution. Fails if the container has no base system yet.
    pub fn with_distribution<T>(
        &mut self,
        call: impl FnOnce(&mut dyn Distribution, &mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut distribution = self.state.distribution.take().ok_or_else(|| {
            Failure::new("this step requires a Linux distribution, but the container has none yet")
                .with_hint(NO_BASE)
        })?;
        let result = call(distribution.as_mut(), self);
        self.state.distribution = Some(distribution);
        result
    }

    /// Returns the image of a container that this build depends on.
    pub fn image(&self, container: &str) -> Result<Image, Failure> {
        self.images
            .get(container)
            .cloned()
            .or_else(|| self.storage.current(container))
            .ok_or_else(|| {
                Failure::new(format!(
                    "container {container:?} is not built; run `vagga _build {container}` first"
                ))
            })
    }

    /// Returns the root directory of the image of `container`.
    pub fn image_root(&self, container: &str) -> Result<PathBuf, Failure> {
        self.image(container).map(|image| image.root())
    }

    /// Unmounts everything in the root filesystem and removes the temporary mount points.
    pub(super) fn unmount_all(&mut self) -> Result<(), Failure> {
        mounts::detach(&self.root, &std::mem::take(&mut self.mounted))?;
        for dir in std::mem::take(&mut self.made).iter().rev() {
            match self.root.rmdir(dir) {
                // A step may have added files to the directory or removed it.
                Err(e)
                    if e.kind() != io::ErrorKind::NotFound
                        && e.kind() != io::ErrorKind::DirectoryNotEmpty =>
                {
                    return Err(Failure::io("remove directory", dir, &e))
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Sets up the root filesystem as a plain directory, without layers.
fn plain(job: &Job) -> Result<Root, Failure> {
    let path = job.dir.join("root");
    let root = Root::open(&path).at("open", &path)?;
    stack::standard_directories(&root).at("create the directories of", &path)?;
    mounts::attach(&root, &job.project.root)?;
    Ok(root)
}

/// Sets up the root filesystem as an overlay of the layers cached by earlier builds. Also returns the builder
/// state saved with those layers.
fn on_layers(job: &Job) -> Result<(Stack, Option<Snapshot>, Root), Failure> {
    let (mut stack, state) = Stack::begin(job)?;
    let mounted = stack
        .make_stage(&job.project.root)
        .and_then(|()| stack.mount().at("mount", "layers"));
    match mounted {
        Ok(root) => {
            mounts::attach_staged(&root, &stack.stage()?)?;
            Ok((stack, state, root))
        }
        Err(e) => {
            stack.end();
            Err(e)
        }
    }
}

/// Hint shown when the container has no shell or package manager.
pub(super) const NO_BASE: &str = "start `setup` with a base system, for example `- !Debian bookworm`";
