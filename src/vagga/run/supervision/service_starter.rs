//! Plans and starts the processes of a service group.
//!
//! A `keep-running` group plans a service when it is first needed, and again after its image or settings have
//! changed. It also publishes a service's ports only while that service runs.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::rc::Rc;

use common::service::ServiceRestartPolicy;
use sys::fs::FileLock;
use sys::process::ScopedChild;
use sys::process::signal_by_name;
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::ids;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::{
    CommandScriptOrArgv, ServiceCommandConfig, ServiceGroupConfig, ServiceSpec, VaggaProject, settings_files,
};
use vagga_project::container::hosts;
use vagga_project::images::build::mounted_sources::project_mounts;
use vagga_project::storage::ProjectStorage;

use super::launcher::{ContainerProcessHandle, RunningCommandEventLoop};
use super::output::ServiceStdinSource;
use super::update::GroupUpdate;
use crate::inode_of;
use crate::network::forward::PublishedPorts;
use crate::network::namespaces::JoinableNetworkNamespaces;
use crate::network::setup::ServiceGroupNamespaces;
use crate::network::topology::shared_hosts;
use crate::planning::environ::LOOPBACK_HOSTS;
use crate::planning::spec::{
    GeneratedDnsFileContents, InvocationWideSettings, ServiceProcessOptions, VaggaProcessSpec,
};
use crate::planning::user_switch;
use crate::planning::volumes::persistent_volume_names;
use crate::planning::{image_volumes, service_defaults};
use crate::setup::group_network::{ServiceGroupNetwork, effective_config};
use crate::setup::service_record::ServiceRecord;
use crate::setup::{registry, socket, spawner};

/// The inputs for planning the services of one group.
pub struct ServiceGroupPlanner<'a> {
    pub context: &'a InvocationWideSettings<'a>,
    pub name: &'a str,
    pub children: &'a [(&'a str, &'a ServiceCommandConfig)],
    pub network: Option<&'a ServiceGroupNetwork>,
    /// The environment variables for the group's command-line options.
    pub variables: &'a [(String, String)],
}

impl<'a> ServiceGroupPlanner<'a> {
    /// Builds the process spec that runs `info` in place of the service at `index`, including the `/etc/hosts`
    /// and `/etc/resolv.conf` files for the group's network.
    pub fn plan(&self, index: usize, info: &ServiceSpec) -> Result<VaggaProcessSpec, VaggaError> {
        let (child, _) = self.service(index)?;
        let name_resolution = match self.network {
            Some(network) => network.name_resolution(index),
            None => shared_name_resolution(self.children),
        };
        let context = InvocationWideSettings {
            service: Some(child),
            name_resolution: name_resolution.as_ref(),
            ..*self.context
        };
        let mut process =
            context.plan_process(info, &[], &service_variables(self.name, child, self.variables))?;
        if process.maps.is_single_id() {
            user_switch::check(child, info, &context.image(&info.container)?, &process.maps)?;
        }
        process.environ.bypass_proxy_for(&internal_hosts(self.children));
        // Network isolation applies to the service group as a whole, not to individual services.
        process.isolate_network = false;
        Ok(process)
    }

    fn service(&self, index: usize) -> Result<(&'a str, &'a ServiceCommandConfig), VaggaError> {
        let service = self.children.get(index).copied();
        service.ok_or_else(no_such_service)
    }
}

/// A service that can be started.
pub struct PlannedGroupService {
    pub process: VaggaProcessSpec,
    namespaces: Option<JoinableNetworkNamespaces>,
    image_identity: Option<(PathBuf, u64)>,
    /// Whether the service has received other settings since.
    is_replaced: bool,
    /// The inode of each mounted project path at the last start.
    mounted_inodes: Vec<(PathBuf, (u64, u64))>,
    _volume_locks: Vec<FileLock>,
}

fn record_of(service: &str, process: &VaggaProcessSpec) -> Option<ServiceRecord> {
    ServiceRecord::open(service, process.transient.as_ref()?.dir())
}

impl PlannedGroupService {
    /// Ensures that the service's files outside volumes do not outlive this plan.
    pub fn discard_files(&self) {
        if let Some(root) = &self.process.transient {
            root.discard();
        }
    }
}

