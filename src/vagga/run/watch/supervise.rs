//! Runs a `!Supervise` command: a group of services that start and stop together, each in its own container.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::vagga::config::command::Restart;
use crate::vagga::config::{ChildCommand, CommandInfo, SuperviseInfo};
use crate::vagga::failure::{exit, Failure};

use super::background::Behind;
use super::door::Door;
use super::group::{Group, Policy, Rules};
use super::launcher::{Launcher, Roster};
use super::output::Output;
use super::single::{finish, set_banner};
use super::status::Status;
use crate::vagga::network::hosts;
use crate::vagga::network::topology::shared_hosts;
use crate::vagga::run::decide::environ::LOOPBACK;
use crate::vagga::run::decide::spec::{Context, Lookup, ProcessSpec};
use crate::vagga::run::make::networked::{keys, Networked};
use crate::vagga::run::make::{isolated, place, socket};
use crate::vagga::run::Arguments;

/// Runs the service group and returns its exit code. Other commands that depend on the services connect
/// through `control_socket`.
pub fn run(
    context: &Context<'_>,
    name: &str,
    info: &SuperviseInfo,
    args: &Arguments,
    behind: &Behind<'_>,
    mut door: Option<Door>,
) -> Result<u8, Failure> {
    let children = selected(&info.children, &args.only, &args.exclude);
    if children.is_empty() {
        return Err(Failure::new(format!(
            "no services of group {name:?} are selected; check --only and --exclude"
        ))
        .with_exit(exit::NO_COMMAND));
    }
    let isolate = context.globals.isolate_network || info.common.isolate_network;
    let network = Networked::new(&children, isolate)?;
    let mut processes = prepared(context, name, &children, network.as_ref(), &args.variables)?;
    let grace = Duration::from_secs(info.kill_unresponsive_after.into());
    processes.iter_mut().for_each(|process| process.grace = grace);
    // If services define their own networks, the group uses those instead of joining the network of its
    // prerequisites.
    let joined = behind.place.filter(|_| network.is_none());
    let own = if isolate && joined.is_none() {
        Some(isolated::network()?)
    } else {
        None
    };
    let shared = joined.or(own.as_ref());
    if let (Some(door), Some(place)) = (&mut door, shared) {
        door.set_network(place)?;
    }
    let (places, _lasting) = match &network {
        Some(network) => {
            let ports = network.ports();
            let (places, spaces) = network.places(&mut processes)?;
            let forwarder = spaces.place_of_bridge().and_then(|bridge| ports.forward(&bridge));
            let forwarder = forwarder.map_err(|e| {
                Failure::new(format!(
                    "cannot forward ports to the services: {e}; check the process and open file limits \
                     (`ulimit -a`)"
                ))
            })?;
            (places, Some((forwarder, spaces)))
        }
        None => (Vec::new(), None),
    };
    // A prerequisite group leaves the terminal to the command that depends on it.
    let serves = door.as_ref().is_some_and(Door::is_of_services);
    let watched = !serves && context.project.settings.status_block;
    let status = if watched { Status::new(name) } else { None };
    let names: Vec<&str> = children.iter().map(|(child, _)| *child).collect();
    let mut launcher = Launcher::new(status, Some(Output::new(&names)))?;
    launcher.set_door(door);
    launcher.set_needed(behind.services);
    let mut group = grouped(info, grace, &children);
    let commons = children.iter().map(|(_, child)| &child.info().common);
    for common in std::iter::once(&info.common).chain(commons) {
        set_banner(&mut launcher, common);
    }
    let mut starter = |launcher: &Launcher, index: usize| {
        let process = processes
            .get_mut(index)
            .ok_or_else(|| Failure::new("no such service"))?;
        let own = places.get(index).and_then(Option::as_ref);
        let common = children.get(index).map(|(_, child)| &child.info().common);
        if let (None, Some(address)) = (&process.socket, common.and_then(|c| c.pass_tcp_socket.as_ref())) {
            // The socket was closed after the first start, but a service without a restart policy can still
            // be restarted on request.
            process.socket = Some(socket::listen(address)?);
        }
        let running = match own.or(shared) {
            Some(place) => place::start(place, launcher, process),
            None => launcher.start(process),
        };
        let final_end = children
            .get(index)
            .is_none_or(|(_, c)| c.info().restart == Restart::never);
        if final_end {
            // Close our copy of the socket, now that the service has inherited it.
            process.socket = None;
        }
        running
    };
    let mut roster = Roster::new(children.len(), &mut starter);
    let result = launcher.attend(&mut group, &mut roster);
    finish(&launcher, processes, result)
}

