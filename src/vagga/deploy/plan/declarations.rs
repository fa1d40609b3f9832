//! Applies the limits and host names that a project declares, and refuses the Compose keys that production lacks.

use std::collections::{BTreeMap, BTreeSet};

use vagga_base::hostname::{HOST_GATEWAY, is_hostname};
use vagga_project::config::command::{Pid1Mode, RootfsWriteMode};
use vagga_project::config::{VaggaProject, VaggaVolumeConfig};

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::question::{AnswerStep, QuestionStage};
use crate::deploy_file::ApplicationDeployFile;
use crate::secret_reference;

pub fn apply_limits(process: &mut PlannedReleaseProcess) {
    let Some(declared) = process.compose.clone() else {
        return;
    };
    process.release.memory = process.release.memory.or(declared.limits.memory_bytes);
    process.settings.cpu_percent = declared.limits.cpu_percent;
    process.settings.pids_limit = declared.limits.pids;
    process.settings.ulimits.clone_from(&declared.limits.ulimits);
    if declared.has_read_only_root {
        process.info.write_mode = RootfsWriteMode::read_only;
    }
}

/// Gives each process its host name, aliases, extra hosts and name servers.
pub fn apply_host_names(processes: &mut [PlannedReleaseProcess]) {
    let services = processes.iter().filter(|process| process.is_service());
    let networks = services.filter_map(|service| Some((&service.name, service.info.network.as_ref()?)));
    let service_by_ip = BTreeMap::from_iter(
        networks
            .clone()
            .map(|(name, network)| (network.ip.clone(), name.clone())),
    );
    let mut aliases = BTreeMap::new();
    for (_, network) in networks {
        let own = network.hostname.iter().map(|hostname| (hostname, &network.ip));
        for (alias, ip) in own.chain(&network.hosts) {
            aliases.extend(
                service_by_ip
                    .get(ip)
                    .map(|service| (alias.clone(), service.clone())),
            );
        }
    }
    aliases.retain(|alias, _| is_hostname(alias) && !service_by_ip.values().any(|service| service == alias));
    for process in processes {
        let own = aliases.iter().filter(|(_, service)| **service == process.name);
        process.record.aliases = own.map(|(alias, _)| alias.clone()).collect();
        let Some(network) = &process.info.network else {
            continue;
        };
        // A one-off command must reach the service under that name, not itself.
        if !process.is_on_demand() && !process.is_copy() {
            process.settings.hostname.clone_from(&network.hostname);
        }
        process.settings.resolver = network.resolver_overrides();
        process.settings.has_hostname_variable = process.is_from_compose();
        process.settings.extra_hosts.clone_from(&network.hosts);
        process
            .settings
            .extra_hosts
            .retain(|_, ip| ip != HOST_GATEWAY && *ip != network.ip && !service_by_ip.contains_key(ip));
    }
}

/// Reports the services, keys and values of the Compose file that the release would lack.
pub fn check(
    project: &VaggaProject,
    file: &ApplicationDeployFile,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let deployed = Vec::from_iter(processes.iter().filter_map(|process| process.declared()));
    for (name, service) in &project.compose.services {
        let is_expected =
            !deployed.is_empty() && service.is_active && file.config.instances.get(name) != Some(&0);
        if let (Some(reason), true) = (service.skip_reason(), is_expected) {
            let problem = format!("The service {name} cannot be deployed: {}", reason.to_line());
            let step = AnswerStep::confirm(
                "omit",
                "deploy without it; the cluster replaces a proxy such as Traefik",
                AnswerStep::LeaveOut(name.clone()),
            );
            problems.ask(QuestionStage::Services, &problem, step);
            problems.add(
                problem,
                format!(
                    "To deploy without it, add `{name}: 0` under `instances` in {}.",
                    file.name
                ),
            );
        }
    }
    for service in &deployed {
        for invalid in service
            .limits
            .invalid_values
            .iter()
            .chain(&service.privileges.invalid_values)
        {
            problems.add(invalid.to_line(), "Correct the value.");
        }
        for invalid in service.mounts.iter().filter_map(|mount| mount.as_ref().err()) {
            let problem = format!("{}: expected a volume such as SOURCE:/TARGET", invalid.location);
            problems.add(problem, "Correct the value.");
        }
        for invalid in service.ports.iter().filter(|entry| entry.mapping.is_none()) {
            let problem = format!("{}: expected a port such as HOST:CONTAINER", invalid.location);
            problems.add(problem, "Correct the value.");
        }
    }
    check_keys(file, processes, problems);
    for process in processes.iter().filter(|process| !process.is_on_demand()) {
        let name = &process.original_name;
        for key in unsupported_vagga_keys(project, process) {
            problems.ask_to_accept(
                file,
                [format!("{key}:{name}")],
                format!("vagga.yaml: production does not support `{key}`, which {name} uses."),
                "Change the service so that it works without that key.",
            );
        }
    }
}

