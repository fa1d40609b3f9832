//! The commands `vagga _build` and `vagga _pull`, which update the images of services and containers.

use std::collections::BTreeSet;

use common::cli::{PositionalArg, PositionalArgArity};
use vagga_base::anonymous_volume::base_group_name;
use vagga_project::images::build;

use super::{
    flag, names, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, ProjectStorage, VaggaCliOptionSpec,
    VaggaError, VaggaGlobalOptions, VaggaProject, CONTAINER,
};
use crate::one_off;

const FORCE: VaggaCliOptionSpec = flag(
    &["--force", "--no-cache"],
    "Rebuild even if the container is up to date",
)
.suggest_first(1);
const NAMES: PositionalArg = PositionalArg {
    name: "name",
    arity: PositionalArgArity::Rest,
    help: "Services or containers (default: all services)",
    ..CONTAINER
};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_build",
    "Build a container or a service's image unless it is up to date",
    BuiltinCommandHandler::Project(run_build),
)
.examples(&["vagga _build", "vagga _build --force web"])
.flags(&[FORCE])
.positionals(&[NAMES]);

pub const PULL: BuiltinCommand = BuiltinCommand::new(
    "_pull",
    "Download the current versions of the services' registry images",
    BuiltinCommandHandler::Project(run_pull),
)
.examples(&["vagga _pull", "vagga _pull db"])
.positionals(&[NAMES])
.uncommon()
.overridable();

/// Returns the containers that the arguments select. Services with the same image share one container.
fn select<'a>(
    project: &'a VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &'a ParsedVaggaArgs,
) -> Result<BTreeSet<&'a str>, VaggaError> {
    let config = &project.config;
    let mut containers = BTreeSet::new();
    for name in &parsed.positionals {
        let container = if names::means_service(config, globals, name) {
            &one_off::find_service(project, name)?.config.container
        } else {
            name
        };
        names::check_container(config, container)?;
        containers.insert(container.as_str());
    }
    if parsed.positionals.is_empty() {
        let is_inactive_profile =
            |group: &str| project.is_compose_group(group) && base_group_name(group) != group;
        let services = names::services(config).filter(|(group, ..)| !is_inactive_profile(group));
        containers.extend(services.map(|(.., container)| container));
    }
    if containers.is_empty() {
        return Err(VaggaError::new("default services not found in this project")
            .with_hint("name a container; `vagga _list --containers` lists them"));
    }
    Ok(containers)
}

fn run_build(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let mut containers = select(project, globals, parsed)?;
    // As in Compose, rebuilding everything must not upgrade the database.
    containers.retain(|name| !parsed.positionals.is_empty() || !project.is_ready_made_image(name));
    let storage = ProjectStorage::open(project)?;
    for name in containers {
        build::ensure(project, &storage, name, globals.build_mode, parsed.has(FORCE.key))?;
    }
    Ok(0)
}

fn run_pull(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let containers = select(project, globals, parsed)?;
    let storage = ProjectStorage::open(project)?;
    for name in containers {
        if project.is_ready_made_image(name) {
            build::ensure(project, &storage, name, globals.build_mode, true)?;
        } else {
            super::output::err(&format!("skipping {name}, which is built; to update its base image, run `vagga _build --force {name}`\n"));
        }
    }
    Ok(0)
}
