//! Runs a `!Supervise` command: a group of services that start and stop together, each in its own container.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::vagga::config::command::ServiceRestartPolicy;
use crate::vagga::config::{ContainerCommandConfig, ServiceCommandConfig, ServiceGroupConfig};
use crate::vagga::failure::{exit, IoErrorContextExt, VaggaError};

use super::background::PrerequisiteServices;
use super::control_socket::ServiceGroupControlSocket;
use super::group::{LauncherSupervisionMode, ServiceGroupStateMachine, ServiceSupervisionRules};
use super::launcher::{RunningCommandEventLoop, ServiceProcessTable};
use super::output::ServiceOutputForwarder;
use super::single::{finish, set_banner};
use super::status::TerminalStatusBlock;
use crate::vagga::network::hosts;
use crate::vagga::network::topology::shared_hosts;
use crate::vagga::run::planning::environ::LOOPBACK_HOSTS;
use crate::vagga::run::planning::spec::{GeneratedDnsFileContents, InvocationWideSettings, VaggaProcessSpec};
use crate::vagga::run::setup::group_network::{effective_config, ServiceGroupNetwork};
use crate::vagga::run::setup::{isolated_network, socket, spawner};
use crate::vagga::run::UserCommandArguments;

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
    let children = select_services(&info.children, &args.only, &args.exclude);
    if children.is_empty() {
        return Err(VaggaError::new(format!(
            "no services of group {name:?} are selected; check --only and --exclude"
        ))
        .with_exit(exit::NO_COMMAND));
    }
    let isolate = context.globals.isolate_network || info.common.isolate_network;
    let network = ServiceGroupNetwork::new(&children, isolate)?;
    let mut processes = plan_services(context, name, &children, network.as_ref(), &args.variables)?;
    let grace = Duration::from_secs(info.kill_unresponsive_after.into());
    processes.iter_mut().for_each(|process| process.grace = grace);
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
    let (service_namespaces, _network_guard) = match &network {
        Some(network) => {
            let ports = network.open_ports();
            let (service_namespaces, group_namespaces) = network.create_namespaces(&mut processes)?;
            let forwarder = group_namespaces
                .bridge_namespaces()
                .and_then(|bridge| ports.forward(&bridge));
            let forwarder = forwarder.map_err(|e| {
                VaggaError::new(format!(
                    "cannot forward ports to the services: {e}; check the process and open file limits \
                     (`ulimit -a`)"
                ))
            })?;
            (service_namespaces, Some((forwarder, group_namespaces)))
        }
        None => (Vec::new(), None),
    };
    // A service group that runs as a prerequisite leaves the terminal to the command that depends on it.
    let is_prerequisite = control_socket
        .as_ref()
        .is_some_and(ServiceGroupControlSocket::is_prerequisite);
    let show_status = !is_prerequisite && context.project.settings.status_block;
    let status = if show_status {
        TerminalStatusBlock::new(name)
    } else {
        None
    };
    let names: Vec<&str> = children.iter().map(|(child, _)| *child).collect();
    let mut launcher = RunningCommandEventLoop::new(status, Some(ServiceOutputForwarder::new(&names)))?;
    launcher.set_control_socket(control_socket);
    launcher.set_prerequisites(prerequisites.services);
    let mut group = build_group(info, grace, &children);
    let commons = children.iter().map(|(_, child)| &child.info().common);
    for common in std::iter::once(&info.common).chain(commons) {
        set_banner(&mut launcher, common);
    }
    let mut starter = |launcher: &RunningCommandEventLoop, index: usize| {
        let process = processes
            .get_mut(index)
            .ok_or_else(|| VaggaError::new("internal error: no such service; please report this bug"))?;
        let service_network = service_namespaces.get(index).and_then(Option::as_ref);
        let common = children.get(index).map(|(_, child)| &child.info().common);
        if let (None, Some(address)) = (&process.socket, common.and_then(|c| c.pass_tcp_socket.as_ref())) {
            // For a service without a restart policy, vagga closes the `pass-tcp-socket` listening socket
            // after the first start. The user can still request a restart, so open the socket again.
            process.socket = Some(socket::listen(address)?);
        }
        let running = match service_network.or(shared) {
            Some(namespaces) => spawner::start(namespaces, launcher, process),
            None => launcher.start(process),
        };
        let never_restarts = children
            .get(index)
            .is_none_or(|(_, c)| c.info().restart == ServiceRestartPolicy::never);
        if never_restarts {
            // Close vagga's copy of the `pass-tcp-socket` listening socket, now that the service has
            // inherited it.
            process.socket = None;
        }
        running
    };
    let mut process_table = ServiceProcessTable::new(children.len(), &mut starter);
    let result = launcher.supervise(&mut group, &mut process_table);
    finish(&launcher, processes, result)
}

