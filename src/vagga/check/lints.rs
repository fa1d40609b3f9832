//! Lints for configurations that load but are probably wrong, such as unused containers, missing files and
//! invalid `options` text.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{networks, places};
use crate::vagga::build::dockerfile;
use crate::vagga::config::cross::{
    build_references, container_of, processes, volumes, Finding, Severity, Trail,
};
use crate::vagga::config::{CommandInfo, Config, Container, MainCommand, Run, Step};
use crate::vagga::docopt::Document;
use crate::vagga::program::CMDLINE;

/// Runs all lints. `is_complete` means that `config` is the whole configuration, so unreferenced containers
/// can be reported as unused.
pub fn findings(config: &Config, root: &Path, complete: bool) -> Vec<Finding> {
    let mut list = Vec::new();
    for (name, command) in &config.commands {
        command_findings(config, name, command, &mut list);
    }
    for (name, container) in &config.containers {
        not_replaced(&Trail::of("containers", name), &container.environ, &mut list);
    }
    networks::findings(config, &mut list);
    without_text(config, &mut list);
    places::findings(config, root, &mut list);
    dockerfiles(config, root, &mut list);
    if complete {
        unused(config, &mut list);
    }
    list
}

fn command_findings(config: &Config, name: &str, command: &MainCommand, list: &mut Vec<Finding>) {
    let trail = Trail::of("commands", name);
    if let Err(failure) = Document::of(name, command) {
        list.push(trail.to("options").finding(Severity::Fails, failure.message));
    }
    for (n, alias) in command.common().aliases.iter().enumerate() {
        if config.commands.contains_key(alias) {
            let text =
                format!("alias {alias:?} of command {name:?} has no effect: another command has this name");
            list.push(trail.to("aliases").to(n).finding(Severity::Doubtful, text));
        }
    }
    if let MainCommand::Command(info) = command {
        process_findings(config, &trail, &format!("command {name:?}"), info, list);
    }
    if let MainCommand::CapsuleCommand(info) = command {
        not_replaced(&trail, &info.environ, list);
    }
    if let MainCommand::Supervise(group) = command {
        if group.children.is_empty() {
            let text = format!("command {name:?} has no services in `children`");
            list.push(trail.to("children").finding(Severity::Fails, text));
        }
        for (child, info) in &group.children {
            let trail = trail.to("children").to(child);
            let whose = format!("service {child:?} of command {name:?}");
            child_findings(&trail, &whose, info.info(), list);
            process_findings(config, &trail, &whose, info.info(), list);
        }
    }
}

/// Reports `!Dockerfile` steps that cannot be built.
fn dockerfiles(config: &Config, root: &Path, list: &mut Vec<Finding>) {
    for (name, container) in &config.containers {
        for (n, step) in container.setup.iter().enumerate() {
            let Step::Dockerfile(step) = step else {
                continue;
            };
            let late = (n > 0).then(|| "!Dockerfile must be the first step of a container".to_string());
            let fault = || dockerfile::fault(step, root).filter(|_| root.join(&step.path).exists());
            if let Some(text) = late.or_else(fault) {
                let trail = Trail::of("containers", name).to("setup").to(n);
                list.push(trail.finding(Severity::Fails, text));
            }
        }
    }
}

/// Reports containers that run shell scripts but whose `default-shell` lacks the `$cmdline` placeholder.
fn without_text(config: &Config, list: &mut Vec<Finding>) {
    let by_text = |info: &&CommandInfo| matches!(info.run, Run::Shell(_));
    let users: BTreeSet<&str> = processes(config)
        .filter(by_text)
        .map(|i| i.container.as_str())
        .collect();
    for (name, container) in config
        .containers
        .iter()
        .filter(|(name, _)| users.contains(name.as_str()))
    {
        let shell = &container.default_shell;
        if !shell.is_empty() && !shell.iter().any(|word| word == CMDLINE) {
            let text = format!(
                "`default-shell` of container {name:?} does not contain `{CMDLINE}`, so the script in \
                 `run` is ignored"
            );
            let at = Trail::of("containers", name).to("default_shell");
            list.push(at.finding(Severity::Fails, text));
        }
    }
}

