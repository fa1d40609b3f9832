//! Decides which processes reach each other, the internet and their node.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::are_separated;
use vagga_base::hostname::{HOST_GATEWAY, container_host};

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::question::{AnswerStep, QuestionStage};

use crate::known_programs::data_stores;

/// An entry of `ignore` with which a running release may have all services in one network. The user must remove it.
const SHARED_NETWORK_ENTRY: &str = "networks";

/// The host names of `processes` must be final.
pub fn assign(
    processes: &mut [PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    assign_memberships(processes);
    let isolation = describe_isolation(processes);
    if !isolation.is_empty() {
        check_isolation(&isolation, context, problems);
    }
    if !isolation.is_empty() || !context.file.ignores(SHARED_NETWORK_ENTRY) {
        check_external_hosts(processes, context, problems);
    }
    for process in processes {
        assign_host_gateway(process, context, problems);
    }
}

/// Networks that separate no deployed processes stay out of the release.
fn assign_memberships(processes: &mut [PlannedReleaseProcess]) {
    let networks = processes
        .iter()
        .filter_map(|process| process.info.network.as_ref());
    let memberships = BTreeSet::from_iter(networks.map(|network| &network.networks));
    let has_separation = memberships
        .iter()
        .any(|first| memberships.iter().any(|second| are_separated(first, second)));
    for process in processes {
        let Some(network) = &process.info.network else {
            continue;
        };
        process.release.is_internal = network.internal;
        if has_separation {
            process.release.networks.clone_from(&network.networks);
        }
    }
}

/// Returns one sentence for each service or job that cannot reach everything.
fn describe_isolation(processes: &[PlannedReleaseProcess]) -> Vec<String> {
    let originals = || {
        processes
            .iter()
            .filter(|process| !process.is_on_demand() && !process.is_copy())
    };
    let describe = |process: &PlannedReleaseProcess| {
        let separated =
            originals().filter(|other| are_separated(&process.release.networks, &other.release.networks));
        let mut targets = Vec::from_iter(separated.map(|other| other.name.as_str()));
        targets.extend(process.release.is_internal.then_some("the internet"));
        (!targets.is_empty()).then(|| format!("{} does not reach {}", process.name, targets.join(", ")))
    };
    originals().filter_map(describe).collect()
}

fn check_isolation(isolation: &[String], context: &DeploymentContext, problems: &mut DeploymentProblems) {
    let file = context.file;
    if file.ignores(SHARED_NETWORK_ENTRY) {
        let problem = format!(
            "The project's networks isolate its services:\n  {}\n{} lists `{SHARED_NETWORK_ENTRY}` under `ignore`, but \
             production enforces them.",
            isolation.join("\n  "),
            file.name
        );
        problems.withdraw(SHARED_NETWORK_ENTRY);
        let step = AnswerStep::StopIgnoring(SHARED_NETWORK_ENTRY.into());
        problems.ask(
            QuestionStage::Details,
            &problem,
            AnswerStep::confirm("isolate", "the services need none of these connections", step),
        );
        problems.add(
            problem,
            format!(
                "To start the isolation, remove `{SHARED_NETWORK_ENTRY}` from `ignore`. Services that need each other must \
                 share a network in {}.",
                context.editable_compose_file
            ),
        );
    } else {
        for sentence in isolation {
            context.notes.info(format!("networks: {sentence}"));
        }
    }
}

/// An external network usually leads to a former proxy, which the cluster replaces. It is a difference only if a member
/// connects to a server of another project.
fn check_external_hosts(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let is_database = |prefix: &str| {
        ["DB_", "DATABASE_"].contains(&prefix) || data_stores::port_by_prefix(prefix).is_some()
    };
    for process in processes.iter().filter(|process| !process.is_copy()) {
        let Some(network) = process
            .declared()
            .and_then(|declared| declared.external_networks.first())
        else {
            continue;
        };
        let is_known = |host: &str| {
            host == "localhost"
                || processes
                    .iter()
                    .any(|other| other.name == host || other.record.aliases.contains(host))
                || process
                    .info
                    .network
                    .iter()
                    .any(|own| own.hosts.contains_key(host))
        };
        let variables = BTreeMap::from_iter(process.info.environ.iter().chain(&process.release.environ));
        for (variable, value) in variables {
            let Some(host) = container_host(variable, value, is_database).filter(|host| !is_known(host))
            else {
                continue;
            };
            let problem = format!(
                "{}: {variable} of {} names the host {host}, but the external network {network} has only this \
                 application's services in production.",
                process.location(),
                process.name
            );
            let fix = format!(
                "Add that server to the project, or set {variable} to an address that the nodes reach."
            );
            problems.ask_to_accept(context.file, [format!("external-host:{host}")], problem, fix);
        }
    }
}

/// Gives the names of `host-gateway` the address that every node has in the application's network.
fn assign_host_gateway(
    process: &mut PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let configured = process.info.network.iter().flat_map(|network| &network.hosts);
    let configured = configured.filter(|(_, address)| *address == HOST_GATEWAY);
    let mut names = BTreeSet::from_iter(configured.map(|(name, _)| name.clone()));
    names.extend(
        process
            .declared()
            .into_iter()
            .flat_map(|declared| declared.gateway_names()),
    );
    let gateway = context
        .node_address(0)
        .filter(|_| !context.deployed.host_ports.is_empty());
    for name in names {
        if let Some(gateway) = gateway {
            process
                .info
                .production
                .extra_hosts
                .insert(name, gateway.to_string());
            continue;
        }
        let problem = format!(
            "The project maps {name} to `{HOST_GATEWAY}`, but containers cannot reach the ports of their node."
        );
        let fix = format!(
            "To open a port, add `host-ports: [PORT]` under `application` in the cluster's sandboxes/{}.yaml, and run \
             `verwalter apply`.",
            context
                .deployed
                .copy_of
                .as_ref()
                .unwrap_or(&context.file.application)
        );
        problems.ask_to_accept(context.file, [format!("{HOST_GATEWAY}:{name}")], problem, fix);
    }
}
