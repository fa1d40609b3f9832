//! Builds the `ProcessSpec`, which fully describes a container process before anything is started.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use crate::container::{Base, Plan, Source};
use crate::sys::fs::Lock;
use crate::sys::path::Root;
use crate::vagga::config::command::{CommandInfo, Pid1Mode, WriteMode};
use crate::vagga::config::volume::Persistent;
use crate::vagga::config::{Container, Project, Run, Volume};
use crate::vagga::cover::{self, Cover};
use crate::vagga::failure::{exit, Failure, IoContext};
use crate::vagga::ids::{self, IdMaps, Ids};
use crate::vagga::network::hosts;
use crate::vagga::options::Globals;
use crate::vagga::session;
use crate::vagga::storage::{metadata, Image, Storage, VolumeOwner};

use super::environ::{self, Configured, Environ};
use super::volumes::{self, HostFile, Manner, Sources, WORK};
use super::{image_volumes, of_image};
use crate::vagga::program::Program;
use crate::vagga::run::make::chore::Chore;
use crate::vagga::run::make::home_cache;
use crate::vagga::run::make::persistent::{self, Filling};
use crate::vagga::run::make::socket;
use crate::vagga::run::make::stored::Stored;
use crate::vagga::run::make::transient::Transient;
use crate::vagga::run::watch::group::GRACE;
use crate::vagga::run::watch::prober::Probe;

/// Environment variable and path for the metrics that a command publishes to cantal. All containers can use
/// the same path, because each has a private `/dev/shm` that is discarded on exit.
const CANTAL_PATH: (&str, &str) = ("CANTAL_PATH", "/dev/shm/cantal");

/// The inputs shared by all processes of one vagga invocation.
pub struct Context<'a> {
    pub project: &'a Project,
    /// The project's storage directories.
    pub storage: &'a Storage,
    /// Global command-line options.
    pub globals: &'a Globals,
    /// The caller's environment variables.
    pub caller: &'a [(OsString, OsString)],
    /// Name of the top-level command. It may be the init command of a volume.
    pub command: Option<&'a str>,
    /// Name of the service being planned, if the command is a service group.
    pub service: Option<&'a str>,
    /// Name resolution files for a private network. If `None`, the host's files are used.
    pub lookup: Option<&'a Lookup>,
}

/// The contents of `/etc/hosts` and `/etc/resolv.conf` for a private network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lookup {
    /// Contents of `/etc/hosts`.
    pub hosts: Vec<u8>,
    /// Contents of `/etc/resolv.conf`. If `None`, the host's file is used.
    pub resolv_conf: Option<Vec<u8>>,
}

/// Everything needed to start a process in a container.
#[derive(Debug)]
pub struct ProcessSpec {
    /// The program and its arguments.
    pub program: Program,
    /// Absolute path of the working directory inside the container.
    pub work_dir: PathBuf,
    pub environ: Environ,
    /// The operations that build the root file system.
    pub plan: Plan,
    /// Host path of the project mounted at `/work`. Its repository may be stored outside of this directory.
    pub project: Option<PathBuf>,
    /// Tasks to run before the root file system is built.
    pub chores: Vec<Chore>,
    /// The user and group IDs that the process runs as.
    pub ids: Ids,
    /// The UID and GID maps of the container.
    pub maps: IdMaps,
    /// A listening socket that is passed as file descriptor 3.
    pub socket: Option<OwnedFd>,
    /// Whether the process gets a network namespace with only a loopback interface.
    pub isolate: bool,
    /// The readiness check of the command.
    pub probe: Option<Probe>,
    /// Behavior of the container's init process.
    pub pid1: Pid1Mode,
    /// Grace period for the processes that remain after the command exits.
    pub grace: Duration,
    /// Whether to prevent the command from mounting, so that it cannot undo the restrictions of the mount
    /// plan.
    pub fixed_mounts: bool,
    /// An existing user namespace for the command to enter. The command cannot change its mounts there.
    pub enclosure: Option<OwnedFd>,
    /// File descriptors that the mount plan refers to and that must stay open.
    pub mounted: Vec<OwnedFd>,
    /// The private writable root, if the command has one.
    pub transient: Option<Transient>,
    /// Volumes that this command initializes. They are committed if the command succeeds.
    pub fillings: Vec<Filling>,
    /// Prevents `vagga _clean` from removing the image.
    pub _held: Option<Lock>,
}

