//! Builds the `VaggaProcessSpec`, which fully describes a container process before anything is started.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use common::container::dev::METRICS_VARIABLE;
use common::container::{BindMountSource, MountPlan, RootfsBaseFilesystem};
use common::lithos_config::hook::ServiceHook;
use common::service::{PersistentVolumeOptions, Pid1Mode, RootfsWriteMode, ServiceSpec};
use sys::fs::FileLock;
use sys::path::ConfinedRootDir;
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_base::ids::{self, CommandUidAndGids, ContainerIdMaps};
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::{CommandScriptOrArgv, VaggaContainerConfig, VaggaProject, VaggaVolumeConfig};
use vagga_project::container::program::ProgramInvocation;
use vagga_project::container::{host_integration, hosts};
use vagga_project::storage::masking::{self, MaskedProjectDirs};
use vagga_project::storage::{ContainerImage, ProjectStorage, metadata};

use super::environ::{self, ConfiguredEnvVars, LayeredCommandEnvVars};
use super::volumes::{
    self, ContainerMountPlanParams, DefaultMountConvention, DnsConfigFileOrigin, PROJECT_MOUNT_POINT,
};
use super::{image_command, image_volumes, sysctls};
use crate::session::{self, InteractiveDefaults};
use crate::setup::persistent::{self, PendingVolumeInit};
use crate::setup::service_root;
use crate::setup::storage_path::ConfinedStoragePath;
use crate::setup::storage_task::StorageSetupTask;
use crate::setup::transient::TransientRootfs;
use crate::setup::{home_cache, socket};
use crate::supervision::group::DEFAULT_GRACE_PERIOD;
use crate::supervision::prober::ServiceProbes;

/// The inputs shared by all processes of one vagga invocation.
pub struct InvocationWideSettings<'a> {
    pub project: &'a VaggaProject,
    /// The project's storage directories.
    pub storage: &'a ProjectStorage,
    /// Global command-line options.
    pub globals: &'a VaggaGlobalOptions,
    /// The caller's environment variables.
    pub caller_env: &'a [(OsString, OsString)],
    /// Name of the top-level command that is being run. It is needed because this command may be the
    /// `init-command` of a persistent volume.
    pub command: Option<&'a str>,
    /// Name of the service whose process spec is being built, if the command is a service group.
    pub service: Option<&'a str>,
    /// The `/etc/hosts` and `/etc/resolv.conf` files for a private network. If `None`, the host's files are
    /// used.
    pub name_resolution: Option<&'a GeneratedDnsFileContents>,
    /// The temporary directory for the anonymous volumes of a one-off command, which must not use its service's.
    pub one_off_volumes: Option<&'a ConfinedStoragePath>,
}

/// The contents of `/etc/hosts` and `/etc/resolv.conf` for a private network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GeneratedDnsFileContents {
    /// Contents of `/etc/hosts`.
    pub hosts: Vec<u8>,
    /// Contents of `/etc/resolv.conf`. If `None`, the host's file is used.
    pub resolv_conf: Option<Vec<u8>>,
}

/// The settings that only the services of a group have.
#[derive(Debug, Clone, Copy, Default)]
pub struct ServiceProcessOptions {
    /// The signal that the command receives instead of SIGTERM.
    pub stop_signal: Option<i32>,
    /// Whether the init process reports that the program is running.
    pub reports_exec: bool,
    /// Whether the container leaves vagga's session, so that it cannot take over the terminal.
    pub has_own_session: bool,
}

