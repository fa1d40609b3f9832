//! Finds the ports of an application's services.
//!
//! A service's port is the first one in the deploy file's `ports`, an HTTP check, `pass-tcp-socket`, a TCP check,
//! `network.ports`, the exposed ports, the command line, or the defaults of a known server. A public service without
//! any of these gets the port of the URL in its `healthcheck`.

use vagga_run::planning::service_defaults;

use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::record::{Decision, Origin};
use crate::known_programs::servers::{self, COMMON_HTTP_PORTS};
use crate::known_programs::{command_line, data_stores, postgres};

/// Sets the ports in the record of each service.
pub fn assign(processes: &mut [PlannedReleaseProcess], context: &DeploymentContext) {
    let mut services = Vec::from_iter(processes.iter_mut().filter(|process| process.is_service()));
    for service in &mut services {
        let mut ports = declared_ports(service, context);
        if ports.is_empty() && service.is_from_compose() {
            let has_routes = context
                .proxy_labels(service)
                .is_some_and(|labels| !labels.routes.is_empty());
            ports = exposed_ports(
                service,
                context,
                has_routes || context.is_named_as_public(&service.name),
            );
        }
        service.record.ports = ports;
    }
    // Data stores guess first. A port of another service on a command line is then the address of a client.
    services.sort_by_key(|service| !service.is_known_database());
    let mut taken = Vec::from_iter(services.iter().flat_map(|service| service.record.port_numbers()));
    for service in services
        .iter_mut()
        .filter(|service| service.record.ports.is_empty())
    {
        if let Some(guess) = guessed_ports(service)
            .into_iter()
            .find(|port| !taken.contains(&port.value))
        {
            taken.push(guess.value);
            service.record.ports.push(guess);
        }
    }
}

/// Returns the ports that a service has if it receives requests.
pub fn for_requests(service: &PlannedReleaseProcess, context: &DeploymentContext) -> Vec<Decision<u16>> {
    let mut ports = service.record.ports.clone();
    if ports.is_empty() && service.is_from_compose() {
        ports = exposed_ports(service, context, true);
    }
    if ports.is_empty() {
        ports = with_origin(
            health_url_port(service, context),
            Origin::Inferred("the URL in the health check"),
        );
    }
    ports
}

fn with_origin(ports: impl IntoIterator<Item = u16>, origin: Origin) -> Vec<Decision<u16>> {
    ports.into_iter().map(|port| origin.of(port)).collect()
}

/// Returns the ports that the configuration of a service names, with the main port first.
fn declared_ports(process: &PlannedReleaseProcess, context: &DeploymentContext) -> Vec<Decision<u16>> {
    let info = &process.info;
    let configured = context.file.config.ports.get(&process.name).copied();
    let socket = info.common.pass_tcp_socket.as_deref().and_then(port_of);
    let ready = info.checks.ready.iter().flat_map(|check| &check.tcp);
    let health = info.checks.health.iter().flat_map(|check| &check.tcp);
    let tcp_checks = ready.chain(health).filter_map(|address| port_of(address));
    let mut ports = [
        with_origin(configured, Origin::Declared("`ports` in the deploy file")),
        with_origin(http_check(process), Origin::Declared("an HTTP check")),
        with_origin(socket, Origin::Declared("`pass-tcp-socket`")),
        with_origin(tcp_checks, Origin::Declared("a TCP check")),
        with_origin(published_ports(process), Origin::Declared("`ports`")),
    ]
    .concat();
    if let (Some(labels), None) = (context.proxy_labels(process), configured) {
        ports.retain(|port| !labels.ports.contains(&port.value));
        ports.splice(
            ..0,
            with_origin(labels.ports.clone(), Origin::Declared("Traefik's labels")),
        );
    }
    ports
}

/// Returns whether the project declares a port of a service. An image's `EXPOSE` and a guess do not count.
pub fn has_declared_port(process: &PlannedReleaseProcess) -> bool {
    // With `own-proxy`, the labels do not choose the port, but they still confirm it.
    process.record.ports.iter().any(|port| port.origin.is_declared())
        || process
            .record
            .main_port()
            .is_some_and(|port| process.proxy.ports.contains(&port))
}

/// Returns the ports of Compose's `expose`, or else of the image's `EXPOSE`. A worker often shares the image of a
/// server, so `EXPOSE` applies to a service with another command only if requests are sent to that service.
fn exposed_ports(
    process: &PlannedReleaseProcess,
    context: &DeploymentContext,
    gets_requests: bool,
) -> Vec<Decision<u16>> {
    let declared = process
        .declared()
        .map(|declared| declared.exposed_ports())
        .unwrap_or_default();
    if !declared.is_empty() {
        return with_origin(http_ports_first(&declared), Origin::Declared("`expose`"));
    }
    match context.images.get(&process.info.container) {
        Some(image) if gets_requests || command_line::runs_image_command(&process.info) => with_origin(
            http_ports_first(&image.startup.exposed_ports),
            Origin::Inferred("the image's EXPOSE"),
        ),
        _ => Vec::new(),
    }
}

