//! Which commands become processes of lithos, and how: services run all the time, what ends by itself runs when it is
//! called, and tests stay at home.

use std::collections::BTreeSet;

use super::fail;
use super::translate::Kind;
use crate::vagga::config::command::{CommandInfo, Restart, SuperviseInfo, SuperviseMode, WriteMode};
use crate::vagga::config::{ChildCommand, Config, MainCommand, Run};
use crate::vagga::failure::Failure;
use crate::vagga::storage::VolumeOwner;

/// Most bytes of a process's name, as lithos has it.
const LONGEST_NAME: usize = 100;

/// A command by the name that its process has.
pub struct Found<'a> {
    /// That of the command, or `GROUP-CHILD`.
    pub name: String,
    /// How it runs.
    pub kind: Kind,
    /// Its configuration.
    pub info: &'a CommandInfo,
    /// The group that it belongs to.
    pub group: Option<&'a SuperviseInfo>,
    /// Name of the command that it is, or belongs to.
    command: &'a str,
    /// Why it is no part of production, unless somebody names it.
    why_not: Option<String>,
}

/// The processes of a container: those that are `chosen`, or all that belong into production. With them what is left
/// out, one line each.
///
/// Errors: a name that the container does not have, that lithos does not take, or nothing at all.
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
    /// The identity that names this process's anonymous volumes.
    pub fn volume_owner(&self) -> VolumeOwner<'_> {
        // A service is named `GROUP-SERVICE`; a command has no suffix.
        match self.name.get(self.command.len() + 1..) {
            Some(service) => VolumeOwner::service(self.command, service),
            None => VolumeOwner::command(self.command),
        }
    }
}

/// The names of the group members that run to completion.
pub fn jobs(all: &[Found]) -> Vec<String> {
    let jobs = all
        .iter()
        .filter(|found| found.kind == Kind::Command && found.group.is_some());
    jobs.map(|found| found.name.clone()).collect()
}

/// Warnings about the members of exported groups that this export cannot include.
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

/// Commands by name, children of groups as `GROUP-CHILD`, and what has no counterpart.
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

/// lithos restarts a daemon whenever it exits, so work that runs to completion must be a command.
fn kind(group: &SuperviseInfo, info: &CommandInfo) -> Kind {
    let is_batch = group.mode == SuperviseMode::wait_all_successful && !is_service(info);
    match info.job || is_batch {
        true => Kind::Command,
        false => Kind::Daemon,
    }
}

/// Recognizes a long-running member of a `wait-all-successful` group. Batch jobs use that mode, but so does every
/// file that `_import` writes, because a Compose service may exit without stopping the others.
fn is_service(info: &CommandInfo) -> bool {
    let is_imported = matches!(info.run, Run::Image(_))
        && (info.network.is_some() || info.write_mode != WriteMode::read_only);
    is_imported
        || info.restart == Restart::always
        || info.ready.is_some()
        || info.common.pass_tcp_socket.is_some()
}

/// Tests would run again and again, on the data of production, and a server of two groups would run twice on them.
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

/// `test`, `unit-tests`
fn is_for_tests(name: &str) -> bool {
    name.split(|c: char| !c.is_alphanumeric())
        .any(|word| ["test", "tests"].contains(&word))
}

/// Files are named after processes, and lithos keeps `cmd.` for itself.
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