/// Builds the process spec of each service, including the `/etc/hosts` and `/etc/resolv.conf` files for the
/// service group's network.
fn plan_services(
    context: &InvocationWideSettings<'_>,
    name: &str,
    children: &[(&str, &ServiceCommandConfig)],
    network: Option<&ServiceGroupNetwork>,
    variables: &[(String, String)],
) -> Result<Vec<VaggaProcessSpec>, VaggaError> {
    let shared = match network {
        Some(_) => None,
        None => shared_name_resolution(children),
    };
    let no_proxy_hosts = internal_hosts(children);
    let plan_service = |(index, (child, command)): (usize, &(&str, &ServiceCommandConfig))| {
        let fixed = service_variables(name, child, variables);
        let name_resolution = network.and_then(|n| n.name_resolution(index)).or(shared.as_ref());
        let service = Some(*child);
        let mut process = InvocationWideSettings {
            service,
            name_resolution,
            ..*context
        }
        .plan_process(&effective_config(command), &[], &fixed)?;
        process.environ.bypass_proxy_for(&no_proxy_hosts);
        // Network isolation applies to the service group as a whole, not to individual services.
        Ok(VaggaProcessSpec {
            isolate_network: false,
            ..process
        })
    };
    children.iter().enumerate().map(plan_service).collect()
}

/// Returns the names and addresses that the services use to reach each other. These must bypass any proxy.
fn internal_hosts<'a>(children: &[(&'a str, &'a ServiceCommandConfig)]) -> Vec<&'a str> {
    let mut all = LOOPBACK_HOSTS.to_vec();
    for (name, command) in children {
        let network = command.info().network.as_ref();
        all.push(name);
        all.extend(
            network
                .and_then(|network| network.hostname.as_deref())
                .filter(|host| host != name),
        );
        all.extend(network.map(|network| network.ip.as_str()));
    }
    all
}

/// Returns a hosts file that lets services in a shared network resolve each other by name.
fn shared_name_resolution(children: &[(&str, &ServiceCommandConfig)]) -> Option<GeneratedDnsFileContents> {
    let hosts = shared_hosts(&hosts::contents(), children.iter().map(|(name, _)| *name))?;
    Some(GeneratedDnsFileContents {
        hosts: hosts.into_bytes(),
        resolv_conf: None,
    })
}

fn build_group(
    info: &ServiceGroupConfig,
    grace: Duration,
    children: &[(&str, &ServiceCommandConfig)],
) -> ServiceGroupStateMachine {
    let mut group = ServiceGroupStateMachine::new(LauncherSupervisionMode::Supervise {
        mode: info.mode,
        grace,
    });
    for (child, command) in children {
        group.add(child, supervision_rules(command.info(), children));
    }
    group
}

/// Returns the supervision rules of a service. Dependencies on services that are not in `children`, for
/// example because of `--only`, are ignored.
fn supervision_rules(
    info: &ContainerCommandConfig,
    children: &[(&str, &ServiceCommandConfig)],
) -> ServiceSupervisionRules {
    let index = |name: &String| children.iter().position(|(n, _)| n == name);
    ServiceSupervisionRules {
        after: info.after.iter().filter_map(index).collect(),
        readiness_timeout: info.ready.as_ref().map(|r| r.timeout),
        port: info.ready.as_ref().and_then(|r| r.endpoint()),
        job: info.job,
        restart: info.restart,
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

/// Returns the environment variables for a service: the variables for the parsed command-line options,
/// followed by `VAGGA_COMMAND` (the service group's name) and `VAGGA_SUBCOMMAND` (the service's name).
fn service_variables(name: &str, child: &str, options: &[(String, String)]) -> Vec<(String, String)> {
    let mut variables = options.to_vec();
    variables.push(("VAGGA_COMMAND".into(), name.into()));
    variables.push(("VAGGA_SUBCOMMAND".into(), child.into()));
    variables
}