/// The configuration and environment of the command that last changed a service.
pub struct ServiceOrigin {
    pub project: VaggaProject,
    pub group: ServiceGroupConfig,
    pub globals: VaggaGlobalOptions,
    pub caller_env: Vec<(OsString, OsString)>,
}

pub struct GroupService {
    pub name: String,
    pub command: ServiceCommandConfig,
    pub origin: Rc<ServiceOrigin>,
}

/// Starts and restarts the services of one group.
pub struct GroupServiceStarter<'a> {
    pub name: &'a str,
    pub storage: &'a ProjectStorage,
    /// The environment variables for the group's command-line options.
    pub variables: &'a [(String, String)],
    pub services: Vec<GroupService>,
    pub network: Option<(ServiceGroupNetwork, ServiceGroupNamespaces)>,
    /// The isolated network that all services share.
    pub shared_network: Option<&'a JoinableNetworkNamespaces>,
    pub planned: BTreeMap<usize, PlannedGroupService>,
    /// The replacements of host ports. A restarted service keeps its own if possible.
    pub moved_ports: BTreeMap<u16, u16>,
}

impl GroupServiceStarter<'_> {
    pub fn children(&self) -> Vec<(&str, &ServiceCommandConfig)> {
        self.services
            .iter()
            .map(|service| (service.name.as_str(), &service.command))
            .collect()
    }

    fn service(&self, index: usize) -> Result<&GroupService, VaggaError> {
        self.services.get(index).ok_or_else(no_such_service)
    }

    /// Identifies the current image of a service. A forced rebuild changes only the inode.
    fn image_identity(&self, index: usize) -> Option<(PathBuf, u64)> {
        let image = self
            .storage
            .current_image(&self.services.get(index)?.command.info().container)?;
        let inode = image.dir.metadata().ok()?.ino();
        Some((image.dir, inode))
    }

    /// Returns whether a start request must restart the running service. A mount keeps its original file or
    /// directory after a program such as `git checkout` has replaced it.
    pub fn needs_restart(&self, index: usize) -> bool {
        let mut mounts = self
            .planned
            .get(&index)
            .into_iter()
            .flat_map(|plan| &plan.mounted_inodes);
        self.is_outdated(index) || mounts.any(|(path, old)| inode_of(path).is_some_and(|new| new != *old))
    }

    fn is_outdated(&self, index: usize) -> bool {
        let has_changed = |plan: &PlannedGroupService| {
            plan.is_replaced || plan.image_identity != self.image_identity(index)
        };
        self.service(index)
            .is_ok_and(|service| service.origin.group.keeps_running())
            && self.planned.get(&index).is_some_and(has_changed)
    }

    /// Stores new settings, which take effect at the next start of each service. `project` is the group's project.
    pub fn update(&mut self, project: &VaggaProject, update: &GroupUpdate) -> Result<(), VaggaError> {
        let variable = |name: &str| {
            let (_, value) = update.caller_env.iter().find(|(other, _)| other == name)?;
            value.to_str().map(String::from)
        };
        let mut compose = project.compose.clone();
        compose.volume_names.clone_from(&update.volume_names);
        compose.movable_ports.clone_from(&update.movable_ports);
        let origin = Rc::new(ServiceOrigin {
            project: VaggaProject {
                compose,
                config: update.config.clone(),
                work_dir: update.work_dir.clone(),
                settings: settings_files::read(&project.root, &variable)?,
                ..project.clone()
            },
            group: update.group.clone(),
            globals: VaggaGlobalOptions {
                environ: update.environ.clone(),
                use_env: update.use_env.clone(),
                ..VaggaGlobalOptions::default()
            },
            caller_env: update.caller_env.clone(),
        });
        for (name, recreates) in &update.services {
            let command = update
                .group
                .children
                .get(name)
                .ok_or_else(no_such_service)?
                .clone();
            self.set_service(
                GroupService {
                    name: name.clone(),
                    command,
                    origin: origin.clone(),
                },
                *recreates,
            )?;
        }
        Ok(())
    }

    fn set_service(&mut self, service: GroupService, recreates: bool) -> Result<(), VaggaError> {
        let index = self
            .services
            .iter()
            .take_while(|other| other.name != service.name)
            .count();
        if let Some((network, namespaces)) = &mut self.network {
            let container = service
                .origin
                .project
                .config
                .containers
                .get(&service.command.info().container)
                .ok_or_else(no_such_service)?;
            network.update_service(
                index,
                (&service.name, &service.command),
                &ids::maps_for(&container.uids, &container.gids)?,
                namespaces,
            )?;
        }
        match self.services.get_mut(index) {
            Some(slot) => *slot = service,
            None => self.services.push(service),
        }
        let image = self.image_identity(index);
        // The plan stays until the next start, because it owns the files of the running container.
        if let Some(plan) = self.planned.get_mut(&index) {
            if recreates {
                plan.is_replaced = true;
                plan.discard_files();
            }
            let is_renamed = plan
                .image_identity
                .as_ref()
                .zip(image.as_ref())
                .is_some_and(|((old, _), (new, _))| old != new && old.extension() == new.extension());
            if is_renamed {
                plan.image_identity = image;
            }
        }
        Ok(())
    }

    /// Returns the plan of a service, which is created if it is missing or outdated.
    pub fn prepare(&mut self, index: usize) -> Result<&mut PlannedGroupService, VaggaError> {
        let is_current = !self.is_outdated(index);
        let service = match self.planned.remove(&index).filter(|_| is_current) {
            Some(service) => service,
            None => self.plan(index)?,
        };
        Ok(self.planned.entry(index).or_insert(service))
    }

    fn plan(&self, index: usize) -> Result<PlannedGroupService, VaggaError> {
        let GroupService {
            name: child,
            command,
            origin,
        } = self.service(index)?;
        let mut storage = self.storage.clone();
        storage
            .stack
            .volume_names
            .clone_from(&origin.project.compose.volume_names);
        let context = InvocationWideSettings {
            project: &origin.project,
            storage: &storage,
            globals: &origin.globals,
            caller_env: &origin.caller_env,
            command: Some(self.name),
            service: None,
            name_resolution: None,
            one_off_volumes: None,
        };
        let planner = ServiceGroupPlanner {
            context: &context,
            name: self.name,
            children: &self.children(),
            network: self.network.as_ref().map(|(network, _)| network),
            variables: self.variables,
        };
        let mut info = effective_config(command).into_owned();
        let (mut image_identity, mut volume_locks) = (None, Vec::new());
        let mut volume_keys = persistent_volume_names(&origin.project.config, &info);
        if origin.group.keeps_running() {
            let image = context.image(&info.container)?;
            image_identity = self.image_identity(index);
            info = service_defaults::apply(&info, &image)?;
            // The group's registration lacks the volumes of images that were built after the group started.
            let owner = AnonymousVolumeOwner::service(self.name, child);
            let volumes = image_volumes::find(
                (context.project, context.storage),
                owner,
                context.find_container(&info.container)?,
                &info,
                &image,
            )?;
            let dirs = Vec::from_iter(
                volumes
                    .values()
                    .map(|volume| storage.stack.volume_dir(&volume.name)),
            );
            volume_keys.extend(volumes.into_values().map(|volume| volume.name));
            volume_locks = registry::lock_volumes(&context.storage.base.join(".volumes"), dirs.iter());
        }
        let mut process = planner.plan(index, &info)?;
        if let Some(record) = record_of(child, &process) {
            record.update(|state| {
                state.volumes = volume_keys
                    .iter()
                    .map(|key| storage.stack.volume_dir(key))
                    .collect();
            });
        }
        process.grace = origin.group.stop_timeout(&info);
        process.service = ServiceProcessOptions {
            stop_signal: info.stop.stop_signal.as_deref().and_then(signal_by_name),
            reports_exec: origin.group.keeps_running(),
            has_own_session: stdin_source(&origin.group, &info) != ServiceStdinSource::Inherited,
        };
        let namespaces = match &self.network {
            Some((network, all)) => network
                .attach(index, &mut process, all)
                .with_action("join the network of the services")?,
            None => None,
        };
        Ok(PlannedGroupService {
            process,
            namespaces,
            image_identity,
            is_replaced: false,
            mounted_inodes: Vec::new(),
            _volume_locks: volume_locks,
        })
    }

    pub fn start(
        &mut self,
        launcher: &RunningCommandEventLoop,
        index: usize,
    ) -> Result<ContainerProcessHandle, VaggaError> {
        let GroupService {
            name,
            command,
            origin,
        } = self.service(index)?;
        let name = name.clone();
        let (info, shared_network) = (command.info().clone(), self.shared_network);
        let (moved_ports, port_forwarder) = match &self.network {
            Some((network, all)) if origin.group.keeps_running() => {
                let movable = origin.project.compose.movable_ports.iter();
                let preferred = movable.map(|port| (*port, *self.moved_ports.get(port).unwrap_or(port)));
                let ports = network.open_service_ports(index, &preferred.collect())?;
                (ports.moved.clone(), forward_ports(ports, all)?)
            }
            _ => (BTreeMap::new(), None),
        };
        let root = origin.project.root.clone();
        self.moved_ports.extend(&moved_ports);
        let PlannedGroupService {
            process,
            namespaces,
            mounted_inodes,
            ..
        } = self.prepare(index)?;
        *mounted_inodes = project_mounts(&info)
            .map(|(_, source)| root.join(source))
            .filter_map(|path| inode_of(&path).map(|inode| (path, inode)))
            .collect();
        if let (None, Some(address)) = (&process.socket, &info.common.pass_tcp_socket) {
            // For a service without a restart policy, vagga closes the `pass-tcp-socket` listening socket
            // after the first start. The user can still request a restart, so open the socket again.
            process.socket = Some(socket::listen(address)?);
        }
        let running = match namespaces.as_ref().or(shared_network) {
            Some(namespaces) => spawner::start(namespaces, launcher, process),
            None => launcher.start(process),
        };
        if info.restart == ServiceRestartPolicy::never {
            // Close vagga's copy of the `pass-tcp-socket` listening socket, now that the service has
            // inherited it.
            process.socket = None;
        }
        let mut running = running?;
        running.port_forwarder = port_forwarder;
        running.moved_ports = moved_ports;
        running.record = record_of(&name, process);
        Ok(running)
    }
}

