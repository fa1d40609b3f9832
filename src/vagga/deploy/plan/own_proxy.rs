//! Gives ports 80 and 443 to the services that publish them, for a sandbox with `own-proxy`.

use std::collections::BTreeMap;

use common::application::process::{HTTP_PORT, HTTPS_PORT, PROXY_PORTS};

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::record::Origin;

/// Returns the container port for each of [`PROXY_PORTS`] that `service` publishes to other hosts.
pub fn published_ports(service: &PlannedReleaseProcess) -> BTreeMap<String, u16> {
    let mut ports = BTreeMap::new();
    match service.declared() {
        Some(declared) => {
            let mappings = declared.ports.iter().filter_map(|entry| entry.mapping.as_ref());
            for mapping in mappings.filter(|mapping| !mapping.is_local()) {
                let published = mapping
                    .published
                    .into_iter()
                    .flat_map(|(first, last)| first..=last);
                let pairs = published.zip(mapping.target.0..=mapping.target.1);
                ports.extend(pairs.map(|(public, own)| (format!("{public}/{}", mapping.protocol), own)));
            }
        }
        None => {
            let pairs = service.info.network.iter().flat_map(|network| &network.ports);
            ports.extend(pairs.map(|(public, own)| (format!("{public}/tcp"), *own)));
        }
    }
    ports.retain(|public, _| service.is_service() && PROXY_PORTS.contains(&public.as_str()));
    ports
}

/// Records the ports of each service. The service with HTTPS, or else with HTTP, becomes the public one.
pub fn assign(
    processes: &mut [PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let mut owners = BTreeMap::<String, String>::new();
    for service in processes.iter_mut() {
        service.record.proxy_ports = published_ports(service);
        for port in service.record.proxy_ports.keys() {
            if let Some(other) = owners.insert(port.clone(), service.name.clone()) {
                problems.add(
                    format!(
                        "{}: both {other} and {} publish port {port}.",
                        service.location(),
                        service.name
                    ),
                    format!(
                        "Leave one of them out with `instances: {{NAME: 0}}` in {}.",
                        context.file.name
                    ),
                );
            }
        }
    }
    let public = owners.get(HTTPS_PORT).or(owners.get(HTTP_PORT));
    let Some(service) = processes.iter_mut().find(|service| Some(&service.name) == public) else {
        return problems.add(
            format!(
                "{} has `own-proxy`, but no service publishes port 80 or 443 beyond the loopback address.",
                context.file.application
            ),
            format!(
                "Publish them in {}, or remove `own-proxy` from the sandbox and run `verwalter apply`.",
                context.editable_compose_file
            ),
        );
    };
    if let Some(other) = context
        .file
        .config
        .public
        .as_ref()
        .filter(|name| **name != service.name)
    {
        problems.add(
            format!(
                "{other} cannot be public, because `own-proxy` sends all requests to {}.",
                service.name
            ),
            format!("Remove `public` from {}.", context.file.name),
        );
    }
    service.release.is_web = true;
    // The readiness check prefers HTTP, because a proxy may listen for HTTPS only once it has a certificate.
    let record = &mut service.record;
    if let Some(port) = record
        .proxy_ports
        .get(HTTP_PORT)
        .or(record.proxy_ports.get(HTTPS_PORT))
    {
        record.ports.retain(|other| other.value != *port);
        record.ports.insert(0, Origin::Declared("`ports`").of(*port));
    }
}
