//! Applies the deploy file's key `replicated`.

use vagga_base::failure::VaggaError;

use super::process::PlannedReleaseProcess;
use crate::deploy_file::ApplicationDeployFile;

/// Checks the key against the names of the `services` and against the other keys.
pub fn check(file: &ApplicationDeployFile, services: &[&str]) -> Result<(), VaggaError> {
    let config = &file.config;
    for (index, name) in config.replicated.iter().enumerate() {
        let path = ["replicated", &index.to_string()];
        file.check_name(&path, "service", name, services)?;
        let conflicts = [
            (
                "instances",
                config.instances.get(name).is_some_and(|count| *count > 0),
            ),
            ("once", config.once.contains(name)),
            ("start-first", config.start_first.contains(name)),
        ];
        if let Some((key, _)) = conflicts.iter().find(|(_, is_listed)| *is_listed) {
            let error = file.error(&path, &format!("{name} is also listed under `{key}`"));
            return Err(error.with_hint(format!("remove it from `{key}`, because each of the sandbox's `replica-nodes` runs exactly one instance")));
        }
    }
    Ok(())
}

/// lithos would name the container `db-0` on every node, and resolve that name to the container's own address.
pub fn set_hostname(service: &mut PlannedReleaseProcess) {
    if service.release.is_replicated && service.info.production.hostname.is_none() {
        service.info.production.hostname = Some(format!("{}-replica", service.name.replace('_', "-")));
    }
}
