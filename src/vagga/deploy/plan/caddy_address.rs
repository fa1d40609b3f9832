//! Makes sure that the user knows the address from which a public service gets all of its requests.

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::proxy_configuration;
use crate::known_programs::nginx;

fn public_services<'a>(
    processes: &'a [PlannedReleaseProcess],
    context: &'a DeploymentContext,
) -> impl Iterator<Item = &'a PlannedReleaseProcess> {
    processes.iter().filter(|service| {
        let is_public = service.release.is_web || context.is_named_as_public(&service.name);
        service.is_service() && is_public && !context.deployed.has_own_proxy
    })
}

/// Refuses a release whose nginx would apply its address rules to Caddy instead of the visitor.
pub fn check(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let (file, address) = (context.file, context.node_address(1));
    for service in public_services(processes, context) {
        let Some(path) = proxy_configuration::find(service, context, &nginx::has_address_rule) else {
            continue;
        };
        if proxy_configuration::find(service, context, &|text| nginx::trusts(text, address)).is_some() {
            continue;
        }
        let problem = format!(
            "{}: {} allows or limits by address, but sees every visitor as Caddy's private address.",
            path.display(),
            service.name
        );
        let fix = format!(
            "Add `set_real_ip_from {};` to its `http` or `server` block.",
            context.deployed.network.as_deref().unwrap_or("10.0.0.0/8")
        );
        problems.ask_to_accept_loss(file, [format!("address-rules:{}", service.name)], problem, fix);
    }
}

pub fn report(processes: &[PlannedReleaseProcess], context: &DeploymentContext) {
    let deployed = context.deployed;
    let is_first = deployed.version.is_none() && public_services(processes, context).next().is_some();
    if let (Some(network), Some(address), true) = (&deployed.network, context.node_address(1), is_first) {
        context.notes.info(format!(
            "Caddy connects from {address}, and passes the visitor's address and scheme in X-Forwarded-For and \
             X-Forwarded-Proto; if the application has a list of trusted proxies, add {network}, or forms may fail \
             their origin check"
        ));
    }
}
