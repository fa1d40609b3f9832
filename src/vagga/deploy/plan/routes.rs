//! Lists the ports of a release with their routes, and finds the routes that the cluster lacks.

use std::collections::BTreeMap;

use common::escape::shell_quote_if_needed;

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::public_service;
use super::question::{AnswerStep, QuestionStage};
use crate::secret_reference;

/// Returns the domains, each with its optional path, whose requests go to `service`.
fn domains_of<'a>(service: &PlannedReleaseProcess, context: &'a DeploymentContext) -> Vec<&'a str> {
    let domains = context.deployed.domains.iter();
    let own = domains.filter(|(_, name)| **name == service.name || name.is_empty() && service.release.is_web);
    own.map(|(domain, _)| domain.as_str()).collect()
}

pub fn report_ports(processes: &[PlannedReleaseProcess], context: &DeploymentContext) {
    for service in processes.iter().filter(|process| process.is_service()) {
        let mut ports = Vec::from_iter(
            service
                .record
                .ports
                .iter()
                .map(|port| format!("{}/tcp", port.value)),
        );
        let entries = service
            .declared()
            .into_iter()
            .flat_map(|declared| declared.ports.iter().chain(&declared.expose));
        ports.extend(entries.filter_map(|entry| Some(entry.mapping.as_ref()?.describe_target())));
        let domains = domains_of(service, context).join(", ");
        for (index, port) in ports
            .iter()
            .enumerate()
            .filter(|(index, port)| !ports[..*index].contains(port))
        {
            let is_routed = index == 0 && service.record.main_port().is_some() && !domains.is_empty();
            let mut published = service.record.proxy_ports.iter();
            let route = match published
                .find(|(public, own)| *port == format!("{own}/{}", &public[public.len() - 3..]))
            {
                Some((public, _)) => format!("port {public} of the nodes"),
                None if is_routed => domains.clone(),
                None => "none".into(),
            };
            context
                .notes
                .info(format!("port {}:{port}, route: {route}", service.name));
        }
    }
}

/// Refuses each route that the project declares and the cluster lacks, until it is added or declined.
pub fn check(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let domains = &context.deployed.domains;
    let services = processes.iter().filter(|process| process.is_service());
    let awaits_public_service =
        domains.values().any(String::is_empty) && !services.clone().any(|service| service.release.is_web);
    let has_own_proxy =
        context.deployed.has_own_proxy || public_service::recommends_own_proxy(processes, context);
    if has_own_proxy || domains.is_empty() || awaits_public_service {
        return;
    }
    let public_routes = services
        .clone()
        .filter(|service| service.release.is_web)
        .flat_map(|service| &service.proxy.routes);
    let main_host = public_routes
        .min_by_key(|route| (route.path.len(), route.host.len()))
        .map(|route| &route.host);
    let (mut texts, mut entries) = (Vec::new(), Vec::new());
    for service in services {
        let name = &service.name;
        let mut missing = missing_label_routes(service, main_host, context);
        let has_route = !domains_of(service, context).is_empty() || service.release.is_web;
        if missing.is_empty() && !has_route && is_published(service) {
            let target = own_host(service, context);
            missing.insert(format!("no-route:{name}"), add_command(&target, service, context));
        }
        missing.retain(|entry, _| !context.file.ignores(entry));
        if missing.is_empty() {
            continue;
        }
        let lines = String::from_iter(missing.values().map(|line| format!("\n  {line}")));
        let problem = format!(
            "{}: {name} is published, but lacks a route in production.",
            service.location()
        );
        let fix = format!("If visitors reach it over HTTP, add the route:{lines}");
        texts.push(format!("{problem}\n{fix}"));
        entries.extend(missing.keys().cloned());
        problems.add_difference(missing.into_keys().collect(), problem, fix);
    }
    if !entries.is_empty() {
        let step = AnswerStep::confirm(
            "ignore",
            "deploy without these routes",
            AnswerStep::Ignore(entries),
        );
        problems.ask(QuestionStage::Details, texts.join("\n"), step);
    }
}

