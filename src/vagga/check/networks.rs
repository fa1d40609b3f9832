//! Detects commands whose prerequisite service groups are in different networks. A command can join only one
//! network.

use std::collections::BTreeSet;

use crate::vagga::config::cross::{Finding, Severity, Trail};
use crate::vagga::config::{Config, MainCommand};
use crate::vagga::run::watch::background::is_services;

/// Adds one finding for each command whose prerequisites are not all in the same network.
pub fn findings(config: &Config, list: &mut Vec<Finding>) {
    for (name, command) in &config.commands {
        let services: Vec<&str> = before(config, command)
            .into_iter()
            .filter(|service| *service != name && config.commands.get(*service).is_some_and(is_services))
            .collect();
        let Some((first, rest)) = services.split_first() else {
            continue;
        };
        let mine = network(config, first, &mut BTreeSet::new());
        let elsewhere = |other: &&&str| network(config, other, &mut BTreeSet::new()) != mine;
        if let Some(other) = rest.iter().find(elsewhere) {
            let text = format!(
                "prerequisites {first:?} and {other:?} of command {name:?} use different networks, but a \
                 command can join only one"
            );
            let at = Trail::of("commands", name).to("prerequisites");
            list.push(at.finding(Severity::Fails, text));
        }
    }
}

/// Returns the names of the direct and transitive prerequisites of `command`.
fn before<'a>(config: &'a Config, command: &'a MainCommand) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut next = vec![command];
    while let Some(command) = next.pop() {
        let children = match command {
            MainCommand::Supervise(group) => group.children.values().map(|c| &c.info().common).collect(),
            _ => Vec::new(),
        };
        let names = children
            .into_iter()
            .chain([command.common()])
            .flat_map(|c| &c.prerequisites);
        for (name, command) in names.filter_map(|typed| config.command(typed)) {
            if found.insert(name) {
                next.push(command);
            }
        }
    }
    found
}

/// Returns the service group that owns the isolated network in which the group `name` runs, or `None` for the
/// host's network.
fn network<'a>(config: &'a Config, name: &'a str, seen: &mut BTreeSet<&'a str>) -> Option<&'a str> {
    let command = config.commands.get(name)?;
    seen.insert(name);
    for other in before(config, command) {
        let is_group = config.commands.get(other).is_some_and(is_services);
        if is_group && !seen.contains(other) {
            if let Some(network) = network(config, other, seen) {
                return Some(network);
            }
        }
    }
    command.common().isolate_network.then_some(name)
}