/// Everything needed to start a process in a container.
#[derive(Debug)]
pub struct VaggaProcessSpec {
    /// The program and its arguments.
    pub program: ProgramInvocation,
    /// Absolute path of the working directory inside the container.
    pub work_dir: PathBuf,
    /// Whether a missing working directory is created, as in Docker.
    pub creates_work_dir: bool,
    pub environ: LayeredCommandEnvVars,
    pub interactive: Option<InteractiveDefaults>,
    /// The operations that build the root file system.
    pub plan: MountPlan,
    /// Host path of the project that is mounted at `/work`. The project's Git repository may be stored
    /// outside this directory.
    pub project: Option<PathBuf>,
    /// Storage operations, such as creating volumes, to run before the root file system is built.
    pub setup_tasks: Vec<StorageSetupTask>,
    /// The user and group IDs that the process runs as.
    pub ids: CommandUidAndGids,
    /// The UID and GID maps of the container.
    pub maps: ContainerIdMaps,
    /// A listening socket that is passed as file descriptor 3.
    pub socket: Option<OwnedFd>,
    /// Whether the process gets a network namespace with only a loopback interface.
    pub isolate_network: bool,
    /// The readiness check of the command.
    pub probe: Option<ServiceProbes>,
    pub post_start: Vec<ServiceHook>,
    pub pre_stop: Vec<ServiceHook>,
    /// Behavior of the container's init process.
    pub pid1: Pid1Mode,
    /// Time that the container's remaining processes get to exit after the command has exited, before they
    /// are killed.
    pub grace: Duration,
    pub service: ServiceProcessOptions,
    /// Whether to prevent the command from mounting file systems, so that it cannot undo read-only or hiding
    /// mounts in `plan`.
    pub forbid_mounts: bool,
    /// An existing user namespace for the command to enter. From within that namespace, the command cannot
    /// change the container's mounts.
    pub user_namespace: Option<OwnedFd>,
    /// File descriptors that the mount operations in `plan` refer to. They must stay open until those
    /// operations have run.
    pub mount_fds: Vec<OwnedFd>,
    /// The command's private, temporary, writable root file system, if it has one.
    pub transient: Option<TransientRootfs>,
    /// Persistent volumes that this command initializes. They are marked as initialized only if the command
    /// succeeds.
    pub pending_volumes: Vec<PendingVolumeInit>,
    /// Prevents builds and `vagga clean` from reusing or removing the mounted images.
    pub _image_locks: Vec<FileLock>,
}

