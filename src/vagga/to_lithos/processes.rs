//! Selects the commands that are exported as lithos processes.
//!
//! Services become daemons, commands that run to completion are started on demand, and tests are not
//! exported.

use std::collections::BTreeSet;

use super::fail;
use super::translate::Kind;
use crate::vagga::config::command::{CommandInfo, Restart, SuperviseInfo, SuperviseMode, WriteMode};
use crate::vagga::config::{ChildCommand, Config, MainCommand, Run};
use crate::vagga::failure::Failure;
use crate::vagga::storage::VolumeOwner;

/// Maximum length of a process name that lithos accepts.
const LONGEST_NAME: usize = 100;

/// A vagga command or service that can be exported as a lithos process.
pub struct Found<'a> {
    /// Process name: the command name, or `GROUP-SERVICE` for a service.
    pub name: String,
    pub kind: Kind,
    pub info: &'a CommandInfo,
    /// The service group, if this is a service.
    pub group: Option<&'a SuperviseInfo>,
    /// Name of the command, or of the service group if this is a service.
    command: &'a str,
    /// The reason to skip this process unless the user selects it by name.
    why_not: Option<String>,
}

/// Returns the processes to export from `container`, and a one-line note for each skipped command.
///
/// If `selected` is empty, returns all processes that are suitable for production. Fails if a selected name
/// does not exist, if a name is invalid for lithos, or if there is nothing to export.
pub fn find<'a>(
    config: &'a Config,
    container: &str,
    chosen: &[String],
) -> Result<(Vec<Found<'a>>, Vec<String>), Failure> {
    let (mut all, mut notes) = of_container(config, container);
    if let Some(missing) = chosen.iter().find(|c| all.iter().all(|found| found.name != **c)) {
        let names: Vec<&str> = all.iter().map(|found| found.name.as_str()).collect();
        return Err(fail(format!(
            "container {container:?} has no command or service named {missing:?}"
        ))
        .with_hint(format!("choose from: {}", names.join(", "))));
    }
    match chosen.is_empty() {
        false => {
            all.retain(|found| chosen.contains(&found.name));
            notes.clear();
        }
        true => all.retain(|found| {
            let out = found.why_not.as_ref();
            notes.extend(out.map(|why| format!("{}: not exported, because {why}", found.name)));
            out.is_none()
        }),
    }
    check_names(&all)?;
    if all.is_empty() {
        let why = format!("nothing to export: no production command runs in container {container:?}");
        let hint = format!(
            "{}. To export a skipped command, name it after the container",
            notes.join("; ")
        );
        return Err(match notes.is_empty() {
            true => fail(why),
            false => fail(why).with_hint(hint),
        });
    }
    if chosen.is_empty() {
        notes.extend(in_other_containers(&all, container));
    }
    Ok((all, notes))
}

impl Found<'_> {
    /// Returns the owner from which the names of this process's anonymous volumes are derived.
    pub fn volume_owner(&self) -> VolumeOwner<'_> {
        // A service is named `GROUP-SERVICE`; a command has no suffix.
        match self.name.get(self.command.len() + 1..) {
            Some(service) => VolumeOwner::service(self.command, service),
            None => VolumeOwner::command(self.command),
        }
    }
}

/// Returns the names of the services that run to completion.
pub fn jobs(all: &[Found]) -> Vec<String> {
    let jobs = all
        .iter()
        .filter(|found| found.kind == Kind::Command && found.group.is_some());
    jobs.map(|found| found.name.clone()).collect()
}

/// Returns warnings about services of exported groups that run in another container and are therefore not
/// included.
fn in_other_containers(all: &[Found], container: &str) -> BTreeSet<String> {
    let mut notes = BTreeSet::new();
    for found in all {
        for (child, command) in found.group.iter().flat_map(|group| &group.children) {
            let other = &command.info().container;
            if other != container {
                let group = found.command;
                notes.insert(format!(
                    "{group}-{child}: not included; export its container {other:?} separately"
                ));
            }
        }
    }
    notes
}

