//! The `vagga down` command, which stops service groups and removes their volumes, like `docker compose down`.

use std::collections::BTreeSet;
use std::time::Duration;

use common::cli::{PositionalArg, PositionalArgArity};
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::exit;
use vagga_project::images::clean;
use vagga_project::storage::ProjectStorage;
use vagga_run::planning::volumes::persistent_volume_names;
use vagga_run::removal::{remove_services, stop_within};
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::registry::{RegisteredServiceGroup, ServiceGroupRegistry};
use vagga_run::setup::service_record::{self, ServiceRecord, COMPOSE_GROUP};
use vagga_run::supervision::control::ServiceGroupControlRequest;

use super::{
    flag, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject,
};
use crate::project;
use crate::service_selection::ServiceSelection;
use crate::table::RUNNING;

const VOLUMES: VaggaCliOptionSpec = flag(
    &["-v", "--volumes"],
    "Also remove the named volumes of the services",
);
const REMOVE_ORPHANS: VaggaCliOptionSpec = flag(
    &["--remove-orphans"],
    "Accepted for Compose compatibility: orphan services are always stopped",
)
.suggest_first(0);
const REMOVE_IMAGES: VaggaCliOptionSpec = flag(
    &["--rmi"],
    "Also remove the images of the services: `all`, or `local` for those without an `image` name",
)
.takes("TYPE");
const TIMEOUT: VaggaCliOptionSpec = flag(
    &["-t", "--timeout"],
    "Kill a service after this time, if its own stop timeout is longer",
)
.takes("SECONDS");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "down",
    "Stop service groups or services and remove their anonymous volumes",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga down", "vagga down --volumes db"])
.details("\nUnlike Compose, this includes inactive profiles, and -t can only shorten the\ngrace period.\n")
.flags(&[VOLUMES, REMOVE_ORPHANS, REMOVE_IMAGES, TIMEOUT])
.positionals(&[PositionalArg {
    name: "name",
    arity: PositionalArgArity::Rest,
    help: "Service groups or services (default: all groups)",
    completion: RUNNING,
}])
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

fn run(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let running = RunningServiceGroups::for_project(project)?;
    let groups = Vec::from_iter(running.iter().filter(|group| !group.record.single));
    if groups.is_empty() {
        running.report_other_stacks();
    }
    if project::locate(globals).is_none() {
        return run_without_config(project, &groups, parsed);
    }
    let selection = ServiceSelection::new(project, &parsed.positionals)?;
    let containers = containers_to_remove(project, &selection, parsed)?;
    let timeout = timeout(parsed)?;
    let names_services = parsed.positionals.len() > selection.groups.len();
    for group in groups {
        let services = selection.members_of(group);
        if parsed.positionals.is_empty() || selection.groups.contains(&group.name()) {
            end_group(project, group, timeout)?;
        } else if names_services && !services.is_empty() {
            if let Some(timeout) = timeout {
                stop_within(project, group, services.clone(), timeout)?;
            }
            remove_services(project, group, services)?;
        }
    }
    let storage = ProjectStorage::open(project)?;
    let records = ServiceRecord::list(project, &storage)?;
    let mut owners = selection.volume_owners();
    if parsed.positionals.is_empty() {
        // This includes the services that have left the configuration.
        owners.extend(
            records
                .iter()
                .map(|record| AnonymousVolumeOwner::service(COMPOSE_GROUP, &record.service)),
        );
        service_record::discard(project, &|_| true)?;
    } else {
        selection.discard_files(project)?;
    }
    let mut named = BTreeSet::new();
    if parsed.has(VOLUMES.key) {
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
    clean::remove_volumes(project, &is_selected)?;
    clean::remove_images(project, &containers).map(|()| 0)
}

fn timeout(parsed: &ParsedVaggaArgs) -> Result<Option<Duration>, VaggaError> {
    let seconds = parsed.last(TIMEOUT.key).map(str::parse).transpose();
    let seconds =
        seconds.map_err(|_| COMMAND.usage_failure("--timeout must be a whole number of seconds"))?;
    Ok(seconds.map(Duration::from_secs))
}

fn end_group(
    project: &VaggaProject,
    group: &RegisteredServiceGroup,
    timeout: Option<Duration>,
) -> Result<(), VaggaError> {
    if let Some(timeout) = timeout {
        stop_within(
            project,
            group,
            group.record.children.keys().cloned().collect(),
            timeout,
        )?;
    }
    group.call(&ServiceGroupControlRequest::End).map(drop)
}

/// Stops the only running stack. Only the configuration could show which named volumes are safe to delete.
fn run_without_config(
    project: &VaggaProject,
    groups: &[&RegisteredServiceGroup],
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let name = groups.first().and_then(|group| group.record.stack.as_ref());
    let needs_config =
        parsed.has(VOLUMES.key) || parsed.has(REMOVE_IMAGES.key) || !parsed.positionals.is_empty();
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
        end_group(&project, group, timeout(parsed)?)?;
        service_record::discard(&project, &|name| group.record.children.contains_key(name))?;
        let services = group.record.children.keys();
        owners.extend(services.map(|service| AnonymousVolumeOwner::service(group.name(), service)));
    }
    clean::remove_volumes(&project, &|volume| owners.iter().any(|owner| owner.owns(volume))).map(|()| 0)
}

/// Returns each service that still exists, whether it runs or not, with the directory of each of its volumes.
/// Without `checks_own_stack`, only the services of other stacks count.
fn remaining_mounts(
    project: &VaggaProject,
    storage: &ProjectStorage,
    removed: &ServiceSelection<'_>,
    checks_own_stack: bool,
) -> Result<Vec<(String, String)>, VaggaError> {
    let mut services: Vec<(String, BTreeSet<String>)> = Vec::new();
    for group in ServiceGroupRegistry::open(storage)?.list()? {
        if checks_own_stack || !storage.stack.includes(group.record.stack.as_ref()) {
            let children = group.record.children.into_iter();
            services.extend(children.map(|(name, resources)| (name, resources.volumes)));
        }
    }
    for record in ServiceRecord::list_checkout(project, storage)? {
        if checks_own_stack || !record.belongs_to(storage) {
            services.extend(record.state().map(|state| (record.service, state.volumes)));
        }
    }
    // The services of `vagga.yaml` and of earlier releases have no recorded volumes.
    for service in ServiceSelection::new(project, &[])?.services {
        let is_unrecorded = match ServiceRecord::find(project, storage, service.name) {
            _ if !project.is_compose_group(service.group) => true,
            Some(record) => record.state().is_none(),
            None => false,
        };
        if checks_own_stack && is_unrecorded && !removed.contains(service.group, service.name) {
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
    parsed: &ParsedVaggaArgs,
) -> Result<BTreeSet<&'a str>, VaggaError> {
    let containers = selection
        .services
        .iter()
        .map(|service| service.config.container.as_str());
    let is_local = |name: &&str| {
        let service = project.compose.services.get(*name);
        !project.is_ready_made_image(name) && service.is_none_or(|service| service.image.is_none())
    };
    match parsed.last(REMOVE_IMAGES.key) {
        None => Ok(BTreeSet::new()),
        Some("all") => Ok(containers.collect()),
        Some("local") => Ok(containers.filter(is_local).collect()),
        Some(other) => Err(COMMAND.usage_failure(&format!("--rmi must be all or local, not {other:?}"))),
    }
}