impl Context<'_> {
    /// Builds the process spec of a command. The environment variables in `fixed` override all others.
    pub fn process(
        &self,
        info: &CommandInfo,
        arguments: &[String],
        fixed: &[(String, String)],
    ) -> Result<ProcessSpec, Failure> {
        let container = self.container(&info.container)?;
        let image = self.image(&info.container)?;
        let maps = ids::maps_for(&container.uids, &container.gids)?;
        let manner = match info.run {
            Run::Image(_) => Manner::OfImage {
                writable: info.write_mode != WriteMode::read_only,
            },
            _ => Manner::Usual,
        };
        let image_volumes = self.image_volumes(container, info, &image)?;
        let (info, arguments) = of_image::said(info, &image, &maps, arguments)?;
        let (info, arguments) = (&info, &arguments[..]);
        let ids = command_ids(info, &maps)?;
        // If vagga runs as root, root in the container may be the host's root, which can modify the host
        // through procfs without any capability.
        let guard = nix::unistd::geteuid().is_root();
        let chores = RefCell::new(Vec::new());
        let fillings = RefCell::new(Vec::new());
        let (changes, reads) = (
            has_vagga_binary(container, info),
            self.reads_storage(info, arguments),
        );
        let cover = if changes {
            // A nested vagga builds images in the storage, so the storage must stay accessible.
            Cover::default()
        } else {
            Cover::of(self.project)
        };
        let seen = (guard, &cover, reads, manner);
        let mut ops = self.operations(container, info, &image_volumes, seen, &chores, &fillings)?;
        let mut environ = self.environ(&image, container, info, fixed)?;
        session::add_certificates(&mut ops);
        ops.extend(session::agent(&mut environ.above, session::agent_of(self.caller)));
        let transient = match info.write_mode {
            WriteMode::read_only => None,
            WriteMode::transient_hard_link_copy => {
                Some(Transient::create(&self.project.root, self.storage, &image)?)
            }
        };
        chores
            .borrow_mut()
            .extend(transient.as_ref().map(Transient::chore));
        let unchanged = || Base::Bind {
            source: self.stored(&image.root()).source(),
            write: false,
        };
        let base = transient.as_ref().map_or_else(unchanged, Transient::base);
        Ok(ProcessSpec {
            program: Program::new(&info.run, &container.default_shell, arguments),
            work_dir: self.work_dir(info.work_dir.as_deref()),
            environ,
            plan: Plan { base, ops },
            project: Some(self.project.root.clone()),
            chores: chores.into_inner(),
            ids,
            maps,
            socket: info
                .common
                .pass_tcp_socket
                .as_deref()
                .map(socket::listen)
                .transpose()?,
            isolate: self.globals.isolate_network || info.common.isolate_network,
            probe: info
                .ready
                .as_ref()
                .map(|ready| Probe::new(ready, info, &container.default_shell))
                .transpose()?,
            pid1: info.pid1mode,
            grace: GRACE,
            fixed_mounts: guard || changes,
            enclosure: None,
            mounted: Vec::new(),
            transient,
            fillings: fillings.into_inner(),
            _held: self.storage.use_image(&image),
        })
    }

    fn image_volumes(
        &self,
        container: &Container,
        info: &CommandInfo,
        image: &Image,
    ) -> Result<BTreeMap<PathBuf, Persistent>, Failure> {
        if let Some(warning) = image_volumes::unrecorded_warning(info, image) {
            log::warn!("{warning}");
        }
        let owner = match (self.command, self.service) {
            (Some(group), Some(service)) => VolumeOwner::service(group, service),
            (Some(command), None) => VolumeOwner::command(command),
            (None, _) => return Ok(BTreeMap::new()),
        };
        image_volumes::find(owner, container, info, image)
    }

    fn environ(
        &self,
        image: &Image,
        container: &Container,
        info: &CommandInfo,
        fixed: &[(String, String)],
    ) -> Result<Environ, Failure> {
        let of_image =
            metadata::read_environ(&image.dir).at("read the environment variables of", &image.dir)?;
        let configured = Configured {
            image: &of_image,
            file: container.environ_file.as_ref(),
            container: &container.environ,
            command: &info.environ,
            fixed,
        };
        let settings = &self.project.settings;
        let mut environ = environ::layers(self.caller, settings, self.globals, configured);
        if volumes::has_own_memory(container, &info.volumes) {
            let (name, path) = CANTAL_PATH;
            environ.below.entry(name.into()).or_insert(path.into());
        }
        Ok(environ)
    }

    /// Returns the container `name`. Fails if it is a data container, which cannot run commands.
    fn container(&self, name: &str) -> Result<&Container, Failure> {
        let container = self.known_container(name)?;
        if container.is_data_container() {
            return Err(Failure::new(format!(
                "container {name:?} is a data container (it sets data-dirs) and cannot run commands"
            ))
            .with_hint(format!(
                "mount it as a volume in another container: `/some/dir: !Container {name}`"
            )));
        }
        Ok(container)
    }

    fn known_container(&self, name: &str) -> Result<&Container, Failure> {
        self.project
            .config
            .containers
            .get(name)
            .ok_or_else(|| Failure::new(format!("container {name:?} not found")))
    }

    /// Returns the current image of the container `name`. Fails if the container is not built.
    fn image(&self, name: &str) -> Result<Image, Failure> {
        self.known_container(name)?;
        self.storage.current(name).ok_or_else(|| {
            Failure::new(format!("container {name:?} is not built"))
                .with_hint(format!("run `vagga _build {name}`"))
        })
    }

    /// Returns all mount operations of the container. Any preparation that they need is added to
    /// `setup_tasks` and `pending_volumes`.
    fn operations(
        &self,
        container: &Container,
        info: &CommandInfo,
        image_volumes: &BTreeMap<PathBuf, Persistent>,
        (guard, cover, reads_storage, manner): (bool, &Cover, bool, Manner),
        chores: &RefCell<Vec<Chore>>,
        fillings: &RefCell<Vec<Filling>>,
    ) -> Result<Vec<crate::container::Op>, Failure> {
        let binary = std::env::current_exe().unwrap_or_default();
        let cache = &self.storage.cache;
        self.make_cache_dirs(container, info)?;
        self.make_node_modules(container);
        let present = |path: &'static str| {
            let path = Path::new(path);
            fs::metadata(path).is_ok().then_some(HostFile::Host(path))
        };
        self.make_sources(container, info)?;
        let own_root = match manner {
            Manner::Usual => None,
            Manner::OfImage { .. } => Some(self.stored(&self.image(&info.container)?.root())),
        };
        let persistent = |target: &Path, volume: &_| {
            let like = own_root.clone().map(|root| (root, target.to_path_buf()));
            let prepared = persistent::prepare(self.project, self.storage, volume, self.command, like)?;
            chores.borrow_mut().extend(prepared.chore);
            fillings.borrow_mut().extend(prepared.filling);
            Ok(prepared.dir.source())
        };
        let hosts = hosts::with_own_name();
        let image = |name: &str| Ok(self.stored(&self.image(name)?.root()).source());
        let sources = Sources {
            project: &self.project.root,
            cache,
            external: &self.project.settings.external_volumes,
            binary_dir: binary.parent().unwrap_or(Path::new("/")),
            resolv_conf: match self.lookup.and_then(|l| l.resolv_conf.as_deref()) {
                Some(text) => Some(HostFile::Text(text)),
                None => present("/etc/resolv.conf"),
            },
            hosts: match self.lookup {
                Some(lookup) => Some(HostFile::Text(&lookup.hosts)),
                None => match &hosts {
                    Some(text) => Some(HostFile::Text(text.as_bytes())),
                    None => present("/etc/hosts"),
                },
            },
            image: &image,
            persistent: &persistent,
            image_volumes,
            home_cache: match manner {
                Manner::Usual => self.home_cache(info, chores),
                Manner::OfImage { .. } => None,
            },
            cover,
            reads_storage,
            guard,
            manner,
        };
        volumes::operations(container, &info.volumes, &sources)
    }

    /// Returns whether a command needs to read `.vagga`, because its command line mentions that directory or
    /// its working directory is inside it.
    fn reads_storage(&self, info: &CommandInfo, arguments: &[String]) -> bool {
        let is_named = |text: &str| cover::is_named(text.as_ref());
        let work_dir = self.work_dir(info.work_dir.as_deref());
        is_named(&format!("{:?}", info.run))
            || arguments.iter().any(|argument| is_named(argument))
            || work_dir.starts_with("/work/.vagga")
    }

    /// Creates the missing project directories that `!BindRW` volumes refer to, because git does not track
    /// empty directories. A missing `!BindRO` source is an error.
    fn make_sources(&self, container: &Container, info: &CommandInfo) -> Result<(), Failure> {
        let project = Root::open(&self.project.root).at("open", &self.project.root)?;
        let mut volumes = container.volumes.clone();
        volumes.extend(info.volumes.clone());
        for (target, volume) in &volumes {
            let (Volume::BindRW(path) | Volume::BindRO(path)) = volume else {
                continue;
            };
            let Some(inside) = path.strip_prefix(WORK).ok().filter(|p| project.lstat(p).is_err()) else {
                continue;
            };
            if let Volume::BindRO(_) = volume {
                return Err(
                    Failure::new(format!("cannot mount {target:?}: {path:?} does not exist"))
                        .with_exit(exit::SETUP)
                        .with_hint(
                            "/work is the project directory; create the file or directory there, or correct \
                         the path",
                        ),
                );
            }
            project.mkdir_all(inside, 0o755).at("create directory", inside)?;
        }
        Ok(())
    }

    /// Returns the mount source for the command's `~/.cache`.
    fn home_cache(&self, info: &CommandInfo, chores: &RefCell<Vec<Chore>>) -> Option<Source> {
        let owner = (info.external_user_id.unwrap_or(info.user_id), info.group_id);
        let caches = self.stored(&self.storage.home_caches());
        let (dir, chore) = home_cache::prepare(caches, self.storage, &info.container, owner)?;
        chores.borrow_mut().extend(chore);
        Some(dir.source())
    }

    /// Creates an empty `node_modules` next to each `package.json` that the container's build uses.
    ///
    /// Vite and other tools write to the nearest `node_modules`, which would otherwise be in the read-only
    /// image. Package lookup still continues in the parent directories. If the project is read-only, the
    /// error is only logged.
    fn make_node_modules(&self, container: &Container) {
        let manifests = container.setup.iter().flat_map(|step| step.project_files());
        for file in manifests.filter(|file| file.ends_with("package.json")) {
            let dir = file.with_file_name("node_modules");
            let made = Root::open(&self.project.root).and_then(|project| match project.lstat(&dir) {
                Ok(_) => Ok(()),
                Err(_) => project.mkdir(&dir, 0o755),
            });
            if let Err(e) = made {
                log::info!("cannot create {dir:?}: {e}");
            }
        }
    }

    /// Creates the directories of `!CacheDir` volumes on first use.
    fn make_cache_dirs(&self, container: &Container, info: &CommandInfo) -> Result<(), Failure> {
        let volumes = container.volumes.values().chain(info.volumes.values());
        for volume in volumes {
            let Volume::CacheDir(path) = volume else {
                continue;
            };
            let is_plain = path.components().all(|c| matches!(c, Component::Normal(_)));
            if path.as_os_str().is_empty() || !is_plain {
                // The invalid path is rejected later with the documented error message.
                continue;
            }
            let cache = &self.storage.cache;
            if self.project.settings.cache_dir.is_none() {
                self.storage.create_dir(cache)?;
            }
            let made = self.storage.make_cache_dir(path);
            made.map_err(|e| {
                e.about(format_args!("cannot mount !CacheDir {path:?}"))
                    .with_exit(exit::SETUP)
            })?;
        }
        Ok(())
    }

    fn stored(&self, path: &Path) -> Stored {
        Stored::new(&self.project.root, self.storage, path)
    }

    pub(super) fn work_dir(&self, configured: Option<&Path>) -> PathBuf {
        let relative = configured.unwrap_or(&self.project.work_dir);
        match relative.as_os_str().is_empty() {
            true => WORK.into(),
            false => Path::new(WORK).join(relative),
        }
    }
}

