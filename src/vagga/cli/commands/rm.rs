//! The `vagga rm` command, which removes stopped services, like `docker compose rm`.

use common::cli::{flag, options, positional};
use vagga_project::images::clean;
use vagga_run::removal::remove_services;
use vagga_run::running_groups::RunningServiceGroups;

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, output};
use crate::service_selection::ServiceSelection;
use crate::table::SERVICES;

options! {
    struct Options {
        /// Do not ask for confirmation
        force: bool = flag(&["-f", "--force"]),
        /// Also stop and remove running services
        stop: bool = flag(&["-s", "--stop"]),
        /// Delete the anonymous volumes instead of detaching them
        volumes: bool = flag(&["-v", "--volumes"]),
        /// Services (default: all)
        services: Vec<String> = positional("service").complete(SERVICES),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "rm",
    "Remove stopped services with their logs and their files outside volumes",
    &Handler::Project(run),
)
.examples(&["vagga rm", "vagga rm --force --stop db"])
.uncommon()
.overridable();

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let mut selection = ServiceSelection::new(project, &options.services)?;
    let groups = RunningServiceGroups::for_project(project)?;
    let groups = Vec::from_iter(groups.iter().filter(|group| !group.record.single));
    // A running group also has the services that failed before their record was created.
    if groups.is_empty() {
        selection.retain_existing(project)?;
    }
    if !options.stop {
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
    if !options.force {
        let volumes = if options.volumes {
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
    if options.volumes {
        clean::remove_volumes(project, &is_selected)?;
    } else {
        clean::detach_volumes(project, &is_selected)?;
    }
    Ok(0)
}
