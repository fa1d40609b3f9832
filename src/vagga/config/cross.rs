//! Validates the references between commands, containers and volumes in a configuration. The checks do not
//! access the file system.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use super::{children, CommandInfo, Config, Container, MainCommand, SuperviseInfo, Volume};
use crate::vagga::failure::{exit, Failure};

/// The severity of a configuration finding, from most to least severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The whole configuration is rejected.
    Refused,
    /// The affected command or container fails when it is used.
    Fails,
    /// The value has no effect or is probably a mistake.
    Doubtful,
}

/// A problem found by validating a configuration as a whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub severity: Severity,
    /// Keys from the root of the configuration to the offending value. Sequence elements appear as indices.
    pub path: Vec<String>,
    /// One-line message that also names the affected command or container.
    pub text: String,
}

/// The sequence of keys that leads to a value in the configuration.
#[derive(Debug, Clone)]
pub struct Trail(Vec<String>);

impl Trail {
    /// Returns the path of the command or container `name` in the top-level `section`.
    pub fn of(section: &str, name: &str) -> Trail {
        Trail(vec![section.into(), name.into()])
    }

    /// Returns a copy of this path with `key` appended.
    pub fn to(&self, step: impl ToString) -> Trail {
        let mut steps = self.0.clone();
        steps.push(step.to_string());
        Trail(steps)
    }

    /// Creates a finding for the value at this path.
    pub fn finding(self, severity: Severity, text: String) -> Finding {
        Finding {
            severity,
            path: self.0,
            text,
        }
    }
}

/// Rejects builds from undefined containers, dependency cycles and inconsistent service groups. Logs all
/// other findings as warnings.
///
/// Errors have exit code 126.
pub fn check(config: &Config) -> Result<(), Failure> {
    for finding in findings(config) {
        match finding.severity {
            Severity::Refused => return Err(Failure::new(finding.text).with_exit(exit::CONFIG)),
            _ => log::warn!("{}", finding.text),
        }
    }
    Ok(())
}

/// Returns all findings for `config`, most severe first.
pub fn findings(config: &Config) -> Vec<Finding> {
    let mut list = build_findings(config);
    for (name, command) in &config.commands {
        command_findings(config, name, command, &mut list);
    }
    for (name, container) in &config.containers {
        let trail = Trail::of("containers", name);
        let whose = format!("container {name:?}");
        volume_findings(config, &trail, &whose, &container.volumes, &mut list);
    }
    alias_findings(config, &mut list);
    list.sort_by_key(|finding| finding.severity);
    list
}

/// Reports build steps that refer to undefined containers, followed by dependency cycles.
fn build_findings(config: &Config) -> Vec<Finding> {
    let mut list = Vec::new();
    let mut graph: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, container) in &config.containers {
        let bases = graph.entry(name).or_default();
        for (step, base) in numbered_references(container) {
            if config.containers.contains_key(base) {
                bases.push(base);
                continue;
            }
            let text = format!("container {base:?}, referenced by container {name:?}, is not defined");
            let trail = Trail::of("containers", name).to("setup").to(step);
            list.push(trail.finding(Severity::Refused, text));
        }
    }
    while let Some(name) = find_circle(&graph) {
        let text = format!("container {name:?} has a circular dependency");
        list.push(Trail::of("containers", name).finding(Severity::Refused, text));
        // Remove this container and search again, because there may be other cycles.
        graph.remove(name);
    }
    list
}

/// Returns the names of the containers that must be built before `container`.
pub fn build_references(container: &Container) -> impl Iterator<Item = &str> {
    numbered_references(container).map(|(_, name)| name)
}

/// Returns the containers that the build steps of `container` refer to, each with the index of its step.
fn numbered_references(container: &Container) -> impl Iterator<Item = (usize, &str)> {
    container
        .setup
        .iter()
        .enumerate()
        .filter_map(|(n, step)| Some((n, step.container()?)))
}

