//! The `vagga rm` command, which removes stopped services, like `docker compose rm`.

use common::cli::{PositionalArg, PositionalArgArity};
use vagga_project::images::clean;
use vagga_run::removal::remove_services;
use vagga_run::running_groups::RunningServiceGroups;

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, flag, output,
};
use crate::service_selection::ServiceSelection;
use crate::table::SERVICES;

const FORCE: VaggaCliOptionSpec = flag(&["-f", "--force"], "Do not ask for confirmation");
const STOP: VaggaCliOptionSpec = flag(&["-s", "--stop"], "Also stop and remove running services");
const VOLUMES: VaggaCliOptionSpec = flag(
    &["-v", "--volumes"],
    "Delete the anonymous volumes instead of detaching them",
);

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "rm",
    "Remove stopped services with their logs and their files outside volumes",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga rm", "vagga rm --force --stop db"])
.flags(&[FORCE, STOP, VOLUMES])
.positionals(&[PositionalArg {
    name: "service",
    arity: PositionalArgArity::Rest,
    help: "Services (default: all)",
    completion: SERVICES,
}])
.uncommon()
.overridable();

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let mut selection = ServiceSelection::new(project, &parsed.positionals)?;
    let groups = RunningServiceGroups::for_project(project)?;
    let groups = Vec::from_iter(groups.iter().filter(|group| !group.record.single));
    // A running group also has the services that failed before their record was created.
    if groups.is_empty() {
        selection.retain_existing(project)?;
    }
    if !parsed.has(STOP.key) {
        for group in &groups {
            for status in group.service_statuses()? {
                if status.is_active {
                    selection.exclude(group.name(), &status.name);
                }
            }
        }
    }
    let names = Vec::from_iter(selection.names()).join(", ");
    if names.is_empty() {
        output::err("vagga: no stopped services\n");
        return Ok(0);
    }
    if !parsed.has(FORCE.key) {
        let volumes = if parsed.has(VOLUMES.key) {
            ", including the data in anonymous volumes"
        } else {
            ""
        };
        if !vagga_deploy::confirm(&format!("Remove {names}{volumes}?"))? {
            return Err(VaggaError::new("nothing was removed").with_hint("answer yes, or pass --force"));
        }
    }
    for group in groups {
        let services = selection.members_of(group);
        if !services.is_empty() {
            remove_services(project, group, services)?;
        }
    }
    selection.discard_files(project)?;
    let owners = selection.volume_owners();
    let is_selected = |volume: &str| owners.iter().any(|owner| owner.owns(volume));
    if parsed.has(VOLUMES.key) {
        clean::remove_volumes(project, &is_selected)?;
    } else {
        clean::detach_volumes(project, &is_selected)?;
    }
    Ok(0)
}