/// Returns all commands and services that run in `container`, and notes about commands that lithos does not
/// support.
fn of_container<'a>(config: &'a Config, container: &str) -> (Vec<Found<'a>>, Vec<String>) {
    let (mut all, mut notes): (Vec<Found>, _) = (Vec::new(), Vec::new());
    for (command, what) in &config.commands {
        match what {
            MainCommand::Command(info) if info.container == container => all.push(Found {
                name: command.clone(),
                kind: Kind::Command,
                info,
                group: None,
                command,
                why_not: None,
            }),
            MainCommand::Supervise(group) => {
                for (child, what) in &group.children {
                    let name = format!("{command}-{child}");
                    match what {
                        ChildCommand::Command(info) if info.container == container => {
                            let why_not = why_not(command, group, child, info, &all);
                            let kind = kind(group, info);
                            all.push(Found {
                                name,
                                kind,
                                info,
                                group: Some(group),
                                command,
                                why_not,
                            });
                        }
                        ChildCommand::BridgeCommand(info) if info.container == container => {
                            notes.push(format!(
                                "{name}: not exported, because lithos does not support !BridgeCommand"
                            ));
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
    (all, notes)
}

/// Returns the lithos process kind of a service. lithos restarts a daemon whenever it exits, so a service
/// that runs to completion must be a command.
fn kind(group: &SuperviseInfo, info: &CommandInfo) -> Kind {
    let is_batch = group.mode == SuperviseMode::wait_all_successful && !is_service(info);
    match info.job || is_batch {
        true => Kind::Command,
        false => Kind::Daemon,
    }
}

/// Returns whether a member of a `wait-all-successful` group is long-running.
///
/// Batch jobs use that mode, but so does every file that `_import` writes, because a Compose service may exit
/// without stopping the others.
fn is_service(info: &CommandInfo) -> bool {
    let is_imported = matches!(info.run, Run::Image(_))
        && (info.network.is_some() || info.write_mode != WriteMode::read_only);
    is_imported
        || info.restart == Restart::always
        || info.ready.is_some()
        || info.common.pass_tcp_socket.is_some()
}

/// Returns the reason not to export a service by default, if there is one.
///
/// A test would run in a loop against production data. A server that appears in two groups would run twice on
/// the same data.
fn why_not(
    command: &str,
    group: &SuperviseInfo,
    child: &str,
    info: &CommandInfo,
    before: &[Found],
) -> Option<String> {
    let is_open = |child: &ChildCommand| child.info().common.pass_tcp_socket.is_some();
    if group.common.isolate_network && !group.children.values().any(is_open) {
        return Some("its group sets isolate-network, so it would be unreachable".into());
    }
    if [command, child].into_iter().any(is_for_tests) {
        return Some("its name indicates a test".into());
    }
    let what = |info: &'_ CommandInfo| (info.run.clone(), info.environ.clone(), info.work_dir.clone());
    let mut daemons = before
        .iter()
        .filter(|found| found.kind == Kind::Daemon && found.why_not.is_none() && found.command != command);
    let twin = daemons.find(|found| what(found.info) == what(info))?;
    Some(format!("it duplicates {}", twin.name))
}

/// Returns whether `name` contains the word `test` or `tests`, as in `unit-tests`.
fn is_for_tests(name: &str) -> bool {
    name.split(|c: char| !c.is_alphanumeric())
        .any(|word| ["test", "tests"].contains(&word))
}

/// Checks that the process names are unique and valid as file names. lithos reserves the prefix `cmd.`.
fn check_names(all: &[Found]) -> Result<(), Failure> {
    let mut taken = BTreeSet::new();
    for Found { name, .. } in all {
        let fits = name.len() <= LONGEST_NAME && !name.contains(|c: char| c == '/' || c.is_control());
        if !fits || matches!(name.as_str(), "" | "." | "..") || name.starts_with("cmd.") {
            let why = format!("{name:?} is not a valid lithos process name");
            return Err(fail(why).with_hint(format!(
                "use a name of at most {LONGEST_NAME} bytes that has no `/` and does not start with \
                 `cmd.`, or list only the other commands to export"
            )));
        }
        if !taken.insert(name) {
            return Err(fail(format!(
                "two exported processes would have the same name {name:?}"
            ))
            .with_hint("rename one of them"));
        }
    }
    Ok(())
}