fn no_such_service() -> VaggaError {
    VaggaError::new("internal error: no such service; please report this bug")
}

pub(super) fn forward_ports(
    ports: PublishedPorts,
    namespaces: &ServiceGroupNamespaces,
) -> Result<Option<ScopedChild>, VaggaError> {
    let forwarder = namespaces
        .bridge_namespaces()
        .and_then(|bridge| ports.forward(&bridge));
    forwarder.map_err(|e| {
        VaggaError::new(format!(
            "cannot forward ports to the services: {e}; check the process and open file limits (`ulimit -a`)"
        ))
    })
}

pub(super) fn stdin_source(group: &ServiceGroupConfig, info: &ServiceSpec) -> ServiceStdinSource {
    match info.run {
        _ if info.tty => ServiceStdinSource::Tty,
        _ if info.stdin_open => ServiceStdinSource::OpenPipe,
        CommandScriptOrArgv::Image(_) if group.keeps_running() => ServiceStdinSource::Null,
        _ => ServiceStdinSource::Inherited,
    }
}

/// Returns the names and addresses that the services use to reach each other. These must bypass any proxy.
fn internal_hosts<'a>(children: &[(&'a str, &'a ServiceCommandConfig)]) -> Vec<&'a str> {
    let mut all = LOOPBACK_HOSTS.to_vec();
    for (name, command) in children {
        let network = command.info().network.as_ref();
        all.push(name);
        all.extend(
            network
                .and_then(|network| network.hostname.as_deref())
                .filter(|host| host != name),
        );
        all.extend(network.map(|network| network.ip.as_str()));
        all.extend(
            network
                .iter()
                .flat_map(|network| network.hosts.keys().map(String::as_str)),
        );
    }
    all
}

/// Returns a hosts file that lets services in a shared network resolve each other by name.
fn shared_name_resolution(children: &[(&str, &ServiceCommandConfig)]) -> Option<GeneratedDnsFileContents> {
    let hosts = shared_hosts(&hosts::contents(), children.iter().map(|(name, _)| *name))?;
    Some(GeneratedDnsFileContents {
        hosts: hosts.into_bytes(),
        resolv_conf: None,
    })
}

/// Returns the environment variables for a service: the variables for the parsed command-line options,
/// followed by `VAGGA_COMMAND` (the service group's name) and `VAGGA_SUBCOMMAND` (the service's name).
fn service_variables(name: &str, child: &str, options: &[(String, String)]) -> Vec<(String, String)> {
    let mut variables = options.to_vec();
    variables.push(("VAGGA_COMMAND".into(), name.into()));
    variables.push(("VAGGA_SUBCOMMAND".into(), child.into()));
    variables
}
