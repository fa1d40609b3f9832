//! Refuses to export an image whose file owners were lost in single-ID mode.
//!
//! In that mode, `chown` has no effect and root owns every file. Development hides the loss, because every user is
//! mapped to root. Production has real users, who could not write to their own directories. A build does not record
//! the owners that it has dropped, so any sign of a second user stops the export.

use vagga_base::failure::VaggaError;
use vagga_base::ids::{self, ContainerIdMaps};
use vagga_project::config::{ServiceSpec, SetupStep, VaggaProject};
use vagga_project::dockerfile::instruction::DockerfileOperation;
use vagga_project::storage::ContainerImage;
use vagga_run::planning::{image_command, user_switch};

use vagga_project::config::build_graph::containers_of_build;

/// The user that the manual suggests for a command that must not run as root. Base images give it no files.
const UNPRIVILEGED_UID: u32 = 1;

/// Checks the process `name`.
pub fn check(
    project: &VaggaProject,
    name: &str,
    info: &ServiceSpec,
    image: &ContainerImage,
    maps: &ContainerIdMaps,
) -> Result<(), VaggaError> {
    if !maps.is_single_id() {
        return Ok(());
    }
    user_switch::check(name, info, image, maps)?;
    let (resolved, _) = image_command::resolve(info, image, maps, &[])?;
    let containers = containers_of_build(project, &info.container);
    let reason = if resolved.user_id > UNPRIVILEGED_UID {
        format!("{name} runs as user {}", resolved.user_id)
    } else if containers
        .iter()
        .flat_map(|container| &container.setup)
        .any(sets_owner)
    {
        format!("the build of {name} sets file owners")
    } else {
        return Ok(());
    };
    Err(VaggaError::new(format!(
        "{reason}, but root owns all files of an image that was built without subordinate IDs"
    ))
    .with_hint(ids::more_ids_hint()))
}

fn sets_owner(step: &SetupStep) -> bool {
    let calls_chown = || serde_json::to_string(step).is_ok_and(|text| text.contains("chown"));
    match step {
        SetupStep::Copy(copy) => [copy.owner_uid, copy.owner_gid]
            .into_iter()
            .flatten()
            .any(|id| id != 0),
        SetupStep::Instruction(instruction) => match &instruction.op {
            DockerfileOperation::Copy(copy) => copy
                .owner
                .iter()
                .flat_map(|owner| owner.split(':'))
                .any(|name| !["0", "root"].contains(&name)),
            DockerfileOperation::Run(_) => calls_chown(),
            _ => false,
        },
        SetupStep::Sh(_) | SetupStep::Cmd(_) | SetupStep::RunAs(_) => calls_chown(),
        _ => false,
    }
}
