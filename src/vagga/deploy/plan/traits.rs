//! Records the decisions about a service that only the nodes act on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::application::process::{DeployedApplication, ServiceTraits};
use common::service::ServiceRestartPolicy;

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;

/// Many images migrate their data before they listen.
const DEFAULT_START_TIMEOUT: Duration = Duration::from_secs(600);
/// The default of `ready.timeout`.
const DEFAULT_READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The rest of the service's record must be final.
pub fn assign(service: &mut PlannedReleaseProcess) {
    let declared_timeout_secs = service.release.timeout_secs.take();
    let record = &service.record;
    let read_only = record
        .volumes
        .iter()
        .filter(|(_, volume)| volume.value.is_read_only);
    let deployed = |names: &[String]| {
        let dependencies = service.release.after.iter();
        dependencies
            .filter(|name| names.contains(name))
            .cloned()
            .collect()
    };
    service.release.traits = Some(ServiceTraits {
        is_data_store: record.data_store.as_ref().is_some_and(|decision| decision.value),
        read_only_mounts: read_only.map(|(point, _)| point.display().to_string()).collect(),
        seed_digests: record.seed_digests.clone(),
        password_digests: record.password_digests.clone(),
        start_timeout_secs: declared_timeout_secs
            .or_else(|| start_timeout(service)?.as_secs().try_into().ok()),
        healthy_dependencies: deployed(&service.info.dependencies.after),
        restarts_with: deployed(&service.info.dependencies.restart_with),
        stays_exited: stays_exited(service),
        proxy_ports: record.proxy_ports.clone(),
        aliases: record.aliases.clone(),
        file_protection: record.file_protection.clone(),
        embedded_aliases: None,
        check: describe_check(service),
    });
}

/// The nodes resolve aliases. An alias that the running container files have stays there instead, because removing it
/// would restart every service. The services must have their traits.
pub fn keep_embedded_aliases(processes: &mut [PlannedReleaseProcess], deployed: &DeployedApplication) {
    let mut services_by_alias = BTreeMap::new();
    for service in processes.iter_mut() {
        let Some(traits) = &mut service.release.traits else {
            continue;
        };
        let running = deployed.processes.get(&service.name);
        let embedded = running.and_then(|running| running.traits.as_ref()?.embedded_aliases.as_ref());
        let is_embedded = |alias: &String| embedded.is_some_and(|aliases| aliases.contains(alias));
        let kept = BTreeSet::from_iter(traits.aliases.extract_if(.., is_embedded));
        services_by_alias.extend(kept.iter().map(|alias| (alias.clone(), service.name.clone())));
        traits.embedded_aliases = Some(kept);
    }
    for process in processes {
        process
            .info
            .production
            .host_aliases
            .clone_from(&services_by_alias);
    }
}

fn start_timeout(service: &PlannedReleaseProcess) -> Option<Duration> {
    let own_timeout = service.info.checks.ready.as_ref().map(|check| check.timeout);
    match own_timeout.filter(|timeout| *timeout != DEFAULT_READY_TIMEOUT) {
        // After a start timeout, the service keeps running. After a readiness timeout, it would be rolled back.
        Some(timeout) => service.record.writes_volume().then_some(timeout),
        None => {
            let checks = service
                .record
                .readiness
                .iter()
                .map(|readiness| readiness.value.timeout);
            checks.chain([DEFAULT_START_TIMEOUT]).max()
        }
    }
}

/// A server is restarted whatever its `restart` is, because nobody wants it to stay down. `EXPOSE` alone does not
/// make one, as certbot's image shows.
fn stays_exited(service: &PlannedReleaseProcess) -> bool {
    let is_server = super::ports::has_declared_port(service) || service.record.readiness.is_some();
    !is_server && service.declared().is_some() && service.info.restart != ServiceRestartPolicy::always
}

/// Asks about a service without a restart policy that has exited. Until then, a seed script looks like a worker.
pub fn check_finished(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let name = &service.name;
    if context.deployed.finished_services.contains(name)
        && stays_exited(service)
        && service.info.restart == ServiceRestartPolicy::never
    {
        problems.ask_to_accept(
            context.file,
            [format!("one-shot:{name}")],
            format!("{}: {name} has exited with code 0. It would run again whenever it moves to another node.", service.location()),
            format!(
                "If it must keep running, add `restart: unless-stopped`. If it runs once, list it under `jobs` or `setup` in {}.",
                context.file.name
            ),
        );
    }
}

/// A command or a URL can contain a password, so the description has neither.
fn describe_check(service: &PlannedReleaseProcess) -> String {
    let Some(check) = service
        .record
        .readiness
        .as_ref()
        .map(|readiness| &readiness.value)
    else {
        return "none".into();
    };
    let parts = [
        check.tcp.as_ref().map(|port| format!("port {port}")),
        check.http.as_ref().map(|_| "HTTP".into()),
        check.file.as_ref().map(|_| "file".into()),
        check.command.as_ref().map(|_| "command".into()),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(" and ")
}