/// Checks that all external volumes exist, even if no container mounts them.
pub fn check_external_volumes(project: &Project) -> Result<(), Failure> {
    for (name, path) in &project.settings.external_volumes {
        if let Err(e) = fs::metadata(path) {
            return Err(
                Failure::new(format!("cannot access external volume {name:?} at {path:?}: {e}"))
                    .with_exit(exit::SETUP)
                    .with_hint(format!(
                        "create {path:?}, or remove {name:?} from external-volumes in your settings"
                    )),
            );
        }
    }
    Ok(())
}

/// Returns the user and group IDs of a command. Fails if one of them is not mapped in the container.
fn command_ids(info: &CommandInfo, maps: &IdMaps) -> Result<Ids, Failure> {
    let inside = info.external_user_id.unwrap_or(info.user_id);
    let check = |map: &crate::sys::namespace::IdMap, id: u32, key: &str| {
        map.to_outside(id).map(drop).ok_or_else(|| {
            let failure = Failure::new(format!(
                "{key} {id} does not exist in container {:?}",
                info.container
            ))
            .with_exit(exit::SETUP);
            match maps.is_single() {
                true => failure.with_hint(
                    "without subordinate IDs, only ID 0 exists; run `vagga _doctor` for setup instructions",
                ),
                false => {
                    failure.with_hint("add user IDs to the container's `uids`, and group IDs to its `gids`")
                }
            }
        })
    };
    let key = match info.external_user_id {
        Some(_) => "external-user-id",
        None => "user-id",
    };
    check(&maps.uid, inside, key)?;
    check(&maps.gid, info.group_id, "group-id")?;
    for gid in &info.supplementary_gids {
        check(&maps.gid, *gid, "supplementary-gids: group")?;
    }
    Ok(Ids {
        uid: info.user_id,
        external: info.external_user_id,
        gid: info.group_id,
        groups: info.supplementary_gids.clone(),
    })
}

/// Returns whether the command mounts `!VaggaBin`. The directory of the vagga binary may belong to the user,
/// so the command must not be able to remount it writable.
fn has_vagga_binary(container: &Container, info: &CommandInfo) -> bool {
    container
        .volumes
        .values()
        .chain(info.volumes.values())
        .any(|volume| *volume == Volume::VaggaBin)
}
