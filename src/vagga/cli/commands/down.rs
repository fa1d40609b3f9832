//! The `vagga _down` command, which stops service groups and removes their volumes, like `docker compose down`.

use std::collections::BTreeSet;

use common::cli::{PositionalArg, PositionalArgArity};
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::exit;
use vagga_project::config::ProjectCommandConfig;
use vagga_project::images::clean;
use vagga_run::planning::volumes::persistent_volume_names;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::supervision::control::ServiceGroupControlRequest;

use super::{
    flag, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject,
};
use crate::names;
use crate::table::COMMANDS;

const VOLUMES: VaggaCliOptionSpec = flag(
    &["-v", "--volumes"],
    "Also remove the named volumes of the services",
);
const REMOVE_ORPHANS: VaggaCliOptionSpec = flag(
    &["--remove-orphans"],
    "Accepted for Compose compatibility: orphan services are always stopped",
)
.suggest_first(0);

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_down",
    "Stop service groups and remove their anonymous volumes",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga _down", "vagga _down --volumes"])
.flags(&[VOLUMES, REMOVE_ORPHANS])
.positionals(&[PositionalArg {
    name: "group",
    arity: PositionalArgArity::Optional,
    help: "Service group (default: all groups)",
    completion: COMMANDS,
}])
.uncommon()
.overridable();

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let requested = match parsed
        .positionals
        .first()
        .map(|name| (name, names::find(&project.config, name)))
    {
        None => None,
        Some((_, Ok((name, ProjectCommandConfig::Supervise(_))))) => Some(name),
        Some((name, _)) => {
            let hint = format!("to stop a service or a command, run `vagga _stop {name}`");
            return Err(VaggaError::new(format!("{name:?} is not a service group")).with_hint(hint));
        }
    };
    let is_requested = |name: &str| requested.is_none_or(|requested| requested == name);
    for group in RunningServiceGroups::for_project(project)?.iter() {
        if !group.record.single && is_requested(group.name()) {
            group.call(&ServiceGroupControlRequest::End)?;
        }
    }
    let (mut owners, mut named) = (Vec::new(), BTreeSet::new());
    for (name, command) in project
        .config
        .commands
        .iter()
        .filter(|(name, _)| is_requested(name))
    {
        let ProjectCommandConfig::Supervise(group) = command else {
            continue;
        };
        for (service, command) in &group.children {
            owners.push(AnonymousVolumeOwner::service(name, service));
            if parsed.has(VOLUMES.key) {
                named.extend(persistent_volume_names(&project.config, command.info()));
            }
        }
    }
    named.retain(|name| !project.compose.external_volume_names.contains(name));
    let is_selected = |volume: &str| named.contains(volume) || owners.iter().any(|owner| owner.owns(volume));
    clean::remove_volumes(project, &is_selected).map(|()| 0)
}

/// Adds a hint to a configuration error. Only the configuration names the volumes, but `_stop` needs none.
pub fn suggest_stop(failure: VaggaError) -> VaggaError {
    match failure.exit {
        exit::CONFIG => {
            failure.or_hint("`vagga _stop` stops running services without reading the configuration")
        }
        _ => failure,
    }
}