impl InvocationWideSettings<'_> {
    /// Builds the process spec of a command. The environment variables in `fixed` override all others.
    pub fn plan_process(
        &self,
        info: &ServiceSpec,
        arguments: &[String],
        fixed: &[(String, String)],
    ) -> Result<VaggaProcessSpec, VaggaError> {
        self.plan_with_root(info, arguments, fixed, &|image| self.writable_root(image))
    }

    /// Like [`Self::plan_process`], with another source for a writable root file system.
    pub(crate) fn plan_with_root(
        &self,
        info: &ServiceSpec,
        arguments: &[String],
        fixed: &[(String, String)],
        writable_root: &dyn Fn(&ContainerImage) -> Result<TransientRootfs, VaggaError>,
    ) -> Result<VaggaProcessSpec, VaggaError> {
        let container = self.runnable_container(&info.container)?;
        let image = self.image(&info.container)?;
        let maps = ids::maps_for(&container.uids, &container.gids)?;
        let convention = DefaultMountConvention::of(info);
        let image_volumes = self.image_volumes(container, info, &image)?;
        let maps_user = matches!(&info.run, CommandScriptOrArgv::Image(options) if options.map_user);
        let (info, arguments) = image_command::resolve(info, &image, &maps, arguments)?;
        let (info, arguments) = (&info, &arguments[..]);
        let ServiceSpec {
            run,
            work_dir,
            write_mode,
            pid1mode,
            checks,
            privileges,
            network,
            post_start,
            pre_stop,
            common,
            // The methods below read these fields.
            container: _,
            environ: _,
            unset_environ: _,
            volumes: _,
            user_id: _,
            group_id: _,
            supplementary_gids: _,
            external_user_id: _,
            // The supervisor of a group applies these fields.
            dependencies: _,
            job: _,
            pre_start_of: _,
            restart: _,
            max_restarts: _,
            stop: _,
            image_source: _,
            tty: _,
            stdin_open: _,
            // The command line applies these fields.
            accepts_arguments: _,
            watch: _,
            // The Compose reader reports each of these settings as a difference.
            production: _,
        } = info;
        if *pid1mode == Pid1Mode::exec && !(post_start.is_empty() && pre_stop.is_empty()) {
            let failure =
                VaggaError::new("cannot run hooks beside a program that is PID 1, such as s6-overlay");
            return Err(failure.with_hint("move the hooks into the image's start and stop scripts"));
        }
        sysctls::check(privileges, network.is_some())?;
        let mut ids = command_ids(info, &maps)?;
        let can_map_user = maps_user && ids.uid != 0 && ids.external.is_none();
        if can_map_user && image_command::user_needs_project_access(self.project, info, &image, ids.uid) {
            (ids.external, ids.swaps_with_root) = (Some(0), true);
            common::report!(
                "note: in container {:?}, user {} and root trade places as file owners, so that the user can \
                 write to the project; if the program checks owners, mount the project read-only",
                info.container,
                ids.uid
            );
        }
        // If vagga runs as root, root in the container may be the host's root, which can modify the host
        // through procfs without any capability.
        let is_host_root = nix::unistd::geteuid().is_root();
        let setup_tasks = RefCell::new(Vec::new());
        let pending_volumes = RefCell::new(Vec::new());
        let (has_nested_vagga, reads_storage) = (
            has_vagga_binary(container, info),
            self.reads_storage(info, arguments),
        );
        let mut cover = MaskedProjectDirs::for_project(self.project, self.storage);
        if has_nested_vagga {
            cover = cover.with_nested_vagga();
        }
        let mount_settings = (is_host_root, &cover, reads_storage, convention);
        let (mut ops, volume_locks) = self.mount_operations(
            container,
            info,
            &image_volumes,
            mount_settings,
            &setup_tasks,
            &pending_volumes,
        )?;
        let mut environ = self.environ(&image, container, info, fixed)?;
        if convention.hides_project() {
            environ.load_project_file(&self.project.root)?;
            if let Some((network, service)) = network.as_ref().zip(self.service) {
                let hostname = network.hostname.as_deref().unwrap_or(service);
                environ
                    .defaults
                    .entry("HOSTNAME".into())
                    .or_insert(hostname.into());
            }
        }
        let is_image_command = convention != DefaultMountConvention::Vagga;
        let interactive = self.service.is_none().then(InteractiveDefaults::detect).flatten();
        // Other commands are rarely entered, and start faster without the session directory.
        if is_image_command || self.service.is_some() || interactive.is_some() {
            session::add_mounts(&mut ops, self.home_cache(info, &setup_tasks));
        }
        host_integration::add_certificates(&mut ops);
        ops.extend(host_integration::forward_ssh_agent(
            &mut environ.overrides,
            host_integration::ssh_agent_socket(self.caller_env),
        ));
        let transient = match write_mode {
            RootfsWriteMode::read_only => None,
            RootfsWriteMode::transient_hard_link_copy => Some(writable_root(&image)?),
        };
        setup_tasks
            .borrow_mut()
            .extend(transient.as_ref().map(TransientRootfs::setup_task));
        let read_only_base = || RootfsBaseFilesystem::Bind {
            source: self.storage_path(&image.root()).source(),
            write: false,
        };
        let base = transient
            .as_ref()
            .map_or_else(read_only_base, TransientRootfs::base);
        Ok(VaggaProcessSpec {
            program: ProgramInvocation::new(run, &container.default_shell, arguments),
            work_dir: self.work_dir(work_dir.as_deref()),
            creates_work_dir: is_image_command,
            environ,
            interactive,
            plan: MountPlan { base, ops },
            project: (!convention.hides_project()).then(|| self.project.root.clone()),
            setup_tasks: setup_tasks.into_inner(),
            ids,
            maps,
            socket: common
                .pass_tcp_socket
                .as_deref()
                .map(socket::listen)
                .transpose()?,
            isolate_network: self.globals.isolate_network || common.isolate_network,
            probe: ServiceProbes::new(checks, &container.default_shell)?,
            post_start: post_start.clone(),
            pre_stop: pre_stop.clone(),
            pid1: *pid1mode,
            grace: DEFAULT_GRACE_PERIOD,
            service: Default::default(),
            forbid_mounts: is_host_root || has_nested_vagga,
            user_namespace: None,
            mount_fds: Vec::new(),
            transient,
            pending_volumes: pending_volumes.into_inner(),
            _image_locks: volume_locks
                .into_iter()
                .chain(self.storage.use_image(&image))
                .collect(),
        })
    }

    fn writable_root(&self, image: &ContainerImage) -> Result<TransientRootfs, VaggaError> {
        let is_one_off = self.one_off_volumes.is_some();
        match self.command.zip(self.service) {
            Some((group, service)) if !is_one_off && self.project.is_compose_group(group) => {
                service_root::open(self.project, self.storage, service, image)
            }
            _ => TransientRootfs::create(&self.project.root, self.storage, image),
        }
    }

    fn image_volumes(
        &self,
        container: &VaggaContainerConfig,
        info: &ServiceSpec,
        image: &ContainerImage,
    ) -> Result<BTreeMap<PathBuf, PersistentVolumeOptions>, VaggaError> {
        self.volume_owner().map_or(Ok(BTreeMap::new()), |owner| {
            image_volumes::find((self.project, self.storage), owner, container, info, image)
        })
    }

    fn volume_owner(&self) -> Option<AnonymousVolumeOwner<'_>> {
        Some(AnonymousVolumeOwner::new(self.command?, self.service))
    }

    fn environ(
        &self,
        image: &ContainerImage,
        container: &VaggaContainerConfig,
        info: &ServiceSpec,
        fixed: &[(String, String)],
    ) -> Result<LayeredCommandEnvVars, VaggaError> {
        let mut image_variables =
            metadata::read_environ(&image.dir).with_path("read the environment variables of", &image.dir)?;
        image_variables.retain(|name, _| !info.unset_environ.contains(name));
        let configured = ConfiguredEnvVars {
            image: &image_variables,
            file: container.environ_file.as_ref(),
            container: &container.environ,
            command: &info.environ,
            fixed,
        };
        let settings = &self.project.settings;
        let mut environ = environ::combine_layers(self.caller_env, settings, self.globals, configured);
        if volumes::has_private_shm(container, &info.volumes) {
            let (name, path) = METRICS_VARIABLE;
            environ.defaults.entry(name.into()).or_insert(path.into());
        }
        Ok(environ)
    }

    /// Returns the container `name`. Fails if it is a data-only container (one that sets `data-dirs`), which
    /// cannot run commands.
    fn runnable_container(&self, name: &str) -> Result<&VaggaContainerConfig, VaggaError> {
        let container = self.find_container(name)?;
        if container.is_data_container() {
            return Err(VaggaError::new(format!(
                "container {name:?} is a data container (it sets data-dirs) and cannot run commands"
            ))
            .with_hint(format!(
                "mount it as a volume in another container: `/some/dir: !Container {name}`"
            )));
        }
        Ok(container)
    }

    pub fn find_container(&self, name: &str) -> Result<&VaggaContainerConfig, VaggaError> {
        self.project.config.containers.get(name).ok_or_else(|| {
            VaggaError::new(format!(
                "container {name:?} not found; check the name against `containers` in vagga.yaml"
            ))
        })
    }

    /// Returns the current image of the container `name`. Fails if the container is not built.
    pub fn image(&self, name: &str) -> Result<ContainerImage, VaggaError> {
        self.find_container(name)?;
        self.storage.current_image(name).ok_or_else(|| {
            VaggaError::new(format!("container {name:?} is not built"))
                .with_hint(format!("run `vagga build {name}`"))
        })
    }

    /// Returns all mount operations of the container, and the locks of the images that are mounted as volumes.
    /// Any preparation that the mounts need is added to `setup_tasks` and `pending_volumes`.
    fn mount_operations(
        &self,
        container: &VaggaContainerConfig,
        info: &ServiceSpec,
        image_volumes: &BTreeMap<PathBuf, PersistentVolumeOptions>,
        (is_host_root, cover, reads_storage, convention): (
            bool,
            &MaskedProjectDirs,
            bool,
            DefaultMountConvention,
        ),
        setup_tasks: &RefCell<Vec<StorageSetupTask>>,
        pending_volumes: &RefCell<Vec<PendingVolumeInit>>,
    ) -> Result<(Vec<common::container::MountOperation>, Vec<FileLock>), VaggaError> {
        let binary = std::env::current_exe().unwrap_or_default();
        let cache = &self.storage.cache;
        self.create_cache_dirs(container, info)?;
        self.create_node_modules(container);
        let host_file_if_exists = |path: &'static str| {
            let path = Path::new(path);
            fs::metadata(path)
                .is_ok()
                .then_some(DnsConfigFileOrigin::Host(path))
        };
        self.create_bind_sources(container, info, convention, cover)?;
        let image_root = match convention {
            DefaultMountConvention::Vagga => None,
            DefaultMountConvention::Docker { .. } => {
                let command = self.command.unwrap_or_default();
                let image = self.image(self.project.config.volume_container(command, info))?;
                Some(self.storage_path(&image.root()))
            }
        };
        let persistent = |target: &Path, volume: &PersistentVolumeOptions| {
            let seed = image_root.clone().map(|root| (root, target.to_path_buf()));
            let prepared = match (self.one_off_volumes, self.volume_owner()) {
                (Some(dir), Some(owner)) if owner.owns(&volume.name) => {
                    persistent::prepare_temporary(dir, volume, seed)?
                }
                _ => persistent::prepare(self.project, self.storage, volume, self.command, seed)?,
            };
            setup_tasks.borrow_mut().extend(prepared.setup_task);
            pending_volumes.borrow_mut().extend(prepared.pending_init);
            Ok(prepared.dir.source())
        };
        let hosts = hosts::with_hostname();
        let image_locks = RefCell::new(Vec::new());
        let image = |name: &str| {
            let image = self.image(name)?;
            image_locks.borrow_mut().extend(self.storage.use_image(&image));
            Ok(self.storage_path(&image.root()).source())
        };
        let sources = ContainerMountPlanParams {
            project: &self.project.root,
            cache,
            external: &self.project.settings.external_volumes,
            binary_dir: binary.parent().unwrap_or(Path::new("/")),
            resolv_conf: match self.name_resolution.and_then(|l| l.resolv_conf.as_deref()) {
                Some(text) => Some(DnsConfigFileOrigin::Generated(text)),
                None => host_file_if_exists("/etc/resolv.conf"),
            },
            hosts: match self.name_resolution {
                Some(lookup) => Some(DnsConfigFileOrigin::Generated(&lookup.hosts)),
                None => match &hosts {
                    Some(text) => Some(DnsConfigFileOrigin::Generated(text.as_bytes())),
                    None => host_file_if_exists("/etc/hosts"),
                },
            },
            image: &image,
            persistent: &persistent,
            image_volumes,
            home_cache: match convention {
                DefaultMountConvention::Vagga => self.home_cache(info, setup_tasks),
                DefaultMountConvention::Docker { .. } => None,
            },
            cover,
            reads_storage,
            is_host_root,
            convention,
        };
        let ops = volumes::mount_operations(container, &info.volumes, &sources)?;
        Ok((ops, image_locks.take()))
    }

    /// Returns whether a command needs to read `.vagga`, because its command line mentions that directory or
    /// its working directory is inside it.
    fn reads_storage(&self, info: &ServiceSpec, arguments: &[String]) -> bool {
        let mentions_storage = |text: &str| masking::mentions_vagga_dir(text.as_ref());
        let work_dir = self.work_dir(info.work_dir.as_deref());
        mentions_storage(&format!("{:?}", info.run))
            || arguments.iter().any(|argument| mentions_storage(argument))
            || work_dir.starts_with("/work/.vagga")
    }

    /// Creates the missing project directories that `!BindRW` volumes refer to, because git does not track
    /// empty directories. A missing `!BindRO` source is an error, except with Docker's conventions.
    fn create_bind_sources(
        &self,
        container: &VaggaContainerConfig,
        info: &ServiceSpec,
        convention: DefaultMountConvention,
        cover: &MaskedProjectDirs,
    ) -> Result<(), VaggaError> {
        let mut volumes = container.volumes.clone();
        volumes.extend(info.volumes.clone());
        for (target, volume) in &volumes {
            let (VaggaVolumeConfig::BindRW(path) | VaggaVolumeConfig::BindRO(path)) = volume else {
                continue;
            };
            let Ok(relative) = path.strip_prefix(PROJECT_MOUNT_POINT) else {
                continue;
            };
            let (dir, source) = cover
                .follow_link(relative)
                .unwrap_or((&self.project.root, relative.into()));
            let root = ConfinedRootDir::open(dir).with_path("open", dir)?;
            if root.lstat(&source).is_ok() {
                continue;
            }
            if let (VaggaVolumeConfig::BindRO(_), DefaultMountConvention::Vagga) = (volume, convention) {
                return Err(
                    VaggaError::new(format!("cannot mount {target:?}: {path:?} does not exist"))
                        .with_exit(exit::SETUP)
                        .with_hint(
                            "/work is the project directory; create the file or directory there, or correct \
                         the path",
                        ),
                );
            }
            root.mkdir_all(&source, 0o755)
                .with_path("create directory", relative)?;
        }
        Ok(())
    }

    /// Returns the mount source for the command's `~/.cache`.
    fn home_cache(
        &self,
        info: &ServiceSpec,
        setup_tasks: &RefCell<Vec<StorageSetupTask>>,
    ) -> Option<BindMountSource> {
        let owner = (info.external_user_id.unwrap_or(info.user_id), info.group_id);
        let caches = self.storage_path(&self.storage.home_caches());
        let (dir, setup_task) = home_cache::prepare(caches, self.storage, &info.container, owner)?;
        setup_tasks.borrow_mut().extend(setup_task);
        Some(dir.source())
    }

    /// Creates an empty `node_modules` next to each `package.json` that the container's build uses.
    ///
    /// Vite and other tools write to the nearest `node_modules`, which would otherwise be in the read-only
    /// image. Package lookup still continues in the parent directories. If the project is read-only, the
    /// error is only logged.
    fn create_node_modules(&self, container: &VaggaContainerConfig) {
        let manifests = container.setup.iter().flat_map(|step| step.project_files());
        for file in manifests.filter(|file| file.ends_with("package.json")) {
            let dir = file.with_file_name("node_modules");
            let result =
                ConfinedRootDir::open(&self.project.root).and_then(|project| match project.lstat(&dir) {
                    Ok(_) => Ok(()),
                    Err(_) => project.mkdir(&dir, 0o755),
                });
            if let Err(e) = result {
                log::info!("cannot create {dir:?}: {e}");
            }
        }
    }

    /// Creates the directories of `!CacheDir` volumes on first use.
    fn create_cache_dirs(
        &self,
        container: &VaggaContainerConfig,
        info: &ServiceSpec,
    ) -> Result<(), VaggaError> {
        let volumes = container.volumes.values().chain(info.volumes.values());
        for volume in volumes {
            let VaggaVolumeConfig::CacheDir(path) = volume else {
                continue;
            };
            let is_plain = path.components().all(|c| matches!(c, Component::Normal(_)));
            if path.as_os_str().is_empty() || !is_plain {
                // Skip the invalid `!CacheDir` path here. It is rejected later with the documented error
                // message.
                continue;
            }
            let cache = &self.storage.cache;
            if self.project.settings.cache_dir.is_none() {
                self.storage.create_dir(cache)?;
            }
            let result = self.storage.make_cache_dir(path);
            result.map_err(|e| {
                e.with_context(format_args!("cannot mount !CacheDir {path:?}"))
                    .with_exit(exit::SETUP)
            })?;
        }
        Ok(())
    }

    fn storage_path(&self, path: &Path) -> ConfinedStoragePath {
        ConfinedStoragePath::new(&self.project.root, self.storage, path)
    }

    pub(super) fn work_dir(&self, configured: Option<&Path>) -> PathBuf {
        let relative = configured.unwrap_or(&self.project.work_dir);
        if relative.as_os_str().is_empty() {
            PROJECT_MOUNT_POINT.into()
        } else {
            Path::new(PROJECT_MOUNT_POINT).join(relative)
        }
    }
}