/// Builds the process spec of each service, including its name resolution for the group's network.
fn prepared(
    context: &Context<'_>,
    name: &str,
    children: &[(&str, &ChildCommand)],
    network: Option<&Networked>,
    variables: &[(String, String)],
) -> Result<Vec<ProcessSpec>, Failure> {
    let shared = match network {
        Some(_) => None,
        None => in_one_network(children),
    };
    let neighbours = neighbours(children);
    let one = |(index, (child, command)): (usize, &(&str, &ChildCommand))| {
        let fixed = child_variables(name, child, variables);
        let lookup = network.and_then(|n| n.lookup(index)).or(shared.as_ref());
        let service = Some(*child);
        let mut process = Context {
            service,
            lookup,
            ..*context
        }
        .process(&keys(command), &[], &fixed)?;
        process.environ.reach_directly(&neighbours);
        // Network isolation applies to the group as a whole, not to individual services.
        Ok(ProcessSpec {
            isolate: false,
            ..process
        })
    };
    children.iter().enumerate().map(one).collect()
}

/// Returns the names and addresses that the services use to reach each other. These must bypass any proxy.
fn neighbours<'a>(children: &[(&'a str, &'a ChildCommand)]) -> Vec<&'a str> {
    let mut all = LOOPBACK.to_vec();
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
fn in_one_network(children: &[(&str, &ChildCommand)]) -> Option<Lookup> {
    let hosts = shared_hosts(&hosts::text(), children.iter().map(|(name, _)| *name))?;
    Some(Lookup {
        hosts: hosts.into_bytes(),
        resolv_conf: None,
    })
}

fn grouped(info: &SuperviseInfo, grace: Duration, children: &[(&str, &ChildCommand)]) -> Group {
    let mut group = Group::new(Policy::Supervise {
        mode: info.mode,
        grace,
    });
    for (child, command) in children {
        group.add(child, rules(command.info(), children));
    }
    group
}

/// Returns the supervision rules of a service. Dependencies that are not among the selected services are
/// ignored.
fn rules(info: &CommandInfo, children: &[(&str, &ChildCommand)]) -> Rules {
    let index = |name: &String| children.iter().position(|(n, _)| n == name);
    Rules {
        after: info.after.iter().filter_map(index).collect(),
        ready_within: info.ready.as_ref().map(|r| Duration::from_millis(r.timeout)),
        port: info.ready.as_ref().and_then(|r| r.tcp.clone()),
        job: info.job,
        restart: info.restart,
    }
}

/// Selects services by name or tag. Returns the services that match `only` if it is not empty, or else all
/// that do not match `exclude`.
pub fn selected<'a>(
    children: &'a BTreeMap<String, ChildCommand>,
    only: &[String],
    exclude: &[String],
) -> Vec<(&'a str, &'a ChildCommand)> {
    let is_in = |list: &[String], name: &String, child: &ChildCommand| {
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

/// Returns the variables of the parsed options, followed by `VAGGA_COMMAND` (the group) and
/// `VAGGA_SUBCOMMAND` (the service).
fn child_variables(name: &str, child: &str, options: &[(String, String)]) -> Vec<(String, String)> {
    let mut variables = options.to_vec();
    variables.push(("VAGGA_COMMAND".into(), name.into()));
    variables.push(("VAGGA_SUBCOMMAND".into(), child.into()));
    variables
}