/// Returns a subdomain with the name of `service`.
fn own_host(service: &PlannedReleaseProcess, context: &DeploymentContext) -> String {
    production_host(&format!("{}.", service.name.replace('_', "-")), false, context)
}

/// Returns whether other hosts can reach `service` under Compose. A published database is rarely meant to be public.
fn is_published(service: &PlannedReleaseProcess) -> bool {
    let entries = service
        .declared()
        .into_iter()
        .flat_map(|declared| &declared.ports);
    let mut mappings = entries.filter_map(|entry| entry.mapping.as_ref());
    !service.is_known_database() && mappings.any(|mapping| mapping.protocol == "tcp" && !mapping.is_local())
}

/// Returns a command or a comment for each missing route of Traefik's labels, by the entry that declines the route.
fn missing_label_routes(
    service: &PlannedReleaseProcess,
    main_host: Option<&String>,
    context: &DeploymentContext,
) -> BTreeMap<String, String> {
    let name = &service.name;
    let existing = domains_of(service, context);
    let mut missing = BTreeMap::new();
    for route in &service.proxy.routes {
        // The user may have chosen another host name than the label has.
        let has_path = |domain: &&str| domain.find('/').map_or("", |start| &domain[start..]) == route.path;
        let is_main = route.host.is_empty() || Some(&route.host) == main_host;
        let has_other_port = route.port.is_some() && route.port != service.record.main_port();
        if !has_other_port
            && (existing.iter().any(has_path) || is_main && service.release.is_web && !existing.is_empty())
        {
            continue;
        }
        let target = production_host(&route.host, is_main, context) + &route.path;
        let line = if has_other_port {
            format!("# {target} needs another port of {name}, but only one port of a service can have routes")
        } else if context.deployed.domains.contains_key(&target) {
            let command = add_command(&(own_host(service, context) + &route.path), service, context);
            format!("# {target} already goes to another service than {name}\n  {command}")
        } else {
            add_command(&target, service, context)
        };
        missing.insert(format!("no-route:{name}={target}"), line);
    }
    for (label, location) in &service.proxy.unread_rules {
        let line = format!(
            "# {location}: cannot translate this rule; only Host and PathPrefix for HTTP are supported"
        );
        missing.insert(format!("no-route:{name}={label}"), line);
    }
    missing
}

fn add_command(target: &str, service: &PlannedReleaseProcess, context: &DeploymentContext) -> String {
    let name = &service.name;
    let file = context.file;
    let mut line = format!(
        "verwalter domains add {} {}={name}",
        file.application,
        shell_quote_if_needed(target)
    );
    if service.record.main_port().is_none() {
        line += &format!("   # first set the port of {name} under `ports` in {}", file.name);
    }
    if !service.proxy.access_rules.is_empty() {
        line += "   # without its middlewares, such as logins and path rewriting";
    }
    line
}

/// Moves the host of a label, which is often a placeholder or a variable, below the application's domain.
fn production_host(host: &str, is_main: bool, context: &DeploymentContext) -> String {
    let domains = &context.deployed.domains;
    let plain = domains.iter().filter(|(domain, _)| !domain.contains(['/', '*']));
    let main = plain.min_by_key(|(domain, service)| (!service.is_empty(), domain.len()));
    let main = main.map_or("DOMAIN", |(domain, _)| domain);
    if domains.contains_key(host) {
        return host.into();
    }
    let is_name = |label: &str| !label.is_empty() && !label.contains(secret_reference::PLACEHOLDER);
    match secret_reference::redact(host)
        .split_once('.')
        .filter(|(label, _)| is_name(label))
    {
        _ if is_main => main.into(),
        Some((label, _)) => format!("{label}.{main}"),
        None => "DOMAIN".into(),
    }
}
