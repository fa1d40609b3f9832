//! Lists the ports of a release with their routes, and finds the routes and ports that the cluster lacks.

use std::collections::BTreeMap;

use common::application::process::PROXY_PORTS;
use common::escape::shell_quote_if_needed;
use vagga_compose::model::ports::ComposePortMapping;

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::public_service;
use super::question::{AnswerStep, QuestionStage};
use crate::known_programs::servers::COMMON_HTTP_PORTS;
use crate::secret_reference;

/// Limits the hint for a range of ports.
const MAX_SUGGESTED_PORTS: usize = 10;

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
            let port_name = format!("{}:{port}", service.name);
            let route = match published
                .find(|(public, own)| *port == format!("{own}/{}", &public[public.len() - 3..]))
            {
                Some((public, _)) => format!("port {public} of the nodes"),
                None if is_routed => domains.clone(),
                None => match context.deployed.published_ports.get(&port_name) {
                    Some(public) => format!("port {public} of the nodes"),
                    None => continue,
                },
            };
            context.notes.info(format!("port {port_name}, route: {route}"));
        }
    }
}

/// Refuses each route and port that the project declares and the cluster lacks, until it is added or declined.
pub fn check(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let domains = &context.deployed.domains;
    let services = processes.iter().filter(|process| process.is_service());
    let awaits_public_service =
        domains.values().any(String::is_empty) && !services.clone().any(|service| service.release.is_web);
    let has_own_proxy = context.deployed.has_own_proxy;
    if !has_own_proxy && (awaits_public_service || public_service::recommends_own_proxy(processes, context)) {
        return;
    }
    for service in services.clone() {
        check_ports(service, context, problems);
        check_stripped_prefixes(service, context, problems);
    }
    if has_own_proxy || domains.is_empty() {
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
        let mut closed = closed_ports(service, context);
        closed.retain(|mapping| is_main_port(service, mapping));
        if missing.is_empty() && !has_route && !closed.is_empty() {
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
        let mut fix = format!("If visitors reach it over HTTP, add the route:{lines}");
        closed.retain(|mapping| !COMMON_HTTP_PORTS.contains(&mapping.target.0));
        if !closed.is_empty() {
            fix += &format!("\n{}", sandbox_hint(service, &closed, context));
        }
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

/// Returns the ports that other hosts reach under Compose, and that no port of the nodes leads to. A published database
/// is rarely meant to be public.
fn closed_ports<'a>(
    service: &'a PlannedReleaseProcess,
    context: &DeploymentContext,
) -> Vec<&'a ComposePortMapping> {
    let declared = service.declared().filter(|_| !service.is_known_database());
    let has_route = service.release.is_web || !domains_of(service, context).is_empty();
    let is_open = |mapping: &ComposePortMapping| {
        let protocol = &mapping.protocol;
        let public = mapping.published.map(|(port, _)| format!("{port}/{protocol}"));
        let is_proxied = public.is_some_and(|public| {
            service.record.proxy_ports.contains_key(&public) || has_route && PROXY_PORTS.contains(&&*public)
        });
        let mut targets =
            (mapping.target.0..=mapping.target.1).map(|port| format!("{}:{port}/{protocol}", service.name));
        is_proxied || targets.all(|target| context.deployed.published_ports.contains_key(&target))
    };
    let entries = declared.into_iter().flat_map(|declared| &declared.ports);
    let mappings = entries.filter_map(|entry| entry.mapping.as_ref());
    mappings
        .filter(|mapping| !mapping.is_local() && !is_open(mapping))
        .collect()
}

/// Returns whether a route to `service` would lead to the only port of `mapping`.
pub fn is_main_port(service: &PlannedReleaseProcess, mapping: &ComposePortMapping) -> bool {
    mapping.protocol == "tcp"
        && service
            .record
            .main_port()
            .is_some_and(|port| mapping.target == (port, port))
}

/// Refuses each published port that no route can open, until the sandbox has it or it is declined.
fn check_ports(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let name = &service.name;
    let deployed = context.deployed;
    // A web application may get its first domain later.
    let awaits_route = |mapping: &ComposePortMapping| {
        !deployed.has_own_proxy
            && is_main_port(service, mapping)
            && (!deployed.domains.is_empty() || COMMON_HTTP_PORTS.contains(&mapping.target.0))
    };
    let entry = |mapping: &ComposePortMapping| format!("closed-port:{name}={}", mapping.describe_target());
    let mut closed = closed_ports(service, context);
    closed.retain(|mapping| !awaits_route(mapping) && !context.file.ignores(&entry(mapping)));
    if closed.is_empty() || context.file.ignores(&format!("no-route:{name}")) {
        return;
    }
    let ports = Vec::from_iter(closed.iter().map(|mapping| mapping.describe_target())).join(", ");
    problems.ask_to_accept(
        context.file,
        closed.iter().map(|mapping| entry(mapping)),
        format!(
            "{}: {name} publishes {ports}, which would be closed in production.",
            service.location()
        ),
        sandbox_hint(service, &closed, context),
    );
}

fn sandbox_hint(
    service: &PlannedReleaseProcess,
    closed: &[&ComposePortMapping],
    context: &DeploymentContext,
) -> String {
    let mut entries = Vec::new();
    for mapping in closed {
        let first_public = mapping.published.unwrap_or(mapping.target).0;
        let pairs = (first_public..=u16::MAX).zip(mapping.target.0..=mapping.target.1);
        entries.extend(
            pairs
                .take(MAX_SUGGESTED_PORTS)
                .map(|(public, own)| format!("{public}/{}: \"{}:{own}\"", mapping.protocol, service.name)),
        );
    }
    format!(
        "To open a port to everybody, add it under `application` in the cluster's sandboxes/{}.yaml, and run \
         `verwalter apply`:\n  ports: {{{}}}",
        context
            .deployed
            .copy_of
            .as_ref()
            .unwrap_or(&context.file.application),
        entries.join(", ")
    )
}

/// Refuses each prefix that Traefik would remove, until the routes of `service` with that path remove it too.
fn check_stripped_prefixes(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let name = &service.name;
    for (prefix, middleware) in &service.proxy.stripped_prefixes {
        let mut routes = domains_of(service, context);
        routes.retain(|route| route.find('/').is_some_and(|start| route[start..] == *prefix));
        if !routes.is_empty()
            && routes
                .iter()
                .all(|route| context.deployed.stripped_routes.contains(*route))
        {
            continue;
        }
        let prefix = secret_reference::redact(prefix);
        let domain = routes.first().and_then(|route| route.split('/').next());
        let domain = domain.or(main_domain(context)).unwrap_or("DOMAIN");
        problems.ask_to_accept(
            context.file,
            [format!("labels:{name}={middleware}")],
            format!("{}: Traefik removes {prefix} from the paths that {name} gets, but production would not.", service.location()),
            format!(
                "Once {domain}{prefix} is a route to {name}, add this to the application's sandbox, and run `verwalter apply`:\n  \
                 sites: {{{domain}: {{strip-prefixes: [{prefix}]}}}}"
            ),
        );
    }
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

/// Returns the shortest domain of the application, preferably one of the public service.
pub fn main_domain<'a>(context: &'a DeploymentContext) -> Option<&'a str> {
    let domains = context.deployed.domains.iter();
    let plain = domains.filter(|(domain, _)| !domain.contains(['/', '*']));
    let main = plain.min_by_key(|(domain, service)| (!service.is_empty(), domain.len()));
    main.map(|(domain, _)| domain.as_str())
}

/// Moves the host of a label, which is often a placeholder or a variable, below the application's domain.
fn production_host(host: &str, is_main: bool, context: &DeploymentContext) -> String {
    let domains = &context.deployed.domains;
    let main = main_domain(context).unwrap_or("DOMAIN");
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
