//! The `vagga down` command, which stops and removes services, like `docker compose down`.

use std::collections::BTreeSet;

use common::cli::{flag, option, options, positional};
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::exit;
use vagga_project::images::clean;
use vagga_project::storage::ProjectStorage;
use vagga_run::planning::volumes::persistent_volume_names;
use vagga_run::removal;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::registry::{RegisteredServiceGroup, ServiceGroupRegistry};
use vagga_run::setup::service_record::{self, COMPOSE_GROUP, ServiceRecord};
use vagga_run::supervision::control::{ServiceGroupControlRequest, ServiceStatusResponse};

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject};
use crate::service_selection::{ServiceSelection, is_selected_by_default, report_remaining};
use crate::table::{RUNNING, StopTimeout};
use crate::{globals, project};

options! {
    struct Options {
        /// Also delete the named and anonymous volumes of the services
        volumes: bool = flag(&["-v", "--volumes"]),
        /// Also remove running one-off commands, and services that have left the configuration
        remove_orphans: bool = flag(&["--remove-orphans"]).suggest_first(0),
        /// Also remove the images of the services: `all`, or `local` for those without an `image` name
        remove_images: Option<String> = option(&["--rmi"], "TYPE"),
        timeout: StopTimeout,
        /// Service groups or services (default: all groups)
        names: Vec<String> = positional("name").complete(RUNNING),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "down",
    "Remove services with their logs and their files outside volumes",
    &Handler::Project(run),
)
.examples(&["vagga down", "vagga down --volumes db"])
.uncommon()
.overridable();

/// Loads the project. Services that were started with `-f` need no configuration if there is no default one.
pub fn load_project(globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
    if project::locate(globals).is_none() {
        return project::load_to_control(globals);
    }
    project::load_checked(globals).map_err(|failure| match failure.exit {
        exit::CONFIG => {
            failure.or_hint("`vagga stop` stops running services without reading the configuration")
        }
        _ => failure,
    })
}

fn run(project: &VaggaProject, globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let running = RunningServiceGroups::for_project(project)?;
    let groups = Vec::from_iter(running.iter().filter(|group| !group.record.single));
    if groups.is_empty() {
        running.report_other_stacks();
    }
    if project::locate(globals).is_none() {
        return run_without_config(project, &groups, &options);
    }
    let selection = ServiceSelection::new(project, &options.names)?;
    let containers = containers_to_remove(project, &selection, &options)?;
    let timeout = options.timeout.duration;
    let has_names = !options.names.is_empty();
    let removes_orphans = globals::removes_orphans(project, options.remove_orphans);
    let is_orphan = |service: &str| !project.compose.services.contains_key(service);
    let is_removed = |group: &str, service: &str| {
        selection.contains(group, service)
            || selection.groups.contains(&group)
            || !has_names && is_selected_by_default(project, group, service)
            || removes_orphans && project.is_compose_group(group) && is_orphan(service)
    };
    for command in running.iter() {
        let service = command.record.one_off_of.as_ref();
        match service.filter(|service| !has_names || selection.names().contains(service.as_str())) {
            Some(_) if removes_orphans => removal::stop_command(command, timeout)?,
            Some(_) => common::report!(
                "vagga: the one-off command {} keeps running; to stop it too, add --remove-orphans",
                command.name()
            ),
            None => {}
        }
    }
    let names_services = options.names.len() > selection.groups.len();
    for group in groups {
        let mut services = Vec::from_iter(group.record.children.keys().cloned());
        services.retain(|service| is_removed(group.name(), service));
        let _timeout = removal::set_stop_timeout(group, timeout);
        // A stopped service needs only its record.
        let is_unneeded = |status: &ServiceStatusResponse| {
            services.contains(&status.name) || !has_names && !status.is_active
        };
        if services.len() == group.record.children.len() || group.service_statuses()?.iter().all(is_unneeded)
        {
            group.call(&ServiceGroupControlRequest::End)?;
            continue;
        }
        if !services.is_empty() && (names_services || project.is_compose_group(group.name())) {
            removal::remove_services(project, group, services)?;
        }
        if !has_names {
            report_remaining(project, group)?;
        }
    }
    let storage = ProjectStorage::open(project)?;
    let mut records = ServiceRecord::list(project, &storage)?;
    records.retain(|record| is_removed(COMPOSE_GROUP, &record.service));
    let mut owners = selection.volume_owners();
    owners.extend(
        records
            .iter()
            .map(|record| AnonymousVolumeOwner::service(COMPOSE_GROUP, &record.service)),
    );
    service_record::discard(project, &|name| {
        records.iter().any(|record| record.service == name)
    })?;
    if !has_names || removes_orphans {
        removal::discard_exited_one_offs(project, &running)?;
    }
    let mut named = BTreeSet::new();
    if options.volumes {
        for service in &selection.services {
            named.extend(persistent_volume_names(&project.config, service.config));
        }
    }
    named.retain(|name| !project.compose.external_volume_names.contains(name));
    for (service, dir) in remaining_mounts(project, &storage, &selection, names_services)? {
        if let Some(volume) = storage
            .stack
            .volume_key(&dir)
            .filter(|volume| named.remove(*volume))
        {
            log::warn!("keeping the volume {volume}, which the service {service} still uses");
        }
    }
    let is_selected = |volume: &str| named.contains(volume) || owners.iter().any(|owner| owner.owns(volume));
    release_volumes(project, &options, &is_selected)?;
    clean::remove_images(project, &containers).map(|()| 0)
}

/// Without `-v`, anonymous volumes keep their data, but the next start gets new ones.
fn release_volumes(
    project: &VaggaProject,
    options: &Options,
    is_selected: &dyn Fn(&str) -> bool,
) -> Result<(), VaggaError> {
    match options.volumes {
        true => clean::remove_volumes(project, is_selected),
        false => clean::detach_volumes(project, is_selected),
    }
}

/// Stops the only running stack. Only the configuration could show which named volumes are safe to delete.
fn run_without_config(
    project: &VaggaProject,
    groups: &[&RegisteredServiceGroup],
    options: &Options,
) -> Result<u8, VaggaError> {
    let name = groups.first().and_then(|group| group.record.stack.as_ref());
    let needs_config = options.volumes || options.remove_images.is_some() || !options.names.is_empty();
    if needs_config || groups.iter().any(|group| group.record.stack.as_ref() != name) {
        return Err(
            VaggaError::new("cannot select the services and volumes without a Compose file")
                .with_exit(exit::CONFIG)
                .with_hint("add the options -f and -p with which you started the services"),
        );
    }
    let mut project = project.clone();
    if let Some(name) = name {
        project.compose.name.clone_from(&name.text);
        project.compose.has_directory_name = name.follows_directory;
    }
    let mut owners = Vec::new();
    for group in groups {
        let _timeout = removal::set_stop_timeout(group, options.timeout.duration);
        group.call(&ServiceGroupControlRequest::End)?;
        service_record::discard(&project, &|name| group.record.children.contains_key(name))?;
        let services = group.record.children.keys();
        owners.extend(services.map(|service| AnonymousVolumeOwner::service(group.name(), service)));
    }
    clean::detach_volumes(&project, &|volume| owners.iter().any(|owner| owner.owns(volume))).map(|()| 0)
}

/// Returns each service that still exists, whether it runs or not, with the directory of each of its volumes.
/// Services without a record count only if the command `names_services`.
fn remaining_mounts(
    project: &VaggaProject,
    storage: &ProjectStorage,
    removed: &ServiceSelection<'_>,
    names_services: bool,
) -> Result<Vec<(String, String)>, VaggaError> {
    let mut services: Vec<(String, BTreeSet<String>)> = Vec::new();
    for group in ServiceGroupRegistry::open(storage)?.list()? {
        let children = group.record.children.into_iter();
        services.extend(children.map(|(name, resources)| (name, resources.volumes)));
    }
    for record in ServiceRecord::list_checkout(project, storage)? {
        services.extend(record.state().map(|state| (record.service, state.volumes)));
    }
    // The services of `vagga.yaml` and of earlier releases have no recorded volumes.
    for service in ServiceSelection::new(project, &[])?.services {
        let is_unrecorded = match ServiceRecord::find(project, storage, service.name) {
            _ if !project.is_compose_group(service.group) => true,
            Some(record) => record.state().is_none(),
            None => false,
        };
        if names_services && is_unrecorded && !removed.contains(service.group, service.name) {
            let keys = persistent_volume_names(&project.config, service.config);
            services.push((
                service.name.into(),
                keys.iter().map(|key| storage.stack.volume_dir(key)).collect(),
            ));
        }
    }
    Ok(services
        .into_iter()
        .flat_map(|(name, dirs)| dirs.into_iter().map(move |dir| (name.clone(), dir)))
        .collect())
}

/// Returns the containers whose images `--rmi` selects.
fn containers_to_remove<'a>(
    project: &VaggaProject,
    selection: &ServiceSelection<'a>,
    options: &Options,
) -> Result<BTreeSet<&'a str>, VaggaError> {
    let containers = selection
        .services
        .iter()
        .map(|service| service.config.container.as_str());
    let is_local = |name: &&str| {
        let service = project.compose.services.get(*name);
        !project.is_ready_made_image(name) && service.is_none_or(|service| service.image.is_none())
    };
    match options.remove_images.as_deref() {
        None => Ok(BTreeSet::new()),
        Some("all") => Ok(containers.collect()),
        Some("local") => Ok(containers.filter(is_local).collect()),
        Some(other) => Err(COMMAND.usage_failure(&format!("--rmi must be all or local, not {other:?}"))),
    }
}
