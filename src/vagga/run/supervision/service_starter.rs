//! Plans and starts the processes of a service group.
//!
//! A `keep-running` group plans a service when it is first needed, and again after its container has been
//! rebuilt. It also publishes a service's ports only while that service runs.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::launcher::{ContainerProcessHandle, RunningCommandEventLoop};
use super::output::ServiceStdinSource;
use crate::sys::fs::FileLock;
use crate::sys::process::signal_by_name;
use crate::vagga::config::command::ServiceRestartPolicy;
use crate::vagga::config::{
    CommandScriptOrArgv, ContainerCommandConfig, ServiceCommandConfig, ServiceGroupConfig,
};
use crate::vagga::failure::{IoErrorContextExt, VaggaError};
use crate::vagga::network::forward::PublishedPorts;
use crate::vagga::network::helper_process::NetworkHelperProcess;
use crate::vagga::network::hosts;
use crate::vagga::network::namespaces::JoinableNetworkNamespaces;
use crate::vagga::network::setup::ServiceGroupNamespaces;
use crate::vagga::network::topology::shared_hosts;
use crate::vagga::run::planning::environ::LOOPBACK_HOSTS;
use crate::vagga::run::planning::spec::{
    GeneratedDnsFileContents, InvocationWideSettings, ServiceProcessOptions, VaggaProcessSpec,
};
use crate::vagga::run::planning::{image_volumes, service_defaults};
use crate::vagga::run::setup::group_network::{effective_config, ServiceGroupNetwork};
use crate::vagga::run::setup::{registry, socket, spawner};
use crate::vagga::storage::AnonymousVolumeOwner;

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
    pub fn plan(&self, index: usize, info: &ContainerCommandConfig) -> Result<VaggaProcessSpec, VaggaError> {
        let (child, _) = self.service(index)?;
        let name_resolution = match self.network {
            Some(network) => network.name_resolution(index).cloned(),
            None => shared_name_resolution(self.children),
        };
        let context = InvocationWideSettings {
            service: Some(child),
            name_resolution: name_resolution.as_ref(),
            ..*self.context
        };
        let mut process =
            context.plan_process(info, &[], &service_variables(self.name, child, self.variables))?;
        process.environ.bypass_proxy_for(&internal_hosts(self.children));
        // Network isolation applies to the service group as a whole, not to individual services.
        process.isolate_network = false;
        Ok(process)
    }

    fn service(&self, index: usize) -> Result<(&'a str, &'a ServiceCommandConfig), VaggaError> {
        let service = self.children.get(index).copied();
        service.ok_or_else(|| VaggaError::new("internal error: no such service; please report this bug"))
    }

    /// Identifies the current image of a service. A forced rebuild changes only the inode.
    fn image_identity(&self, index: usize) -> Option<(PathBuf, u64)> {
        let image = self
            .context
            .storage
            .current_image(&self.children.get(index)?.1.info().container)?;
        let inode = image.dir.metadata().ok()?.ino();
        Some((image.dir, inode))
    }
}

/// A service that can be started.
pub struct PlannedGroupService {
    pub process: VaggaProcessSpec,
    namespaces: Option<JoinableNetworkNamespaces>,
    image_identity: Option<(PathBuf, u64)>,
    _volume_locks: Vec<FileLock>,
}

/// Starts and restarts the services of one group.
pub struct GroupServiceStarter<'a> {
    pub planner: ServiceGroupPlanner<'a>,
    pub group: &'a ServiceGroupConfig,
    /// The namespaces of the planner's network.
    pub namespaces: Option<&'a ServiceGroupNamespaces>,
    /// The isolated network that all services share.
    pub shared_network: Option<&'a JoinableNetworkNamespaces>,
    pub planned: BTreeMap<usize, PlannedGroupService>,
}

impl GroupServiceStarter<'_> {
    pub fn is_outdated(&self, index: usize) -> bool {
        let has_changed =
            |service: &PlannedGroupService| service.image_identity != self.planner.image_identity(index);
        self.group.keeps_running() && self.planned.get(&index).is_some_and(has_changed)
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
        let (child, command) = self.planner.service(index)?;
        let mut info = effective_config(command).into_owned();
        let (mut image_identity, mut volume_locks) = (None, Vec::new());
        if self.group.keeps_running() {
            let context = self.planner.context;
            let image = context.image(&info.container)?;
            image_identity = self.planner.image_identity(index);
            info = service_defaults::apply(&info, &image)?;
            // The group's registration lacks the volumes of images that were built after the group started.
            let owner = AnonymousVolumeOwner::service(self.planner.name, child);
            let volumes =
                image_volumes::find(owner, context.find_container(&info.container)?, &info, &image)?;
            volume_locks = registry::lock_volumes(
                &context.storage.base.join(".volumes"),
                volumes.values().map(|volume| &volume.name),
            );
        }
        let mut process = self.planner.plan(index, &info)?;
        process.grace = self.group.stop_timeout(&info);
        process.service = ServiceProcessOptions {
            stop_signal: info.stop_signal.as_deref().and_then(signal_by_name),
            reports_exec: self.group.keeps_running(),
            has_own_session: stdin_source(self.group, &info) != ServiceStdinSource::Inherited,
        };
        let namespaces = match self.planner.network.zip(self.namespaces) {
            Some((network, all)) => network
                .attach(index, &mut process, all)
                .with_action("join the network of the services")?,
            None => None,
        };
        Ok(PlannedGroupService {
            process,
            namespaces,
            image_identity,
            _volume_locks: volume_locks,
        })
    }

    pub fn start(
        &mut self,
        launcher: &RunningCommandEventLoop,
        index: usize,
    ) -> Result<ContainerProcessHandle, VaggaError> {
        let (info, shared_network) = (self.planner.service(index)?.1.info(), self.shared_network);
        let port_forwarder = match self.planner.network.zip(self.namespaces) {
            Some((network, all)) if self.group.keeps_running() => {
                forward_ports(network.open_service_ports(index)?, all)?
            }
            _ => None,
        };
        let PlannedGroupService {
            process, namespaces, ..
        } = self.prepare(index)?;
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
        Ok(running)
    }
}

pub(super) fn forward_ports(
    ports: PublishedPorts,
    namespaces: &ServiceGroupNamespaces,
) -> Result<Option<NetworkHelperProcess>, VaggaError> {
    let forwarder = namespaces
        .bridge_namespaces()
        .and_then(|bridge| ports.forward(&bridge));
    forwarder.map_err(|e| {
        VaggaError::new(format!(
            "cannot forward ports to the services: {e}; check the process and open file limits (`ulimit -a`)"
        ))
    })
}

pub(super) fn stdin_source(group: &ServiceGroupConfig, info: &ContainerCommandConfig) -> ServiceStdinSource {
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
