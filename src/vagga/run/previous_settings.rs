//! Implements `start` and `--no-recreate` for Compose services that no supervisor has, and whose settings have changed.

use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::config::{ProjectCommandConfig, ServiceCommandConfig, VaggaProject};
use vagga_project::storage::ProjectStorage;

use super::setup::service_record::{COMPOSE_GROUP, ServiceRecord};
use super::setup::service_root;

/// Returns the project with the settings with which each of `services` was created.
pub fn restore(
    project: &VaggaProject,
    storage: &ProjectStorage,
    services: &[String],
) -> Result<VaggaProject, VaggaError> {
    let mut restored = project.clone();
    let Some(ProjectCommandConfig::Supervise(group)) = restored.config.commands.get_mut(COMPOSE_GROUP) else {
        return Ok(restored);
    };
    for name in services {
        let record = ServiceRecord::find(project, storage, name);
        let (Some(record), Some(ServiceCommandConfig::Command(current))) =
            (record, group.children.get_mut(name))
        else {
            continue;
        };
        let previous = service_root::replaced_settings(project, &record, current);
        let Some(mut previous) = previous.with_path("read", record.path.full_path())? else {
            continue;
        };
        // The other services determine the address.
        if let Some(network) = &mut previous.network {
            let Some(ip) = current.network.as_ref().map(|network| &network.ip) else {
                return Err(VaggaError::new(format!(
                    "cannot start {name} with the settings that it was created with"
                ))
                .with_hint(format!(
                    "to recreate it, which discards its files outside volumes, run `vagga up -d {name}`"
                )));
            };
            network.set_address(ip.clone());
        }
        *current = previous;
    }
    Ok(restored)
}
