//! Detects commands that depend on several service groups in different networks. This is an error, because a
//! command can join only one network.

use std::collections::BTreeSet;

use vagga_project::config::references::{ConfigKeyPath, ConfigProblemSeverity, ConfigValidationProblem};
use vagga_project::config::{ProjectCommandConfig, ProjectConfig};
use vagga_run::supervision::background::can_run_in_background;

/// Adds one finding for each command whose prerequisites are not all in the same network.
pub fn lint_networks(config: &ProjectConfig, findings: &mut Vec<ConfigValidationProblem>) {
    for (name, command) in &config.commands {
        let services: Vec<&str> = all_prerequisites(config, command)
            .into_iter()
            .filter(|service| {
                *service != name && config.commands.get(*service).is_some_and(can_run_in_background)
            })
            .collect();
        let Some((first, rest)) = services.split_first() else {
            continue;
        };
        let first_network = network_owner(config, first, &mut BTreeSet::new());
        let in_other_network =
            |other: &&&str| network_owner(config, other, &mut BTreeSet::new()) != first_network;
        if let Some(other) = rest.iter().find(in_other_network) {
            let text = format!(
                "prerequisites {first:?} and {other:?} of command {name:?} use different networks, but a \
                 command can join only one"
            );
            let key_path = ConfigKeyPath::new("commands", name).join("prerequisites");
            findings.push(key_path.finding(ConfigProblemSeverity::FailsOnUse, text));
        }
    }
}

/// Returns the names of the direct and transitive prerequisites of `command`.
fn all_prerequisites<'a>(config: &'a ProjectConfig, command: &'a ProjectCommandConfig) -> BTreeSet<&'a str> {
    let mut visited = BTreeSet::new();
    let mut pending = vec![command];
    while let Some(command) = pending.pop() {
        let specs = command.specs().into_iter();
        let names = specs
            .map(|(_, spec)| &spec.common)
            .chain([command.common()])
            .flat_map(|c| &c.prerequisites);
        for (name, command) in names.filter_map(|name_or_alias| config.command(name_or_alias)) {
            if visited.insert(name) {
                pending.push(command);
            }
        }
    }
    visited
}

/// Returns the name of the service group that owns the isolated network in which the service group `name`
/// runs. Returns `None` if `name` uses the host's network.
fn network_owner<'a>(
    config: &'a ProjectConfig,
    name: &'a str,
    seen: &mut BTreeSet<&'a str>,
) -> Option<&'a str> {
    let command = config.commands.get(name)?;
    seen.insert(name);
    for other in all_prerequisites(config, command) {
        let is_group = config.commands.get(other).is_some_and(can_run_in_background);
        if is_group
            && !seen.contains(other)
            && let Some(network) = network_owner(config, other, seen)
        {
            return Some(network);
        }
    }
    command.common().isolate_network.then_some(name)
}
