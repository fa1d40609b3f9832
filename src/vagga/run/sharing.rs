//! Shares service groups between commands. Before a service group starts, this module looks for a running
//! instance in the registry of running groups. New groups are registered so that other commands can find
//! them.

use std::time::Duration;
use std::{io, thread};

use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::{CommandScriptOrArgv, ServiceGroupConfig, VaggaProject};
use vagga_project::storage::ProjectStorage;

use super::planning::conflicts::{self, ServiceGroupRecord, ServiceGroupStartDecision};
use super::planning::image_volumes;
use super::setup::registry::{RegisteredServiceGroup, ServiceGroupRegistry};
use super::supervision::background::{self, BackgroundServicesStartResult, PrerequisiteServices};
use super::supervision::control_socket::ServiceGroupControlSocket;
use super::supervision::supervise::select_services;
use super::{UserCommandArguments, inode_of};

/// Number of times to retry connecting to a registered service group, which may have just exited.
const MAX_CONNECT_RETRIES: u32 = 25;
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The result of requesting a service group as a prerequisite: either a running instance is reused, or the
/// caller may start one.
pub enum JoinOrStartGroup {
    /// The service group was already running, and this process has connected to it.
    Joined(BackgroundServicesStartResult),
    /// The service group is not running, so the caller may start it. The value holds the locked registry of
    /// running groups, if that registry is available. No other group can start while the caller holds the
    /// lock.
    MayStart(Option<(ServiceGroupRegistry, ServiceGroupRecord)>),
}

/// The result of checking a requested service group against the registry of running groups.
enum ServiceGroupLookupResult {
    /// The registry of running service groups cannot be opened, so other commands will not be able to find
    /// the requested group.
    Unavailable,
    /// No running service group conflicts with the requested group.
    MayStart(ServiceGroupRegistry, ServiceGroupRecord),
    /// This running service group already provides the requested services.
    AlreadyRunning(RegisteredServiceGroup),
}

/// Builds the record that describes a service group in the registry of running groups. The record includes
/// the volumes that the group's images declare.
pub fn group_record(
    project: &VaggaProject,
    storage: &ProjectStorage,
    globals: &VaggaGlobalOptions,
    (name, info): (&str, &ServiceGroupConfig),
    args: &UserCommandArguments,
    prerequisites: &PrerequisiteServices<'_>,
) -> Result<ServiceGroupRecord, VaggaError> {
    let isolated = globals.isolate_network || info.common.isolate_network || prerequisites.network.is_some();
    let children = select_services(&info.children, &args.only, &args.exclude).into_iter();
    let children: Vec<_> = children.map(|(child, c)| (child, c.info())).collect();
    let mut record = ServiceGroupRecord {
        prerequisite_pids: prerequisites
            .services
            .iter()
            .map(|group| group.launcher_pid())
            .collect(),
        project_inode: inode_of(&project.root),
        stack: storage.stack.name.clone(),
        compose_files: project.variable_source.compose_files.clone(),
        ..ServiceGroupRecord::new(project, name, isolated, &children)
    };
    for (child, info) in children
        .iter()
        .filter(|(_, info)| matches!(info.run, CommandScriptOrArgv::Image(_)))
    {
        let container = project.config.containers.get(&info.container);
        let image = storage.current_image(&info.container);
        if let (Some(container), Some(image), Some(resources)) =
            (container, image, record.children.get_mut(*child))
        {
            let volumes = image_volumes::find(
                (project, storage),
                AnonymousVolumeOwner::service(name, child),
                container,
                info,
                &image,
            )?;
            resources
                .volumes
                .extend(volumes.into_values().map(|volume| volume.name));
            resources.data_sources = super::shared_data::sources(storage, info, &image)?;
        }
    }
    storage.stack.record()?;
    for resources in record.children.values_mut() {
        resources.volumes = resources
            .volumes
            .iter()
            .map(|key| storage.stack.volume_dir(key))
            .collect();
    }
    Ok(record)
}

