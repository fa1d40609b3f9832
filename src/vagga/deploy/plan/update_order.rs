//! Decides whether a rollout starts the new instance of a service before it stops the old one.

use super::ports;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::record::{Origin, UpdateOrder};
use crate::known_programs::command_line;

/// Sets the update order in the record of `service`. Its readiness check and volumes must be final.
pub fn assign(service: &mut PlannedReleaseProcess, context: &DeploymentContext) {
    let release = &service.release;
    let is_listed = context.file.config.start_first.contains(&service.name);
    let writes_volume = service.record.writes_volume();
    // The nodes start such a service first and drain it without being told.
    let is_public = release.is_web && !release.once;
    let is_left_to_nodes = is_public || release.is_replicated;
    let is_server = !is_left_to_nodes && has_known_listener(service) && !service.is_known_database();
    let order = if writes_volume && release.instances == 1 && !is_listed {
        Origin::Inferred("its only instance writes to a volume").of(UpdateOrder::StopFirst)
    } else if release.is_replicated {
        Origin::Declared("`replicated`").of(UpdateOrder::NodeDefault)
    } else if service.checkouts().next().is_some() {
        Origin::Inferred("it mounts a checkout").of(UpdateOrder::StopFirst)
    } else if release.once {
        Origin::Declared("`once`").of(UpdateOrder::NodeDefault)
    } else if is_public {
        Origin::Inferred("it is public").of(UpdateOrder::NodeDefault)
    } else if is_listed {
        Origin::Declared("`start-first`").of(UpdateOrder::StartFirst)
    } else if is_server && !writes_volume {
        Origin::Inferred("it listens and writes to no volume").of(UpdateOrder::StartFirst)
    } else {
        Origin::Inferred("no rule applies").of(UpdateOrder::NodeDefault)
    };
    service.record.drains = is_server && order.value != UpdateOrder::StartFirst;
    service.record.update_order = Some(order);
}

/// Names the services of a first release that stop before their replacement starts, unless that protects their data.
pub fn report(processes: &[PlannedReleaseProcess], context: &DeploymentContext) {
    let (mut names, mut ports, mut start_first) = (Vec::new(), Vec::new(), Vec::new());
    for service in processes.iter().filter(|process| process.is_service()) {
        let (release, record, name) = (&service.release, &service.record, service.name.as_str());
        let is_public = release.is_web || context.is_named_as_public(name) && release.port.is_some();
        let starts_first = (release.starts_first || is_public) && !release.stops_first;
        let is_data_store =
            service.is_known_database() || record.data_store.iter().any(|decision| decision.value);
        let has_checkout = service.checkouts().next().is_some();
        if starts_first || is_data_store || has_checkout || release.once || release.is_replicated {
            continue;
        }
        names.push(name);
        let unchecked_port = record.main_port().filter(|_| record.readiness.is_none());
        ports.extend(unchecked_port.map(|port| format!("{name}: {port}")));
        start_first.extend((unchecked_port.is_none() || record.writes_volume()).then_some(name));
    }
    let lines = [
        (!ports.is_empty()).then(|| format!("`ports: {{{}}}`", ports.join(", "))),
        (!start_first.is_empty()).then(|| format!("`start-first: [{}]`", start_first.join(", "))),
    ];
    if context.deployed.version.is_none() && !names.is_empty() {
        context.notes.info(format!(
            "every update will interrupt {}; if two versions may run at the same time, add {} to {}",
            names.join(", "),
            Vec::from_iter(lines.into_iter().flatten()).join(" and "),
            context.file.name
        ));
    }
}

/// A port from `EXPOSE` or the command line counts only if the readiness check uses it. Otherwise the service may be
/// a scheduler that shares the image of a server.
fn has_known_listener(service: &PlannedReleaseProcess) -> bool {
    let check = service
        .record
        .readiness
        .as_ref()
        .map(|readiness| &readiness.value);
    let words = check
        .into_iter()
        .flat_map(|check| &check.command)
        .flat_map(command_line::words);
    let mut numbers = words.flat_map(|word| word.split(|c: char| !c.is_ascii_digit()));
    let own_ports = service.record.port_numbers();
    ports::has_declared_port(service)
        || check.is_some_and(|check| check.tcp.is_some())
        || numbers.any(|number| number.parse().is_ok_and(|port| own_ports.contains(&port)))
}
