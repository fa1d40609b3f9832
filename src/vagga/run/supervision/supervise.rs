//! Runs a `!Supervise` command: a group of services that start and stop together, each in its own container.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_base::ids;
use vagga_project::config::command::ServiceGroupStopMode;
use vagga_project::config::{ServiceCommandConfig, ServiceGroupConfig, ServiceSpec};

use super::background::PrerequisiteServices;
use super::control_socket::ServiceGroupControlSocket;
use super::group::{LauncherSupervisionMode, ServiceGroupStateMachine, ServiceSupervisionRules};
use super::launcher::{RunningCommandEventLoop, ServiceProcessTable};
use super::output::ServiceOutputForwarder;
use super::service_starter::{GroupService, GroupServiceStarter, ServiceOrigin, forward_ports, stdin_source};
use super::single::{finish, set_banner};
use super::status::TerminalStatusBlock;
use super::update::GroupUpdate;
use crate::planning::spec::InvocationWideSettings;
use crate::setup::group_network::ServiceGroupNetwork;
use crate::setup::isolated_network;
use crate::setup::service_record::ServiceRecord;
use crate::{UserCommandArguments, detach};

/// Runs the service group and returns its exit code. Other commands that depend on the services connect
/// through `control_socket`.
pub fn run(
    context: &InvocationWideSettings<'_>,
    name: &str,
    info: &ServiceGroupConfig,
    args: &UserCommandArguments,
    prerequisites: &PrerequisiteServices<'_>,
    mut control_socket: Option<ServiceGroupControlSocket>,
) -> Result<u8, VaggaError> {
    let selected = require_services(name, info, args)?;
    let is_prerequisite = control_socket
        .as_ref()
        .is_some_and(ServiceGroupControlSocket::is_prerequisite);
    let (mode, children) = match info.mode {
        // The dependent command must not wait for a service that has failed.
        ServiceGroupStopMode::keep_running if is_prerequisite => {
            (ServiceGroupStopMode::wait_all_successful, selected.clone())
        }
        ServiceGroupStopMode::keep_running => (info.mode, select_services(&info.children, &[], &[])),
        mode => (mode, selected.clone()),
    };
    let isolate = context.globals.isolate_network || info.common.isolate_network;
    let mut network = ServiceGroupNetwork::new(&children, isolate, info.keeps_running())?;
    if let (Some(network), true) = (&mut network, context.project.is_compose_group(name)) {
        network.project_name = Some(context.project.compose.name.clone());
    }
    // If services define their own networks, the service group uses those instead of joining the network of
    // its prerequisites.
    let joined = prerequisites.network.filter(|_| network.is_none());
    let own = if isolate && joined.is_none() {
        Some(isolated_network::create()?)
    } else {
        None
    };
    let shared = joined.or(own.as_ref());
    if let (Some(control_socket), Some(namespaces)) = (&mut control_socket, shared) {
        control_socket
            .set_network(namespaces)
            .with_action("share the network of the services")?;
    }
    let (mut namespaces, mut _port_forwarder) = (None, None);
    if let Some(network) = &network {
        let maps = children.iter().map(|(_, child)| {
            let container = context.find_container(&child.info().container)?;
            ids::maps_for(&container.uids, &container.gids)
        });
        let created = namespaces.insert(network.create_namespaces(&maps.collect::<Result<Vec<_>, _>>()?)?);
        if let Some(control_socket) = &mut control_socket {
            let bridge = created
                .bridge_namespaces()
                .with_action("share the network of the services")?;
            control_socket.bridge = bridge.user.zip(Some(bridge.net));
            let networked = children
                .iter()
                .filter(|(_, child)| child.info().network.is_some());
            let names = networked.map(|(name, _)| name.to_string());
            control_socket.service_namespaces = names.zip(created.nodes.iter().cloned()).collect();
        }
        if !info.keeps_running() {
            _port_forwarder = forward_ports(network.open_ports(), created)?;
        }
    }
    let origin = Rc::new(ServiceOrigin {
        project: context.project.clone(),
        group: info.clone(),
        globals: context.globals.clone(),
        caller_env: context.caller_env.to_vec(),
    });
    let services = children.iter().map(|&(child, command)| GroupService {
        name: child.into(),
        command: command.clone(),
        origin: origin.clone(),
    });
    let mut starter = GroupServiceStarter {
        name,
        storage: context.storage,
        variables: &args.variables,
        services: services.collect(),
        network: network.zip(namespaces),
        shared_network: shared,
        planned: BTreeMap::new(),
        moved_ports: BTreeMap::new(),
    };
    let grace = children
        .iter()
        .map(|(_, child)| info.stop_timeout(child.info()))
        .max()
        .unwrap_or_default();
    let mut group = ServiceGroupStateMachine::new(LauncherSupervisionMode::Supervise { mode, grace });
    for (child, command) in &children {
        let index = group.add(child, supervision_rules(info, command.info(), &children));
        let is_selected = selected.iter().any(|(other, _)| other == child);
        if is_selected {
            starter.prepare(index)?;
        }
        // A detached group receives its services in a start request, whose response has the outcome.
        if !is_selected || args.detach {
            group.deselect(index);
        }
    }
    if args.detach {
        group.detach();
        detach::finish_setup(control_socket.as_ref())?;
    }
    // A service group that runs as a prerequisite leaves the terminal to the command that depends on it.
    let show_status = !is_prerequisite && context.project.settings.status_block;
    let status = if show_status {
        TerminalStatusBlock::new(name)
    } else {
        None
    };
    let names: Vec<&str> = children.iter().map(|(child, _)| *child).collect();
    let stdin_sources = children
        .iter()
        .map(|(_, child)| stdin_source(info, child.info()))
        .collect();
    let mut output = ServiceOutputForwarder::new(&names, stdin_sources);
    output.hidden = args
        .up
        .hidden
        .iter()
        .filter_map(|name| group.find_by_name(name))
        .collect();
    if context.project.is_compose_group(name) {
        for (index, service) in names.iter().enumerate() {
            output.log.attach(
                index,
                ServiceRecord::find(context.project, context.storage, service).as_ref(),
            );
        }
    }
    let mut launcher = RunningCommandEventLoop::new(status, Some(output))?;
    launcher.set_control_socket(control_socket);
    if info.keeps_running() {
        launcher.watch_project(&context.project.root);
    }
    launcher.set_prerequisites(prerequisites.services);
    let commons = selected.iter().map(|(_, child)| &child.info().common);
    for common in std::iter::once(&info.common).chain(commons) {
        set_banner(&mut launcher, common);
    }
    let starter = RefCell::new(starter);
    let mut start = |launcher: &RunningCommandEventLoop, index| starter.borrow_mut().start(launcher, index);
    let is_outdated = |index| starter.borrow().needs_restart(index);
    let update =
        |update: &GroupUpdate, group: &mut ServiceGroupStateMachine, output: &mut ServiceOutputForwarder| {
            let mut starter = starter.borrow_mut();
            // After an error, the services that were already added still need their index everywhere.
            let result = starter.update(context.project, update);
            propagate_update(&mut starter, update, group, output);
            result
        };
    let mut process_table = ServiceProcessTable::new(children.len(), &mut start);
    process_table.is_outdated = &is_outdated;
    process_table.update = Some(&update);
    let result = launcher.supervise(&mut group, &mut process_table);
    let planned = starter.into_inner().planned.into_values();
    finish(
        &launcher,
        planned.map(|service| service.process).collect(),
        result,
    )
}