/// Returns the first container on a dependency cycle, searching in order of name and build step.
///
/// The search is iterative, because a dependency chain can be as long as the configuration.
fn find_circle<'a>(graph: &BTreeMap<&'a str, Vec<&'a str>>) -> Option<&'a str> {
    let mut finished: BTreeSet<&str> = BTreeSet::new();
    for start in graph.keys() {
        let mut trail: Vec<(&'a str, usize)> = vec![(start, 0)];
        let mut on_trail = BTreeSet::from([*start]);
        while let Some((name, next)) = trail.last_mut() {
            let base = graph.get(name).and_then(|bases| bases.get(*next));
            *next += 1;
            match base {
                Some(base) if on_trail.contains(base) => return Some(base),
                Some(base) if !finished.contains(base) => {
                    on_trail.insert(base);
                    trail.push((base, 0));
                }
                Some(_) => {}
                None => {
                    on_trail.remove(name);
                    finished.insert(name);
                    trail.pop();
                }
            }
        }
    }
    None
}

fn command_findings(config: &Config, name: &str, command: &MainCommand, list: &mut Vec<Finding>) {
    let trail = Trail::of("commands", name);
    let whose = format!("command {name:?}");
    prerequisite_findings(config, &trail, &whose, &command.common().prerequisites, list);
    match command {
        MainCommand::Command(info) => info_findings(config, &trail, &whose, info, list),
        MainCommand::Supervise(group) => group_findings(config, &trail, &whose, group, list),
        MainCommand::CapsuleCommand(_) => {}
    }
}

fn group_findings(
    config: &Config,
    trail: &Trail,
    whose: &str,
    group: &SuperviseInfo,
    list: &mut Vec<Finding>,
) {
    for fault in children::faults(group) {
        let at = trail.to("children").to(&fault.child).to(fault.key);
        let text = format!(
            "`{}` of service {:?} of {whose}: {}",
            fault.key, fault.child, fault.text
        );
        list.push(at.finding(Severity::Refused, text));
    }
    if group.common.pass_tcp_socket.is_some() {
        let text = format!("`pass-tcp-socket` of {whose} has no effect on !Supervise; set it on a service");
        list.push(trail.to("pass_tcp_socket").finding(Severity::Doubtful, text));
    }
    for (child, info) in &group.children {
        let trail = trail.to("children").to(child);
        let whose = format!("service {child:?} of {whose}");
        let info = info.info();
        prerequisite_findings(config, &trail, &whose, &info.common.prerequisites, list);
        info_findings(config, &trail, &whose, info, list);
    }
}

fn prerequisite_findings(
    config: &Config,
    trail: &Trail,
    whose: &str,
    names: &[String],
    list: &mut Vec<Finding>,
) {
    let is_alias = |name: &String| {
        config
            .commands
            .values()
            .any(|c| c.common().aliases.contains(name))
    };
    for (n, missing) in names.iter().enumerate() {
        if !config.commands.contains_key(missing) && !is_alias(missing) {
            let text = format!("prerequisite {missing:?} of {whose} is not defined");
            list.push(trail.to("prerequisites").to(n).finding(Severity::Fails, text));
        }
    }
}

fn info_findings(config: &Config, trail: &Trail, whose: &str, info: &CommandInfo, list: &mut Vec<Finding>) {
    if !config.containers.contains_key(&info.container) {
        let text = format!("container {:?} of {whose} is not defined", info.container);
        list.push(trail.to("container").finding(Severity::Fails, text));
    }
    volume_findings(config, trail, whose, &info.volumes, list);
}

fn volume_findings(
    config: &Config,
    trail: &Trail,
    whose: &str,
    volumes: &BTreeMap<PathBuf, Volume>,
    list: &mut Vec<Finding>,
) {
    for (path, volume) in volumes {
        let mut fails = |text| {
            let at = trail.to("volumes").to(path.display());
            list.push(at.finding(Severity::Fails, text));
        };
        let container = container_of(volume);
        if let Some(name) = container.filter(|name| !config.containers.contains_key(*name)) {
            fails(format!(
                "container {name:?}, used by a volume of {whose}, is not defined"
            ));
        }
        let init = match volume {
            Volume::Persistent(persistent) => persistent.init_command.as_ref(),
            _ => None,
        };
        if let Some(name) = init.filter(|name| !config.commands.contains_key(*name)) {
            fails(format!(
                "init command {name:?}, used by a volume of {whose}, is not defined"
            ));
        }
    }
}

/// Returns the container processes of all commands, including the services of groups.
pub fn processes(config: &Config) -> impl Iterator<Item = &CommandInfo> {
    config.commands.values().flat_map(|command| match command {
        MainCommand::Command(info) => vec![info],
        MainCommand::Supervise(group) => group.children.values().map(|c| c.info()).collect(),
        MainCommand::CapsuleCommand(_) => Vec::new(),
    })
}

/// Returns the volumes of all commands and containers.
pub fn volumes(config: &Config) -> impl Iterator<Item = &Volume> {
    let of_containers = config.containers.values().flat_map(|c| c.volumes.values());
    of_containers.chain(processes(config).flat_map(|info| info.volumes.values()))
}

/// Returns the init commands of the persistent volume named `volume`. An `init-command` on one mount applies
/// to all mounts with that name.
pub fn init_commands<'a>(config: &'a Config, volume: &'a str) -> impl Iterator<Item = &'a str> {
    volumes(config).filter_map(move |mount| match mount {
        Volume::Persistent(p) if p.name == volume => p.init_command.as_deref(),
        _ => None,
    })
}

/// Returns the name of the container whose files `volume` mounts, if any.
pub fn container_of(volume: &Volume) -> Option<&String> {
    match volume {
        Volume::Container(name) => Some(name),
        Volume::Snapshot(snapshot) => snapshot.container.as_ref(),
        _ => None,
    }
}

fn alias_findings(config: &Config, list: &mut Vec<Finding>) {
    let mut taken: BTreeMap<&str, &str> = BTreeMap::new();
    for (name, command) in &config.commands {
        for (n, alias) in command.common().aliases.iter().enumerate() {
            match taken.get(alias.as_str()) {
                Some(first) if *first != name.as_str() => {
                    let text = format!("alias {alias:?} of command {name:?} is already used by {first:?}");
                    let at = Trail::of("commands", name).to("aliases").to(n);
                    list.push(at.finding(Severity::Doubtful, text));
                }
                _ => {
                    taken.insert(alias, name);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn circle(edges: &[(&'static str, &[&'static str])]) -> Option<&'static str> {
        find_circle(
            &edges
                .iter()
                .map(|(name, bases)| (*name, bases.to_vec()))
                .collect(),
        )
    }

    #[test]
    fn circles_are_found_in_any_order_of_names() {
        assert_eq!(circle(&[("crash", &["crash"])]), Some("crash"));
        assert!(circle(&[("a", &["b"]), ("b", &["a"])]).is_some());
        assert_eq!(circle(&[("a", &["b"]), ("b", &["c"]), ("c", &["b"])]), Some("b"));
        assert!(circle(&[("c", &["b"]), ("b", &["a"]), ("a", &["b"])]).is_some());
        assert_eq!(circle(&[("a", &["b", "c"]), ("b", &["c"]), ("c", &[])]), None);
    }

    #[test]
    fn a_long_chain_needs_no_stack() {
        let names: Vec<String> = (0..100_000).map(|i| format!("{i:06}")).collect();
        let mut graph: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for pair in names.windows(2) {
            graph.insert(&pair[0], vec![&pair[1]]);
        }
        assert_eq!(find_circle(&graph), None);
        graph.insert(&names[names.len() - 1], vec![&names[0]]);
        assert!(find_circle(&graph).is_some());
    }
}
