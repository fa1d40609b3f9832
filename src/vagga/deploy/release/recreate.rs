//! Implements `deploy --force-recreate`.

use common::application::process::DeployedApplication;
use sys::time::UnixTime;
use vagga_base::failure::{VaggaError, exit};

use crate::plan::process::PlannedReleaseProcess;

/// Makes the release replace the instances of the services `names`, or of all services, with new ones.
pub fn mark_services(
    processes: &mut [PlannedReleaseProcess],
    names: &[String],
    deployed: &DeployedApplication,
) -> Result<(), VaggaError> {
    // Such a node would only restart its instances.
    if let Some(node) = deployed.nodes_with_unknown_files.first() {
        let message = format!("cannot recreate services, because {node} does not report their files");
        return Err(VaggaError::new(message).with_hint("upgrade all nodes with `verwalter setup`"));
    }
    let services = Vec::from_iter(processes.iter_mut().filter(|process| process.is_service()));
    let known = Vec::from_iter(services.iter().map(|service| service.name.clone()));
    if let Some(name) = names.iter().find(|name| !known.contains(name)) {
        return Err(VaggaError::new(format!("the release has no service {name:?}"))
            .with_exit(exit::USAGE)
            .with_hint(format!("choose from {}", known.join(", "))));
    }
    let token = UnixTime::now().as_millis().to_string();
    for service in services {
        if names.is_empty() || names.contains(&service.name) {
            service.release.recreation = Some(token.clone());
        }
    }
    Ok(())
}