/// Passes the updated services of `starter` on to the state machine and the output.
fn propagate_update(
    starter: &mut GroupServiceStarter<'_>,
    update: &GroupUpdate,
    group: &mut ServiceGroupStateMachine,
    output: &mut ServiceOutputForwarder,
) {
    let children = starter.children();
    for (name, command) in children
        .iter()
        .filter(|(name, _)| update.services.contains_key(*name))
    {
        group.configure(name, supervision_rules(&update.group, command.info(), &children));
    }
    update.removed.iter().for_each(|name| group.remove(name));
    let (names, stdin_sources): (Vec<_>, _) = children
        .iter()
        .map(|(name, command)| (*name, stdin_source(&update.group, command.info())))
        .unzip();
    output.set_services(&names, stdin_sources);
    for index in update.removed.iter().filter_map(|name| group.find_by_name(name)) {
        output.log.attach(index, None);
    }
    starter.planned.retain(|index, plan| {
        let is_removed = group.is_removed(*index);
        if is_removed {
            plan.discard_files();
        }
        !is_removed
    });
}

/// Returns the services that `args` selects. Fails with exit code 127 if there are none.
pub fn require_services<'a>(
    name: &str,
    info: &'a ServiceGroupConfig,
    args: &UserCommandArguments,
) -> Result<Vec<(&'a str, &'a ServiceCommandConfig)>, VaggaError> {
    let selected = select_services(&info.children, &args.only, &args.exclude);
    if selected.is_empty() {
        return Err(VaggaError::new(format!(
            "no services of group {name:?} are selected; check --only and --exclude"
        ))
        .with_exit(exit::NO_COMMAND));
    }
    Ok(selected)
}

/// Returns the supervision rules of a service. Dependencies on services that are not in `children`, for
/// example because of `--only`, are ignored.
fn supervision_rules(
    group: &ServiceGroupConfig,
    info: &ServiceSpec,
    children: &[(&str, &ServiceCommandConfig)],
) -> ServiceSupervisionRules {
    let index = |name: &String| children.iter().position(|(n, _)| n == name);
    // The hooks have a grace period of their own.
    let grace_periods = if info.pre_stop.is_empty() { 1 } else { 2 };
    ServiceSupervisionRules {
        after: info.dependencies.after.iter().filter_map(index).collect(),
        after_start: info.dependencies.after_start.iter().filter_map(index).collect(),
        start_despite: info.dependencies.start_despite.iter().filter_map(index).collect(),
        reports_exec: group.keeps_running(),
        stop_timeout: Some(group.stop_timeout(info) * grace_periods),
        readiness_timeout: info.checks.ready.as_ref().map(|r| r.timeout),
        port: info.checks.ready.as_ref().and_then(|r| r.endpoint()),
        job: info.job,
        pre_start_of: info.pre_start_of.as_ref().and_then(index),
        restart: info.restart_rules(),
    }
}

/// Selects services by name or tag. Returns the services that match `only` if it is not empty, or else all
/// that do not match `exclude`.
pub fn select_services<'a>(
    children: &'a BTreeMap<String, ServiceCommandConfig>,
    only: &[String],
    exclude: &[String],
) -> Vec<(&'a str, &'a ServiceCommandConfig)> {
    let is_in = |list: &[String], name: &String, child: &ServiceCommandConfig| {
        let tags = &child.info().common.tags;
        list.iter().any(|word| word == name || tags.contains(word))
    };
    children
        .iter()
        .filter(|(name, child)| match only {
            [] => !is_in(exclude, name, child),
            only => is_in(only, name, child),
        })
        .map(|(name, child)| (name.as_str(), child))
        .collect()
}
