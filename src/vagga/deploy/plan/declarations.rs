//! Applies the limits and host names that a project declares, and refuses the Compose keys that production lacks.

use std::collections::{BTreeMap, BTreeSet};

use vagga_base::hostname::{is_hostname, HOST_GATEWAY};
use vagga_project::config::command::RootfsWriteMode;
use vagga_project::config::VaggaProject;

use super::notes::PlanNotes;
use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::question::{AnswerStep, QuestionStage};
use crate::deploy_file::ApplicationDeployFile;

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
        for invalid in &service.limits.invalid_values {
            problems.add(invalid.to_line(), "Correct the value.");
        }
        for invalid in service.mounts.iter().filter_map(|mount| mount.as_ref().err()) {
            let problem = format!("{}: expected a volume such as SOURCE:/TARGET", invalid.location);
            problems.add(problem, "Correct the value.");
        }
    }
    let mut unsupported = BTreeSet::from_iter(processes.iter().flat_map(unsupported_keys));
    unsupported.retain(|(key, _)| !file.config.ignore.iter().any(|ignored| ignored == key));
    if unsupported.is_empty() {
        return;
    }
    for key in BTreeSet::from_iter(unsupported.iter().map(|(key, _)| *key)) {
        let locations = unsupported
            .iter()
            .filter(|(other, _)| *other == key)
            .map(|(_, location)| *location);
        let text = format!(
            "{}: production does not support `{key}`: {}.",
            Vec::from_iter(locations).join(", "),
            consequence(key)
        );
        problems.ask(
            QuestionStage::Details,
            text,
            AnswerStep::confirm(
                "ignore",
                "the application may run without it",
                AnswerStep::Ignore(key.into()),
            ),
        );
    }
    let lines: String = unsupported
        .iter()
        .map(|(key, location)| format!("\n  {location}: {key}: {}", consequence(key)))
        .collect();
    let keys = BTreeSet::from_iter(
        unsupported
            .iter()
            .map(|(key, _)| *key)
            .chain(file.config.ignore.iter().map(String::as_str)),
    );
    problems.add(
        format!("Production does not support these keys:{lines}"),
        format!(
            "If the application may run without them, set this in {}:\n  ignore: [{}]",
            file.name,
            Vec::from_iter(keys).join(", ")
        ),
    );
}

/// Refuses a first release that would lack a declared file or command. A running application gets a warning.
pub fn check_inputs(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let services = processes.iter().filter_map(|process| process.declared());
    let dropped = services.flat_map(|service| service.dropped_inputs());
    for line in BTreeSet::from_iter(dropped.map(|input| input.to_line())) {
        match context.deployed.version {
            None => problems.add(
                line,
                "Correct or remove the entry, because the service would run without it.",
            ),
            Some(_) => context.notes.warn(line),
        }
    }
}

/// Returns the location of each Compose key of `process` that production does not support.
fn unsupported_keys(process: &PlannedReleaseProcess) -> BTreeMap<&str, &str> {
    let Some(declared) = process.declared() else {
        return BTreeMap::new();
    };
    let refused = declared.unsupported.refused_in_production.iter();
    let mut keys = BTreeMap::from_iter(refused.map(|(key, location)| (key.as_str(), location.as_str())));
    if process.proxy.has_access_rules {
        let location = declared
            .key_location("labels")
            .or(declared.key_location("deploy.labels"));
        keys.extend(location.map(|location| ("labels", location)));
    }
    keys
}

/// Names every setting of the deployed services that has no effect in production.
pub fn report_ignored(processes: &[PlannedReleaseProcess], notes: &PlanNotes) {
    let mut services_by_setting = BTreeMap::<&str, BTreeSet<&str>>::new();
    for process in processes {
        let Some(declared) = process.declared() else {
            continue;
        };
        let ignored = declared
            .unsupported
            .ignored_in_production
            .iter()
            .map(String::as_str);
        for setting in ignored.chain(unsupported_keys(process).into_keys()) {
            services_by_setting
                .entry(setting)
                .or_default()
                .insert(&process.original_name);
        }
    }
    for (setting, services) in services_by_setting {
        notes.info(format!(
            "ignored in production: {setting} ({})",
            Vec::from_iter(services).join(", ")
        ));
    }
}

fn consequence(key: &str) -> &'static str {
    match key {
        "networks" => "all services share one private network, which has outbound access",
        "network_mode" => "the service gets its own address in the application's network",
        "external" | "driver_opts" => "the volume is a new directory on the data node",
        "subpath" => "the path becomes a separate volume",
        "volumes_from" => "the service does not get the other service's volumes",
        "labels" => "no proxy applies these rules, including logins and IP restrictions",
        "cap_add" | "cap_drop" | "privileged" | "security_opt" => {
            "the service has the default capabilities in a user namespace"
        }
        _ => "the key has no effect",
    }
}