/// Reports conflicting settings of a command or service. `subject` names it in messages.
fn process_findings(
    config: &Config,
    trail: &Trail,
    whose: &str,
    info: &CommandInfo,
    list: &mut Vec<Finding>,
) {
    not_replaced(trail, &info.environ, list);
    let container = config.containers.get(&info.container);
    if container.is_some_and(Container::is_data_container) {
        let text = format!(
            "container {:?} of {whose} sets `data-dirs`, so it cannot run commands",
            info.container
        );
        list.push(trail.to("container").finding(Severity::Fails, text));
    }
    if info.common.options.is_some() && info.accepts_arguments == Some(true) {
        let text = format!("`accepts-arguments` of {whose} has no effect together with `options`");
        list.push(trail.to("accepts_arguments").finding(Severity::Doubtful, text));
    }
    let port = |text: &str| text.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let awaited = info.ready.as_ref().and_then(|ready| port(ready.tcp.as_deref()?));
    if awaited.is_some() && awaited == info.common.pass_tcp_socket.as_deref().and_then(port) {
        let text = format!(
            "the `ready` check of {whose} always passes, because `pass-tcp-socket` makes vagga itself \
             listen on the port"
        );
        list.push(trail.to("ready").finding(Severity::Doubtful, text));
    }
}

/// Reports `environ` values that contain `${NAME}`. Shells and Docker Compose expand such references, but
/// vagga does not.
fn not_replaced(trail: &Trail, environ: &BTreeMap<String, String>, list: &mut Vec<Finding>) {
    let names = |value: &str| {
        let mut after = value.split("${").skip(1);
        after
            .any(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') && rest.contains('}'))
    };
    for (name, value) in environ.iter().filter(|(_, value)| names(value)) {
        let text = format!(
            "{name} is set to the literal string {value:?}, because variables are not expanded in \
             `environ`; write the full value, or set it in the `run` script"
        );
        list.push(trail.to("environ").to(name).finding(Severity::Doubtful, text));
    }
}

/// Reports keys that have no effect on a service because they apply only to the whole service group.
///
/// This is a lint and not a warning on every run, because a service may be a YAML alias of a command.
fn child_findings(trail: &Trail, whose: &str, info: &CommandInfo, list: &mut Vec<Finding>) {
    let set = [
        ("epilog", info.common.epilog.is_some()),
        ("options", info.common.options.is_some()),
        ("isolate_network", info.common.isolate_network),
        ("accepts_arguments", info.accepts_arguments == Some(true)),
    ];
    for (key, _) in set.iter().filter(|(_, set)| *set) {
        let text = format!(
            "`{}` of {whose} has no effect; set it on the service group instead",
            key.replace('_', "-")
        );
        list.push(trail.to(key).finding(Severity::Doubtful, text));
    }
}

fn unused(config: &Config, list: &mut Vec<Finding>) {
    let capsules = |c: &MainCommand| matches!(c, MainCommand::CapsuleCommand(_));
    let mut used: BTreeSet<&str> = processes(config).map(|info| info.container.as_str()).collect();
    used.extend(volumes(config).filter_map(container_of).map(String::as_str));
    used.extend(config.containers.values().flat_map(build_references));
    // Capsule commands refer to containers from their scripts, which cannot be analyzed.
    if !config.commands.values().any(capsules) {
        for name in config
            .containers
            .keys()
            .filter(|name| !used.contains(name.as_str()))
        {
            let text = format!("container {name:?} is not used by any command, volume or container");
            list.push(Trail::of("containers", name).finding(Severity::Doubtful, text));
        }
    }
}
