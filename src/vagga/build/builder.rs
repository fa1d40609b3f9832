//! The builder: what a build step has in its hands.
//!
//! It runs as user 0 of the container's user namespace, in mount, PID and IPC namespaces of its own. The
//! host's file system is visible at its own paths, so the project, the cache and host programs are used by
//! their normal paths. Steps write into the new root only through [`Builder::root`], which resolves every
//! path beneath it; `/work`, the caches and the kernel's file systems are mounted there. Programs of the new
//! root run only through [`Builder::run`], which confines them to it.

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

/// The build of one container.
pub struct Builder<'a> {
    /// The project; its files are at their host paths.
    pub project: &'a Project,
    /// Images and caches, at their host paths.
    pub storage: &'a Storage,
    /// The id maps of this container.
    pub ids: &'a IdMaps,
    /// Container name.
    pub name: String,
    /// The file system being built.
    pub root: Root,
    /// The directory around it; lists of packages go here.
    pub image_dir: PathBuf,
    /// Environment of guest commands.
    pub environ: BTreeMap<String, String>,
    /// What steps leave to later ones.
    pub state: State,
    /// Display.
    pub progress: Progress,
    /// Images of the containers this one is built from.
    pub(super) images: BTreeMap<String, Image>,
    /// Caches and temporary mounts in the root, in the order of mounting.
    pub(super) mounted: Vec<Mounted>,
    /// The same as it was where [`Builder::undo`] goes back to.
    pub(super) undone: Option<Vec<Mounted>>,
    /// Directories that are there only to be mounted on.
    pub(super) made: Vec<PathBuf>,
    /// The environment before the first step.
    pub(super) initial_environ: BTreeMap<String, String>,
    /// The root is an overlay of layers, not a directory of its own.
    pub(super) stack: Option<Stack>,
    /// The version's digest before every step and after the last one, as far as it is known.
    pub(super) boundaries: Vec<Digest>,
    /// What is known of the files that they were computed from.
    pub(super) basis: Basis,
    /// A step after the present one runs programs, see [`super::step::BuildStep::runs_programs`].
    pub(super) programs_follow: bool,
    /// Nothing of earlier builds may be used.
    anew: bool,
    /// Network namespace of isolated commands, made when first needed.
    pub(super) network: Option<OwnedFd>,
    /// Connections for downloads, made when first needed.
    client: Option<fetch::Client>,
}

impl<'a> Builder<'a> {
    /// Opens the prepared root, mounts what belongs in it, sets the environment.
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
            // From here on changes of ownership, of this process and of every command, succeed without
            // effect.
            seccomp::fake_ownership().map_err(|e| {
                Failure::new(format!(
                    "cannot install the seccomp filter: {e}; vagga needs it to emulate file \
                     ownership without subordinate IDs, so run `vagga _doctor` to set those up"
                ))
            })?;
        }
        Ok(b)
    }

    /// Does something while a directory is hidden by an empty one, which is in memory and vanishes afterwards.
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

    /// Makes a file available: a local source (`./x`, `/volumes/NAME/x`) as it is, a download in the cache.
    /// Returns its path on the host. The addresses are tried in order. A forced build fetches again what has no
    /// digest; where that fails, the file in the cache serves.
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

    /// The directory of the host that a local source (`./x`, `/volumes/NAME/x`) names, if it is one.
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

    /// The host directory of a named cache, created if missing.
    pub fn cache_dir(&self, name: &Path) -> Result<PathBuf, Failure> {
        self.storage.make_cache_dir(name)
    }

    /// Mounts a named cache at a directory of the root until the end of the build. Whatever the image has
    /// there is deleted; a second mount at the same place does nothing.
    pub fn mount_cache(&mut self, at: &Path, name: &Path) -> Result<(), Failure> {
        if self.mounted.iter().any(|m| m.at == at) {
            return Ok(());
        }
        let dir = self.cache_dir(name)?;
        super::finish::ensure_dir(&self.root, at)?;
        super::finish::empty_dir(&self.root, at)?;
        self.mount_dir(at, &dir, false)
    }

    /// Mounts a host directory over an existing directory of the root until the end of the build.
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

    /// Mounts a host directory at its own path in the root, read-only, until the end of the build.
    /// Directories made for that go with it.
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

    /// Calls the active base system, or fails when there is none.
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

    /// The image of a container that this one is built from.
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

    /// The root of such an image.
    pub fn image_root(&self, container: &str) -> Result<PathBuf, Failure> {
        self.image(container).map(|image| image.root())
    }

    /// Detaches everything that was mounted in the root.
    pub(super) fn unmount_all(&mut self) -> Result<(), Failure> {
        mounts::detach(&self.root, &std::mem::take(&mut self.mounted))?;
        for dir in std::mem::take(&mut self.made).iter().rev() {
            match self.root.rmdir(dir) {
                // A step may have put something there, or removed it.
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

/// A root of its own: the prepared directory.
fn plain(job: &Job) -> Result<Root, Failure> {
    let path = job.dir.join("root");
    let root = Root::open(&path).at("open", &path)?;
    stack::standard_directories(&root).at("create the directories of", &path)?;
    mounts::attach(&root, &job.project.root)?;
    Ok(root)
}

/// A root made of layers: those of the steps that were done in an earlier build, with what it knew then.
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

/// What to do where a shell or a package manager is missing.
pub(super) const NO_BASE: &str = "start `setup` with a base system, for example `- !Debian bookworm`";
