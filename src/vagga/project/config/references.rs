//! Validates the references between commands, containers and volumes in a configuration. The checks do not
//! access the file system.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use vagga_base::failure::{VaggaError, exit};

use super::{
    ProjectCommandConfig, ProjectConfig, ServiceGroupConfig, ServiceSpec, VaggaContainerConfig,
    VaggaVolumeConfig, children,
};

/// The severity of a configuration finding, from most to least severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfigProblemSeverity {
    /// The whole configuration is rejected.
    Fatal,
    /// The affected command or container fails when it is used.
    FailsOnUse,
    /// The value has no effect or is probably a mistake.
    Suspicious,
}

/// A problem found by validating a configuration as a whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigValidationProblem {
    pub severity: ConfigProblemSeverity,
    /// Keys from the root of the configuration to the offending value. Sequence elements appear as indices.
    pub path: Vec<String>,
    /// One-line message that also names the affected command or container.
    pub text: String,
}

/// The sequence of keys that leads to a value in the configuration.
#[derive(Debug, Clone)]
pub struct ConfigKeyPath(Vec<String>);

impl ConfigKeyPath {
    /// Returns the path of the command or container `name` in the top-level `section`.
    pub fn new(section: &str, name: &str) -> ConfigKeyPath {
        ConfigKeyPath(vec![section.into(), name.into()])
    }

    /// Returns a copy of this path with `key` appended.
    pub fn join(&self, key: impl ToString) -> ConfigKeyPath {
        let mut keys = self.0.clone();
        keys.push(key.to_string());
        ConfigKeyPath(keys)
    }

    /// Creates a finding for the value at this path.
    pub fn finding(self, severity: ConfigProblemSeverity, text: String) -> ConfigValidationProblem {
        ConfigValidationProblem {
            severity,
            path: self.0,
            text,
        }
    }
}

/// Validates the references in `config`. Fails with exit code 126 if a build step refers to an undefined
/// container, if there is a dependency cycle, or if a service group is inconsistent. Logs all other problems
/// as warnings.
pub fn check(config: &ProjectConfig) -> Result<(), VaggaError> {
    for finding in findings(config) {
        match finding.severity {
            ConfigProblemSeverity::Fatal => return Err(VaggaError::new(finding.text).with_exit(exit::CONFIG)),
            _ => log::warn!("{}", finding.text),
        }
    }
    Ok(())
}

/// Returns all findings for `config`, most severe first.
pub fn findings(config: &ProjectConfig) -> Vec<ConfigValidationProblem> {
    let mut list = build_findings(config);
    for (name, command) in &config.commands {
        command_findings(config, name, command, &mut list);
    }
    for (name, container) in &config.containers {
        let key_path = ConfigKeyPath::new("containers", name);
        let owner = format!("container {name:?}");
        volume_findings(config, &key_path, &owner, &container.volumes, &mut list);
    }
    alias_findings(config, &mut list);
    list.sort_by_key(|finding| finding.severity);
    list
}

/// Reports build steps that refer to undefined containers, followed by dependency cycles.
fn build_findings(config: &ProjectConfig) -> Vec<ConfigValidationProblem> {
    let mut list = Vec::new();
    let mut graph: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, container) in &config.containers {
        let bases = graph.entry(name).or_default();
        for (step, base) in numbered_references(container) {
            if config.containers.contains_key(base) {
                bases.push(base);
                continue;
            }
            let text = format!(
                "container {base:?}, referenced by container {name:?}, is not defined; correct the name, \
                 or add it under `containers`"
            );
            let key_path = ConfigKeyPath::new("containers", name).join("setup").join(step);
            list.push(key_path.finding(ConfigProblemSeverity::Fatal, text));
        }
    }
    while let Some(&[name, ..]) = find_cycle(&graph).as_deref() {
        let text = format!("container {name:?} has a circular dependency");
        list.push(ConfigKeyPath::new("containers", name).finding(ConfigProblemSeverity::Fatal, text));
        // Remove this container from the dependency graph and search again, because there may be other
        // cycles.
        graph.remove(name);
    }
    list
}

/// Returns the names of the containers that must be built before `container`.
pub fn build_references(container: &VaggaContainerConfig) -> impl Iterator<Item = &str> {
    numbered_references(container).map(|(_, name)| name)
}

/// Returns the containers that the build steps of `container` refer to, each with the index of its step.
fn numbered_references(container: &VaggaContainerConfig) -> impl Iterator<Item = (usize, &str)> {
    container
        .setup
        .iter()
        .enumerate()
        .filter_map(|(n, step)| Some((n, step.container()?)))
}

