//! Applies the limits and host names that a project declares, and refuses the Compose keys that production lacks.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::process_name;
use common::service::{Pid1Mode, RootfsWriteMode};
use vagga_base::hostname::{HOST_GATEWAY, is_hostname};
use vagga_compose::model::differences::RefusedSetting;
use vagga_project::config::{ServiceSpec, VaggaProject, VaggaVolumeConfig};

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::question::{AnswerStep, QuestionStage};
use crate::deploy_file::ApplicationDeployFile;
use crate::secret_reference;

/// Adapts the settings of `process` that need no other process. Returns the keys of `vagga.yaml` that production lacks.
fn adapt_spec(project: &VaggaProject, process: &mut PlannedReleaseProcess) -> Vec<String> {
    let ServiceSpec {
        container,
        volumes,
        write_mode,
        pid1mode,
        privileges,
        unset_environ,
        production,
        // Other modules of the planner decide about these fields. The table in `plan` names them.
        run: _,
        environ: _,
        dependencies: _,
        checks: _,
        job: _,
        pre_start_of: _,
        restart: _,
        network: _,
        common: _,
        // The export applies these fields.
        work_dir: _,
        user_id: _,
        group_id: _,
        supplementary_gids: _,
        external_user_id: _,
        stop: _,
        post_start: _,
        pre_stop: _,
        max_restarts: _,
        tty: _,
        stdin_open: _,
        // These fields concern only vagga's command line.
        accepts_arguments: _,
        image_source: _,
        watch: _,
    } = &mut process.info;
    process.release.memory = process.release.memory.or(production.memory_bytes);
    if production.has_read_only_root {
        *write_mode = RootfsWriteMode::read_only;
    }
    if let Some(container) = project.config.containers.get(container) {
        let own = std::mem::replace(volumes, container.volumes.clone());
        volumes.extend(own);
    }
    let mounts_time_zone = volumes.values().any(VaggaVolumeConfig::is_host_time_zone);
    volumes.retain(|_, volume| !volume.is_host_time_zone());
    // `TZ` takes precedence over the files.
    let has_variable = process.release.variables().any(|(name, _)| name == "TZ");
    production.has_host_time_zone = mounts_time_zone && !has_variable;
    let mut keys = Vec::new();
    // A Compose service keeps its `ulimits`, and `values` unsets its variables.
    if process.compose.is_none() {
        let uses = [
            ("pid1mode", *pid1mode == Pid1Mode::wait_all_children),
            ("ulimits", !std::mem::take(&mut privileges.ulimits).is_empty()),
            ("unset-environ", !unset_environ.is_empty()),
        ];
        keys.extend(
            uses.into_iter()
                .filter(|(_, is_set)| *is_set)
                .map(|(key, _)| key.into()),
        );
    }
    let foreign = volumes.iter().filter(|(_, volume)| match volume {
        VaggaVolumeConfig::Snapshot(snapshot) => snapshot.container.is_some(),
        _ => matches!(
            volume,
            VaggaVolumeConfig::Container(_) | VaggaVolumeConfig::VaggaBin
        ),
    });
    keys.extend(foreign.map(|(point, _)| format!("volumes.{}", point.display())));
    keys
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
        // The other services use the name from the project.
        let original = process
            .child
            .clone()
            .filter(|name| *name != process.name && process.is_service());
        process.record.aliases.extend(original);
        let Some(network) = &process.info.network else {
            continue;
        };
        let has_own_name = !process.is_on_demand() && !process.is_copy();
        let production = &mut process.info.production;
        // A one-off command must reach the service under that name, not itself.
        production.hostname = network.hostname.clone().filter(|_| has_own_name);
        production.extra_hosts.clone_from(&network.hosts);
        production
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
    for service in project.compose.services.values() {
        let name = &process_name(&service.name);
        let is_expected =
            !deployed.is_empty() && service.is_enabled && file.config.instances.get(name) != Some(&0);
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
        for invalid in &service.differences.invalid_values {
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
}

/// Adapts each process to production, and reports the keys of `vagga.yaml` that its release would lack.
pub fn apply(
    project: &VaggaProject,
    file: &ApplicationDeployFile,
    processes: &mut [PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    for process in processes {
        let keys = adapt_spec(project, process);
        let name = &process.original_name;
        for key in keys.iter().filter(|_| !process.is_on_demand()) {
            problems.ask_to_accept(
                file,
                [format!("{key}:{name}")],
                format!("vagga.yaml: production does not support `{key}`, which {name} uses."),
                "Change the service so that it works without that key.",
            );
        }
    }
}

/// Adds one difference for each unsupported key, with an entry for each service and value.
fn check_keys(
    file: &ApplicationDeployFile,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let mut settings_by_key = BTreeMap::<&str, BTreeMap<String, &RefusedSetting>>::new();
    for process in processes {
        let Some(service) = process.declared() else {
            continue;
        };
        for setting in service
            .differences
            .refused_in_production
            .iter()
            .chain(&process.proxy.access_rules)
        {
            // A step inherits the keys of its service, and one entry covers both.
            let name = service.pre_start_of().unwrap_or(&service.name);
            let entry = match &setting.value {
                Some(value) => format!("{}:{name}={}", setting.key, secret_reference::redact(value)),
                None => format!("{}:{name}", setting.key),
            };
            if !file.ignores(&entry) {
                let settings = settings_by_key.entry(&setting.key).or_default();
                settings.insert(entry, setting);
            }
        }
    }
    for (key, settings) in &settings_by_key {
        let Some(first) = settings.values().next() else {
            continue;
        };
        let places = BTreeSet::from_iter(settings.values().map(|setting| &*setting.location));
        let problem = format!(
            "{}: production does not support `{key}`: {}.",
            Vec::from_iter(places).join(", "),
            first.consequence
        );
        let entries = settings.keys().cloned();
        match first.is_harmful {
            true => problems.ask_to_accept_loss(file, entries, problem, first.fix),
            false => problems.ask_to_accept(file, entries, problem, first.fix),
        }
    }
}

/// Refuses a release that would lack a declared file, command or value.
pub fn check_inputs(processes: &[PlannedReleaseProcess], problems: &mut DeploymentProblems) {
    let services = processes.iter().filter_map(|process| process.declared());
    let dropped = services.flat_map(|service| &service.differences.dropped_inputs);
    for line in BTreeSet::from_iter(dropped.map(|input| input.to_line())) {
        problems.add(
            line,
            "Correct or remove the entry, because the service would run without it.",
        );
    }
}