fn unsupported_vagga_keys(project: &VaggaProject, process: &PlannedReleaseProcess) -> Vec<String> {
    let info = &process.info;
    let container = project.config.containers.get(&info.container);
    let shared = container.into_iter().flat_map(|container| &container.volumes);
    let volumes = BTreeMap::from_iter(shared.chain(&info.volumes));
    let mut keys = Vec::from_iter((info.pid1mode == Pid1Mode::wait_all_children).then(|| "pid1mode".into()));
    for (key, is_set) in [
        ("ulimits", !info.ulimits.is_empty()),
        ("max-restarts", info.max_restarts.is_some()),
        ("unset-environ", !info.unset_environ.is_empty()),
    ] {
        keys.extend(is_set.then(|| key.into()));
    }
    for (point, volume) in volumes {
        let is_foreign = match volume {
            VaggaVolumeConfig::Snapshot(snapshot) => snapshot.container.is_some(),
            _ => matches!(
                volume,
                VaggaVolumeConfig::Container(_) | VaggaVolumeConfig::VaggaBin
            ),
        };
        keys.extend(is_foreign.then(|| format!("volumes.{}", point.display())));
    }
    keys
}

/// Adds one difference for each unsupported key, with an entry for each service and value.
fn check_keys(
    file: &ApplicationDeployFile,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let mut locations_by_key = BTreeMap::<&str, BTreeMap<String, &str>>::new();
    for process in processes {
        let Some(service) = process.declared() else {
            continue;
        };
        for setting in service
            .unsupported
            .refused_in_production
            .iter()
            .chain(&process.proxy.access_rules)
        {
            let entry = match &setting.value {
                Some(value) => format!(
                    "{}:{}={}",
                    setting.key,
                    service.name,
                    secret_reference::redact(value)
                ),
                None => format!("{}:{}", setting.key, service.name),
            };
            if !file.ignores(&entry) {
                let locations = locations_by_key.entry(&setting.key).or_default();
                locations.insert(entry, &setting.location);
            }
        }
    }
    for (key, locations) in locations_by_key {
        let places = Vec::from_iter(BTreeSet::from_iter(locations.values().copied())).join(", ");
        let problem = format!(
            "{places}: production does not support `{key}`: {}.",
            consequence(key)
        );
        problems.ask_to_accept(
            file,
            locations.into_keys(),
            problem,
            "Change the service so that it works without that key.",
        );
    }
}

/// Refuses a release that would lack a declared file, command or value.
pub fn check_inputs(processes: &[PlannedReleaseProcess], problems: &mut DeploymentProblems) {
    let services = processes.iter().filter_map(|process| process.declared());
    let dropped = services.flat_map(|service| service.dropped_inputs());
    for line in BTreeSet::from_iter(dropped.map(|input| input.to_line())) {
        problems.add(
            line,
            "Correct or remove the entry, because the service would run without it.",
        );
    }
}

fn consequence(key: &str) -> &'static str {
    match key {
        "network_mode" => "the service gets its own address in the application's network",
        "external" | "driver_opts" | "volumes.driver" => "the volume is a new directory on the data node",
        "env_file.format" => "quotes and `$` in the file have their usual meaning",
        "build.no_cache" => "unchanged steps are not built again",
        "pull_policy" => "the image is pulled from its registry",
        "subpath" => "the path becomes a separate volume",
        "volumes_from" => "the service does not get the other service's volumes",
        "labels" => "no proxy applies these rules, including logins and IP restrictions",
        "cap_add" | "privileged" | "security_opt" => {
            "the service has at most the default capabilities, in a user namespace"
        }
        _ => "the key has no effect",
    }
}