/// Checks that all host directories in the `external-volumes` setting exist, even if no container mounts
/// them.
pub fn check_external_volumes(project: &VaggaProject) -> Result<(), VaggaError> {
    for (name, path) in &project.settings.external_volumes {
        if let Err(e) = fs::metadata(path) {
            return Err(
                VaggaError::new(format!("cannot access external volume {name:?} at {path:?}: {e}"))
                    .with_exit(exit::SETUP)
                    .with_hint(format!(
                        "create {path:?}, or remove {name:?} from external-volumes in your settings \
                         (usually ~/.vagga.yaml)"
                    )),
            );
        }
    }
    Ok(())
}

/// Returns the user and group IDs of a command. Fails if one of them is not mapped in the container.
fn command_ids(info: &ServiceSpec, maps: &ContainerIdMaps) -> Result<CommandUidAndGids, VaggaError> {
    let mapped_uid = info.external_user_id.unwrap_or(info.user_id);
    let check = |map: &sys::namespace::UserNamespaceIdMap, id: u32, key: &str| {
        map.to_outside(id).map(drop).ok_or_else(|| {
            let failure = VaggaError::new(format!(
                "{key} {id} does not exist in container {:?}",
                info.container
            ))
            .with_exit(exit::SETUP);
            if maps.is_single_id() {
                failure.with_hint(format!(
                    "without subordinate IDs, only ID 0 exists; to get them: {}",
                    ids::more_ids_hint()
                ))
            } else {
                failure.with_hint("add user IDs to the container's `uids`, and group IDs to its `gids`")
            }
        })
    };
    let key = match info.external_user_id {
        Some(_) => "external-user-id",
        None => "user-id",
    };
    check(&maps.uid, mapped_uid, key)?;
    check(&maps.gid, info.group_id, "group-id")?;
    for gid in &info.supplementary_gids {
        check(&maps.gid, *gid, "supplementary-gids: group")?;
    }
    Ok(CommandUidAndGids {
        uid: info.user_id,
        external: info.external_user_id,
        swaps_with_root: false,
        gid: info.group_id,
        groups: info.supplementary_gids.clone(),
        limits: info.privileges.clone(),
    })
}

/// Returns whether the command mounts `!VaggaBin`, the directory of the host's vagga binary. That directory
/// may belong to the user, so such a command must not be able to remount it writable.
fn has_vagga_binary(container: &VaggaContainerConfig, info: &ServiceSpec) -> bool {
    container
        .volumes
        .values()
        .chain(info.volumes.values())
        .any(|volume| *volume == VaggaVolumeConfig::VaggaBin)
}
