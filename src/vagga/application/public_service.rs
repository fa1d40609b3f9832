//! Chooses the service that receives the requests for a domain that names no service.

use super::plan::PlannedReleaseProcess;
use super::ports::{self, COMMON_HTTP_PORTS};
use super::problems::DeploymentProblems;
use super::production::DeploymentContext;
use super::rules::DeploymentRules;
use super::servers;

const HTTPS_PORT: u16 = 443;

/// Sets `is_web`. An ambiguous choice is a problem, because the wrong service could expose private data.
pub fn select(
    processes: &mut [PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let mut names = candidates(processes, context);
    let has_default_domain = context.deployed.domains.values().any(String::is_empty);
    let is_strict = context.rules != DeploymentRules::V0_11;
    if is_strict && names.len() > 1 {
        let choices = processes.iter().filter(|process| names.contains(&process.name));
        let lines: String = choices
            .map(|service| format!("\n  public: {}   # {}", service.name, service.location()))
            .collect();
        if has_default_domain {
            problems.add(
                "Several services could receive the requests for the application's domain.",
                format!(
                    "Add one of these lines to {}; the other services stay private:{lines}",
                    context.file.name
                ),
            );
        }
        names.clear();
    } else if names.is_empty() && has_default_domain {
        let problem = "The application has a domain, but no web service with a known port.";
        let hint = format!(
            "Add `public: SERVICE` and `ports: {{SERVICE: PORT}}` to {}.",
            context.file.name
        );
        match is_strict {
            true => problems.add(problem, hint),
            false => log::warn!("{problem} {hint}"),
        }
    }
    for service in processes.iter_mut().filter(|process| process.is_service()) {
        service.release.is_web = names.contains(&service.name);
        let gets_requests =
            service.release.is_web && has_default_domain || context.is_named_as_public(&service.name);
        if is_strict && gets_requests && context.images.contains_key(&service.info.container) {
            check_port(service, context, problems);
            check_local_ports(service, context, problems);
        }
        service.release.is_web &= service.release.port.is_some();
    }
}

/// Returns the names of the services that are equally suitable.
fn candidates(processes: &[PlannedReleaseProcess], context: &DeploymentContext) -> Vec<String> {
    let config = &context.file.config;
    if let Some(name) = &config.public {
        return vec![name.clone()];
    }
    let rank = |service: &PlannedReleaseProcess| {
        let is_published = !ports::published_ports(service).is_empty();
        let is_configured = config.ports.contains_key(&service.name);
        if !service.is_service() || servers::is_data_store(service) {
            None
        } else if context.rules != DeploymentRules::V0_11 && is_published {
            Some([true, false, false, false])
        } else if context.follows_compose(service) {
            Some([false, false, false, is_configured])
        } else {
            let has_http_check = ports::http_check(service).is_some();
            service.release.port.map(|_| {
                [
                    false,
                    service.name == "web",
                    has_http_check,
                    is_published || is_configured,
                ]
            })
        }
    };
    let best = processes.iter().filter_map(rank).max();
    let chosen = processes
        .iter()
        .filter(|service| best.is_some() && rank(service) == best);
    chosen.map(|service| service.name.clone()).collect()
}

/// A service that only its host can reach may have no login, so the user must make it public by name.
fn check_local_ports(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let name = &service.name;
    let is_public = context.is_named_as_public(name)
        || context
            .deployed
            .processes
            .get(name)
            .is_some_and(|running| running.is_web);
    if let Some(location) = service
        .declared
        .and_then(|declared| declared.local_ports_location.as_ref())
        .filter(|_| !is_public)
    {
        problems.add(
            format!("{location}: {name} publishes its ports only on the loopback address, but the domain would open it to everybody."),
            format!(
                "If it has its own login, add `public: {name}` to {}. Otherwise first set `passwords` under `sites` in the \
                 application's sandbox.",
                context.file.name
            ),
        );
    }
}

/// Checks that `service` has exactly one port that is likely to serve plain HTTP.
fn check_port(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let (name, file) = (&service.name, &context.file.name);
    if context.file.config.ports.contains_key(name) || ports::http_check(service).is_some() {
        return;
    }
    let http_ports = service
        .ports
        .iter()
        .filter(|port| COMMON_HTTP_PORTS.contains(port));
    let mut hint = format!(
        "Add `ports: {{{name}: PORT}}` to {file}, with the port on which the container serves plain HTTP."
    );
    let problem = if ports::published_ports(service).contains(&HTTPS_PORT) {
        hint += &format!("\nIf {name} only adds TLS, add `instances: {{{name}: 0}}` instead, and name the service behind it under `public`.");
        "publishes port 443, but the cluster terminates TLS itself; a redirect to HTTPS would loop".into()
    } else if service.ports.is_empty() {
        "receives requests, but publishes and exposes no port".into()
    } else if service.is_from_compose() && service.ports.len() > 1 && http_ports.count() != 1 {
        format!(
            "has the ports {:?}, and only one can receive requests",
            service.ports
        )
    } else {
        return;
    };
    problems.add(format!("{}: {name} {problem}.", service.location()), hint);
}

/// Prints the choice, and the published ports that production does not offer.
pub fn report(processes: &[PlannedReleaseProcess], context: &DeploymentContext) {
    let mut private = Vec::new();
    for service in processes.iter().filter(|process| process.is_service()) {
        let is_public = service.release.is_web || context.is_named_as_public(&service.name);
        let public_port = service.release.port.filter(|_| is_public);
        if let Some(port) = public_port {
            common::report!("public service: {}, port {port}", service.name);
        }
        let others = ports::published_ports(service)
            .into_iter()
            .filter(|port| Some(*port) != public_port);
        private.extend(others.map(|port| format!("{}:{port}", service.name)));
    }
    if !private.is_empty() {
        common::report!("not published in production: {}", private.join(", "));
    }
}