/// Returns the port of a URL such as `http://localhost:8000/health` in the health check of a service or its image.
pub fn health_url_port(service: &PlannedReleaseProcess, context: &DeploymentContext) -> Option<u16> {
    let image = context.images.get(&service.info.container)?;
    let command = service_defaults::apply_startup(&service.info, &image.startup)
        .checks
        .healthcheck?
        .command?;
    command_line::words(&command).into_iter().find_map(|word| {
        let address = word.strip_prefix("http://")?.split('/').next()?;
        match address.split_once(':').unwrap_or((address, "80")) {
            ("localhost" | "127.0.0.1" | "0.0.0.0", port) => port_of(port),
            _ => None,
        }
    })
}

/// Returns the ports that the command line of a service suggests, with the most likely one first.
fn guessed_ports(process: &PlannedReleaseProcess) -> Vec<Decision<u16>> {
    let info = &process.info;
    let variable = |name: &str| process.release.environ.get(name).or(info.environ.get(name));
    let words = command_line::words(&info.run);
    let mut arguments = Vec::from_iter(servers::listen_addresses(&words).filter_map(port_of));
    let runserver_ports = servers::runserver_arguments(&words).filter_map(port_of);
    // A small number after `-p` is usually a count of processes.
    arguments.extend(runserver_ports.filter(|port| *port >= 80).take(1));
    arguments.extend(port_option(&words).filter(|port| *port >= 80));
    let mut ports = with_origin(arguments, Origin::Inferred("the command line"));
    // A Procfile gives `PORT` to every process, also to workers that do not listen.
    if process.name == "web" || process.child.is_none() || words.iter().any(|word| word.contains("$PORT")) {
        ports.extend(with_origin(
            variable("PORT").and_then(|port| port_of(port)),
            Origin::Inferred("the variable PORT"),
        ));
    }
    let program_default = Origin::Inferred("the program's default");
    ports.extend(with_origin(servers::default_port(&info.run), program_default));
    // The port lets a TCP check replace `pg_isready`, which passes before the database has been initialized.
    if info.checks.healthcheck.is_some()
        && postgres::is_server(info)
        && postgres::uses_default_port(&info.run, |name| variable(name).is_some())
    {
        ports.push(program_default.of(postgres::PORT));
    }
    ports
}

/// Returns the port of `PORT`, `HOST:PORT` or `PORT/PATH`.
fn port_of(address: &str) -> Option<u16> {
    let port = address.split('/').next()?.rsplit(':').next()?;
    port.parse().ok().filter(|port| *port != 0)
}

/// Returns the value of the option `-p` or `--port`.
pub fn port_option(words: &[&str]) -> Option<u16> {
    let mut options = words
        .windows(2)
        .filter(|pair| ["-p", "--port", "port"].contains(&pair[0]));
    options.find_map(|pair| pair[1].parse().ok())
}

pub fn http_check(process: &PlannedReleaseProcess) -> Option<u16> {
    let ready = process.info.checks.ready.iter().flat_map(|check| &check.http);
    let health = process.info.checks.health.iter().flat_map(|check| &check.http);
    ready.chain(health).find_map(|target| port_of(target))
}

/// Returns the container ports that a service publishes, with common HTTP ports first.
pub fn published_ports(process: &PlannedReleaseProcess) -> Vec<u16> {
    http_ports_first(
        process
            .info
            .network
            .iter()
            .flat_map(|network| network.ports.values()),
    )
}

fn http_ports_first<'a>(ports: impl IntoIterator<Item = &'a u16>) -> Vec<u16> {
    let mut ports = Vec::from_iter(ports.into_iter().copied());
    ports.sort_by_key(|port| !COMMON_HTTP_PORTS.contains(port));
    ports.dedup();
    ports
}

/// Returns the port on which a known database listens, or `None` if its options or variables leave that open.
pub fn database_port(service: &PlannedReleaseProcess) -> Option<u16> {
    let (default_port, release) = (
        data_stores::find_port(&service.record.port_numbers())?,
        &service.release,
    );
    let is_port_option = |word: &&str| {
        word.trim_start_matches('-') == "port" || word.eq_ignore_ascii_case("-p") || word.ends_with(".conf")
    };
    if command_line::words(&service.info.run).iter().any(is_port_option) {
        return None;
    }
    // A secret is encrypted, and therefore has no port.
    let sources = [&release.secrets, &release.environ, &service.info.environ];
    let mut names = data_stores::port_variables(default_port).iter();
    let value = names.find_map(|name| sources.iter().find_map(|variables| variables.get(*name)));
    value.map_or(Some(default_port), |value| value.parse().ok())
}