/// Returns the names in the first dependency cycle, with the first one repeated at the end. Names are searched in
/// alphabetical order, and their dependencies in the listed order.
///
/// The search does not use recursion, because a dependency chain can include every container in the
/// configuration.
pub(super) fn find_cycle<'a>(graph: &BTreeMap<&'a str, Vec<&'a str>>) -> Option<Vec<&'a str>> {
    let mut finished: BTreeSet<&str> = BTreeSet::new();
    for start in graph.keys() {
        let mut stack: Vec<(&'a str, usize)> = vec![(start, 0)];
        let mut on_stack = BTreeSet::from([*start]);
        while let Some((name, next)) = stack.last_mut() {
            let base = graph.get(name).and_then(|bases| bases.get(*next));
            *next += 1;
            match base {
                Some(base) if on_stack.contains(base) => {
                    let path = stack.iter().map(|(name, _)| *name);
                    return Some(path.skip_while(|name| name != base).chain([*base]).collect());
                }
                Some(base) if !finished.contains(base) => {
                    on_stack.insert(base);
                    stack.push((base, 0));
                }
                Some(_) => {}
                None => {
                    on_stack.remove(name);
                    finished.insert(name);
                    stack.pop();
                }
            }
        }
    }
    None
}

fn command_findings(
    config: &ProjectConfig,
    name: &str,
    command: &ProjectCommandConfig,
    list: &mut Vec<ConfigValidationProblem>,
) {
    let key_path = ConfigKeyPath::new("commands", name);
    let owner = format!("command {name:?}");
    prerequisite_findings(config, &key_path, &owner, &command.common().prerequisites, list);
    match command {
        ProjectCommandConfig::Command(info) => process_findings(config, &key_path, &owner, info, list),
        ProjectCommandConfig::Supervise(group) => group_findings(config, &key_path, &owner, group, list),
        ProjectCommandConfig::CapsuleCommand(_) => {}
    }
}

fn group_findings(
    config: &ProjectConfig,
    key_path: &ConfigKeyPath,
    owner: &str,
    group: &ServiceGroupConfig,
    list: &mut Vec<ConfigValidationProblem>,
) {
    for error in children::validate_services(group) {
        let at = key_path.join("children").join(&error.service).join(error.key);
        let text = format!(
            "`{}` of service {:?} of {owner}: {}",
            error.key, error.service, error.message
        );
        list.push(at.finding(ConfigProblemSeverity::Fatal, text));
    }
    if group.common.pass_tcp_socket.is_some() {
        let text = format!("`pass-tcp-socket` of {owner} has no effect on !Supervise; set it on a service");
        list.push(
            key_path
                .join("pass_tcp_socket")
                .finding(ConfigProblemSeverity::Suspicious, text),
        );
    }
    for (child, info) in &group.children {
        let key_path = key_path.join("children").join(child);
        let owner = format!("service {child:?} of {owner}");
        let info = info.info();
        prerequisite_findings(config, &key_path, &owner, &info.common.prerequisites, list);
        process_findings(config, &key_path, &owner, info, list);
    }
}

fn prerequisite_findings(
    config: &ProjectConfig,
    key_path: &ConfigKeyPath,
    owner: &str,
    names: &[String],
    list: &mut Vec<ConfigValidationProblem>,
) {
    let is_alias = |name: &String| {
        config
            .commands
            .values()
            .any(|c| c.common().aliases.contains(name))
    };
    for (n, missing) in names.iter().enumerate() {
        if !config.commands.contains_key(missing) && !is_alias(missing) {
            let text = format!(
                "prerequisite {missing:?} of {owner} is not defined; correct the name, or add it under \
                 `commands`"
            );
            list.push(
                key_path
                    .join("prerequisites")
                    .join(n)
                    .finding(ConfigProblemSeverity::FailsOnUse, text),
            );
        }
    }
}

fn process_findings(
    config: &ProjectConfig,
    key_path: &ConfigKeyPath,
    owner: &str,
    info: &ServiceSpec,
    list: &mut Vec<ConfigValidationProblem>,
) {
    if !config.containers.contains_key(&info.container) {
        let text = format!(
            "container {:?} of {owner} is not defined; correct the name, or add it under `containers`",
            info.container
        );
        list.push(
            key_path
                .join("container")
                .finding(ConfigProblemSeverity::FailsOnUse, text),
        );
    }
    volume_findings(config, key_path, owner, &info.volumes, list);
}

fn volume_findings(
    config: &ProjectConfig,
    key_path: &ConfigKeyPath,
    owner: &str,
    volumes: &BTreeMap<PathBuf, VaggaVolumeConfig>,
    list: &mut Vec<ConfigValidationProblem>,
) {
    for (path, volume) in volumes {
        let mut add_finding = |text| {
            let at = key_path.join("volumes").join(path.display());
            list.push(at.finding(ConfigProblemSeverity::FailsOnUse, text));
        };
        let container = source_container(volume);
        if let Some(name) = container.filter(|name| !config.containers.contains_key(*name)) {
            add_finding(format!(
                "container {name:?}, used by a volume of {owner}, is not defined; correct the name, or \
                 add it under `containers`"
            ));
        }
        let init = match volume {
            VaggaVolumeConfig::Persistent(persistent) => persistent.init_command.as_ref(),
            _ => None,
        };
        if let Some(name) = init.filter(|name| !config.commands.contains_key(*name)) {
            add_finding(format!(
                "init command {name:?}, used by a volume of {owner}, is not defined; correct the name, or \
                 add it under `commands`"
            ));
        }
    }
}

/// Returns the configuration of every process that runs in a container: all top-level commands and the
/// services of all service groups.
pub fn processes(config: &ProjectConfig) -> impl Iterator<Item = &ServiceSpec> {
    let specs = config.commands.values().flat_map(ProjectCommandConfig::specs);
    specs.map(|(_, spec)| spec)
}

/// Returns the volumes of all commands and containers.
pub fn volumes(config: &ProjectConfig) -> impl Iterator<Item = &VaggaVolumeConfig> {
    let container_volumes = config.containers.values().flat_map(|c| c.volumes.values());
    container_volumes.chain(processes(config).flat_map(|info| info.volumes.values()))
}

/// Returns the names of the commands that initialize the persistent volume named `volume`. An `init-command`
/// that is set on one mount of the volume applies to all of its mounts.
pub fn init_commands<'a>(config: &'a ProjectConfig, volume: &'a str) -> impl Iterator<Item = &'a str> {
    volumes(config).filter_map(move |mount| match mount {
        VaggaVolumeConfig::Persistent(p) if p.name == volume => p.init_command.as_deref(),
        _ => None,
    })
}

/// Returns the name of the container whose files `volume` mounts, if any.
pub fn source_container(volume: &VaggaVolumeConfig) -> Option<&String> {
    match volume {
        VaggaVolumeConfig::Container(name) => Some(name),
        VaggaVolumeConfig::Snapshot(snapshot) => snapshot.container.as_ref(),
        _ => None,
    }
}

fn alias_findings(config: &ProjectConfig, list: &mut Vec<ConfigValidationProblem>) {
    let mut alias_owners: BTreeMap<&str, &str> = BTreeMap::new();
    for (name, command) in &config.commands {
        for (n, alias) in command.common().aliases.iter().enumerate() {
            match alias_owners.get(alias.as_str()) {
                Some(first) if *first != name.as_str() => {
                    let text = format!("alias {alias:?} of command {name:?} is already used by {first:?}");
                    let at = ConfigKeyPath::new("commands", name).join("aliases").join(n);
                    list.push(at.finding(ConfigProblemSeverity::Suspicious, text));
                }
                _ => {
                    alias_owners.insert(alias, name);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycle_in(edges: &[(&'static str, &[&'static str])]) -> Option<&'static str> {
        find_cycle(
            &edges
                .iter()
                .map(|(name, bases)| (*name, bases.to_vec()))
                .collect(),
        )
        .map(|cycle| cycle[0])
    }

    #[test]
    fn finds_cycles_regardless_of_name_order() {
        assert_eq!(cycle_in(&[("crash", &["crash"])]), Some("crash"));
        assert!(cycle_in(&[("a", &["b"]), ("b", &["a"])]).is_some());
        assert_eq!(
            cycle_in(&[("a", &["b"]), ("b", &["c"]), ("c", &["b"])]),
            Some("b")
        );
        assert!(cycle_in(&[("c", &["b"]), ("b", &["a"]), ("a", &["b"])]).is_some());
        assert_eq!(cycle_in(&[("a", &["b", "c"]), ("b", &["c"]), ("c", &[])]), None);
    }

    #[test]
    fn long_dependency_chain_does_not_overflow_stack() {
        let names: Vec<String> = (0..100_000).map(|i| format!("{i:06}")).collect();
        let mut graph: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for pair in names.windows(2) {
            graph.insert(&pair[0], vec![&pair[1]]);
        }
        assert_eq!(find_cycle(&graph), None);
        graph.insert(&names[names.len() - 1], vec![&names[0]]);
        assert!(find_cycle(&graph).is_some());
    }
}