/// If the requested service group is already running, connects to it and waits until it is ready. Otherwise
/// locks the registry of running groups, so that the caller can start the group.
///
/// Fails with exit code 121 if a running group conflicts with the requested one and cannot be reused.
pub fn join_or_claim(
    project: &VaggaProject,
    requested: ServiceGroupRecord,
) -> Result<JoinOrStartGroup, VaggaError> {
    let mut tries = 0;
    loop {
        let found = match check_registry(project, requested.clone(), true)? {
            ServiceGroupLookupResult::Unavailable => return Ok(JoinOrStartGroup::MayStart(None)),
            ServiceGroupLookupResult::MayStart(registry, running) => {
                return Ok(JoinOrStartGroup::MayStart(Some((registry, running))));
            }
            ServiceGroupLookupResult::AlreadyRunning(found) => found,
        };
        if found.record.keeps_running {
            super::keep_running::start_services(&found, requested.children.keys().cloned().collect(), true)?;
        }
        match background::join(&requested.command, &found) {
            Ok(Some(outcome)) => return Ok(JoinOrStartGroup::Joined(outcome)),
            Ok(None) => {}
            Err(_) if tries < MAX_CONNECT_RETRIES => {
                tries += 1;
                thread::sleep(CONNECT_RETRY_INTERVAL);
            }
            Err(e) => return Err(unreachable_error(&found.record, &e)),
        }
    }
}

/// Adds a service group that the user started directly to the registry of running groups. Fails with exit
/// code 121 if one of its services is already running.
pub fn register_group(
    project: &VaggaProject,
    requested: ServiceGroupRecord,
) -> Result<Option<ServiceGroupControlSocket>, VaggaError> {
    let ServiceGroupLookupResult::MayStart(registry, running) = check_registry(project, requested, false)?
    else {
        return Ok(None);
    };
    let process = std::process::id();
    let entry = registry.register(&ServiceGroupRecord { process, ..running });
    Ok(entry.map(ServiceGroupControlSocket::for_standalone))
}

/// Adds a single command to the registry of running commands, so that vagga in other terminals can find it.
/// Errors are ignored, because the command is already running.
pub fn register_command(
    storage: &ProjectStorage,
    project: &VaggaProject,
    command: ServiceGroupRecord,
) -> Option<ServiceGroupControlSocket> {
    let running = ServiceGroupRecord {
        project: project.root.clone(),
        process: std::process::id(),
        project_inode: inode_of(&project.root),
        stack: storage.stack.name.clone(),
        compose_files: project.variable_source.compose_files.clone(),
        single: true,
        ..command
    };
    let registry = ServiceGroupRegistry::open_with_wait_callback(storage, &|_| {}).ok()?;
    registry
        .register(&running)
        .map(ServiceGroupControlSocket::for_standalone)
}

fn check_registry(
    project: &VaggaProject,
    requested: ServiceGroupRecord,
    prerequisite: bool,
) -> Result<ServiceGroupLookupResult, VaggaError> {
    let storage = ProjectStorage::open(project)?;
    let registry = match ServiceGroupRegistry::open(&storage) {
        Ok(registry) => registry,
        // The registry of running service groups cannot be opened, for example on a read-only file system.
        Err(failure) => {
            if requested.uses_exclusive_resources() {
                log::warn!(
                    "{failure}; starting anyway, so make sure that no other service group uses the same \
                     ports or volumes"
                )
            } else {
                log::info!("{failure}")
            }
            return Ok(ServiceGroupLookupResult::Unavailable);
        }
    };
    let mut found = registry.list()?;
    found.retain(|group| !group.record.single && storage.stack.includes(group.record.stack.as_ref()));
    let running: Vec<ServiceGroupRecord> = found.iter().map(|f| f.record.clone()).collect();
    match conflicts::decide(&requested, prerequisite, &running) {
        ServiceGroupStartDecision::Refuse(failure) => Err(failure),
        ServiceGroupStartDecision::Reuse(index) => {
            Ok(ServiceGroupLookupResult::AlreadyRunning(found.swap_remove(index)))
        }
        ServiceGroupStartDecision::Start(warnings) => {
            warnings.iter().for_each(|text| log::warn!("{text}"));
            let is_prerequisite = prerequisite;
            Ok(ServiceGroupLookupResult::MayStart(
                registry,
                ServiceGroupRecord {
                    is_prerequisite,
                    ..requested
                },
            ))
        }
    }
}

fn unreachable_error(running: &ServiceGroupRecord, e: &io::Error) -> VaggaError {
    let ServiceGroupRecord { command, process, .. } = running;
    VaggaError::new(format!(
        "{command:?} is already running as process {process}, but cannot be reached: {e}"
    ))
    .with_hint("stop that process first; it may have been started by another user or in another container")
}
