//! Finds the ports of an application's services.

use vagga_project::config::ProjectConfig;
use vagga_project::storage::ImageStartupConfig;
use vagga_run::planning::service_defaults;

use super::processes::PlannedReleaseProcess;
use super::production::DeploymentContext;
use crate::deploy_file::ApplicationDeployConfig;
use crate::known_programs::servers;

pub const COMMON_HTTP_PORTS: [u16; 5] = [80, 8000, 8080, 3000, 5000];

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
    let ready = process.info.ready.iter().flat_map(|check| &check.http);
    let health = process.info.health.iter().flat_map(|check| &check.http);
    ready.chain(health).find_map(|target| port_of(target))
}

/// Returns the ports that the configuration of a service names, with the main port first.
fn declared_ports(process: &PlannedReleaseProcess, config: &ApplicationDeployConfig) -> Vec<u16> {
    let info = &process.info;
    let mut ports = Vec::from_iter(config.ports.get(&process.name).copied());
    ports.extend(http_check(process));
    let ready = info.ready.iter().flat_map(|check| &check.tcp);
    let health = info.health.iter().flat_map(|check| &check.tcp);
    let addresses = info.common.pass_tcp_socket.iter().chain(ready).chain(health);
    ports.extend(addresses.filter_map(|address| port_of(address)));
    ports.extend(published_ports(process));
    ports
}

/// Returns whether the project declares a port of a service. An image's `EXPOSE` and a guess do not count.
pub fn has_declared_port(process: &PlannedReleaseProcess, config: &ApplicationDeployConfig) -> bool {
    !declared_ports(process, config).is_empty()
        || process
            .declared
            .is_some_and(|declared| !declared.exposed_ports().is_empty())
        || process
            .release
            .port
            .is_some_and(|port| process.proxy.ports.contains(&port))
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

/// Returns the ports of Compose's `expose`, or else of the image's `EXPOSE`. A worker often shares the image of a
/// server, so `EXPOSE` applies to a service with another command only if requests are sent to that service.
fn exposed_ports(
    config: &ProjectConfig,
    process: &PlannedReleaseProcess,
    context: &DeploymentContext,
    gets_requests: bool,
) -> Vec<u16> {
    if let Some(declared) = process
        .declared
        .filter(|declared| !declared.exposed_ports().is_empty())
    {
        return http_ports_first(&declared.exposed_ports());
    }
    let applies = servers::runs_image_command(&process.info) || gets_requests;
    let image = context.images.get(&process.info.container).filter(|_| applies);
    let startup = image.and_then(|image| ImageStartupConfig::read_with_ports(config, image).ok());
    http_ports_first(startup.iter().flat_map(|startup| &startup.exposed_ports))
}

/// Returns the port of a URL such as `http://localhost:8000/health` in the health check of a service or its image.
pub fn health_url_port(service: &PlannedReleaseProcess, context: &DeploymentContext) -> Option<u16> {
    let image = context
        .images
        .get(&service.info.container)
        .filter(|_| context.rules.is_at_least_0_14())?;
    let command = service_defaults::apply(&service.info, image)
        .ok()?
        .healthcheck?
        .command?;
    servers::words(&command).into_iter().find_map(|word| {
        let address = word.strip_prefix("http://")?.split('/').next()?;
        let (host, port) = address.split_once(':').unwrap_or((address, "80"));
        port_of(port).filter(|_| ["localhost", "127.0.0.1", "0.0.0.0"].contains(&host))
    })
}

/// Returns the ports that a service has if it receives requests.
pub fn for_requests(
    config: &ProjectConfig,
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
) -> Vec<u16> {
    let mut ports = service.ports.clone();
    if ports.is_empty() && context.follows_compose(service) {
        ports = exposed_ports(config, service, context, true);
    }
    if ports.is_empty() {
        ports.extend(health_url_port(service, context));
    }
    ports
}

/// Returns whether the options or variables of a service may move it away from its program's default port.
pub fn may_change_port(process: &PlannedReleaseProcess) -> bool {
    let release = &process.release;
    let mut names = process
        .info
        .environ
        .keys()
        .chain(release.environ.keys())
        .chain(release.secrets.keys());
    let is_port_option = |word: &&str| {
        word.trim_start_matches('-') == "port" || word.eq_ignore_ascii_case("-p") || word.ends_with(".conf")
    };
    names.any(|name| name.ends_with("PORT") || name.ends_with("PORT_NUMBER"))
        || servers::words(&process.info.run).iter().any(is_port_option)
}

/// Returns the ports that the command line of a service suggests, with the most likely one first.
fn guessed_ports(process: &PlannedReleaseProcess) -> Vec<u16> {
    let words = servers::words(&process.info.run);
    let is_listen_option = |word| ["-b", "--bind", "--listen", "-S"].contains(&word);
    let addresses = words.windows(2).filter(|pair| is_listen_option(pair[0]));
    let mut ports: Vec<u16> = addresses.filter_map(|pair| port_of(pair[1])).collect();
    let after_runserver = words.iter().skip_while(|word| **word != "runserver");
    ports.extend(
        after_runserver
            .filter_map(|word| port_of(word))
            .find(|port| *port >= 80),
    );
    // A small number after `-p` is usually a count of processes.
    ports.extend(port_option(&words).filter(|port| *port >= 80));
    // A Procfile gives `PORT` to every process, also to workers that do not listen.
    if process.name == "web" || process.child.is_none() || words.iter().any(|word| word.contains("$PORT")) {
        let value = process
            .release
            .environ
            .get("PORT")
            .or(process.info.environ.get("PORT"));
        ports.extend(value.and_then(|port| port_of(port)));
    }
    ports.extend(servers::default_port(&process.info.run));
    // The port lets a TCP check replace `pg_isready`, which passes before the database has been initialized.
    if process.info.healthcheck.is_some() && servers::is_postgres(&process.info) {
        let sets_port = words.iter().any(|word| word.contains("port="))
            || [&process.release.environ, &process.info.environ]
                .iter()
                .any(|environ| environ.contains_key("PGPORT"));
        ports.extend((!sets_port).then_some(5432));
    }
    ports
}

/// Sets `ports` and `port` of the services.
pub fn assign(config: &ProjectConfig, processes: &mut [PlannedReleaseProcess], context: &DeploymentContext) {
    let mut services: Vec<_> = processes
        .iter_mut()
        .filter(|process| process.is_service())
        .collect();
    for service in &mut services {
        service.ports = declared_ports(service, &context.file.config);
        let labels = context.proxy_labels(service).cloned();
        let labels = labels.as_ref();
        if let Some(labels) = labels.filter(|_| !context.file.config.ports.contains_key(&service.name)) {
            service.ports.retain(|port| !labels.ports.contains(port));
            service.ports.splice(..0, labels.ports.iter().copied());
        }
        if service.ports.is_empty() && context.follows_compose(service) {
            let gets_requests = context.is_named_as_public(&service.name)
                || labels.is_some_and(|labels| !labels.routes.is_empty());
            service.ports = exposed_ports(config, service, context, gets_requests);
        }
    }
    // Data stores guess first. A port of another service on a command line is then the address of a client.
    services.sort_by_key(|service| !servers::is_data_store(service));
    let mut taken: Vec<u16> = services
        .iter()
        .flat_map(|service| service.ports.clone())
        .collect();
    for service in &mut services {
        if service.ports.is_empty() {
            let guess = guessed_ports(service)
                .into_iter()
                .find(|port| !taken.contains(port));
            service.ports.extend(guess);
            taken.extend(guess);
        }
        service.release.port = service.ports.first().copied();
    }
}
