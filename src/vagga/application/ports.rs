//! Finds the ports of an application's services, and the service that receives the requests for a domain.

use std::time::Duration;

use super::deploy_file::ApplicationDeployConfig;
use super::plan::PlannedReleaseProcess;
use super::servers;
use crate::vagga::config::command::ServiceReadinessCheck;

const COMMON_HTTP_PORTS: [u16; 5] = [80, 8000, 8080, 3000, 5000];
const DEFAULT_READY_TIMEOUT: Duration = Duration::from_secs(60);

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

fn http_check(process: &PlannedReleaseProcess) -> Option<u16> {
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
    let mut published: Vec<u16> = info
        .network
        .iter()
        .flat_map(|n| n.ports.values().copied())
        .collect();
    published.sort_by_key(|port| !COMMON_HTTP_PORTS.contains(port));
    ports.extend(published);
    ports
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

/// Sets `ports`, `port` and `is_web` of the services.
pub fn assign(processes: &mut [PlannedReleaseProcess], config: &ApplicationDeployConfig) {
    let mut services: Vec<_> = processes
        .iter_mut()
        .filter(|process| process.is_service())
        .collect();
    for service in &mut services {
        service.ports = declared_ports(service, config);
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
    services.retain(|service| service.release.port.is_some());
    let rank = |service: &PlannedReleaseProcess| {
        let is_published = service.info.network.as_ref().is_some_and(|n| !n.ports.is_empty());
        let is_configured = config.ports.contains_key(&service.name);
        (!servers::is_data_store(service)).then(|| {
            (
                service.name == "web",
                http_check(service).is_some(),
                is_published || is_configured,
            )
        })
    };
    let best = services.iter().filter_map(|service| rank(service)).max();
    if best.is_none() {
        log::warn!("no web service has a known port; if the application has a domain, add `ports: {{SERVICE: PORT}}` to its deploy file");
    }
    for service in services {
        service.release.is_web = best.is_some() && rank(service) == best;
        // Without a check, an instance would get requests before it listens.
        let needs_check = match service
            .info
            .healthcheck
            .as_ref()
            .filter(|check| !check.disable && check.command.is_some())
        {
            // The temporary server of a database's first start passes the usual check commands, but has no port.
            Some(_) => servers::is_data_store(service),
            None => service.release.is_web || servers::default_port(&service.info.run).is_some(),
        };
        if needs_check && service.info.ready.is_none() && service.info.common.pass_tcp_socket.is_none() {
            service.info.ready = Some(Box::new(ServiceReadinessCheck {
                tcp: service.release.port.map(|port| port.to_string()),
                http: None,
                file: None,
                command: None,
                timeout: DEFAULT_READY_TIMEOUT,
                interval: Duration::ZERO,
            }));
        }
    }
}
