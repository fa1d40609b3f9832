//! Selects the vagga commands that are exported as processes for lithos, the production container supervisor.
//!
//! Long-running services become daemons. Commands that run to completion are started on demand. Tests are not
//! exported.
//!
//! In a group with `mode: wait-all-successful`, a service becomes a daemon only if it has `restart: always`,
//! `ready` or `pass-tcp-socket`, or was imported from Compose. lithos restarts a daemon whenever it exits, so an
//! imported service that should run once needs `job: true`. The same server in a second group is omitted by
//! default.

use std::collections::BTreeSet;

use common::lithos_config::ConfiguredProcessKind;
use common::service::{RootfsWriteMode, ServiceRestartPolicy, ServiceSpec};
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::VaggaError;
use vagga_project::config::command::{ServiceGroupConfig, ServiceGroupStopMode};
use vagga_project::config::{CommandScriptOrArgv, ProjectCommandConfig, ProjectConfig, ServiceCommandConfig};

use super::fail;

/// Maximum length of a process name that lithos accepts.
const MAX_PROCESS_NAME_BYTES: usize = 100;

/// A vagga command or service that can be exported as a lithos process.
pub struct LithosExportableCommand<'a> {
    /// Process name: the command name, or `GROUP-SERVICE` for a service.
    pub name: String,
    pub kind: ConfiguredProcessKind,
    pub info: &'a ServiceSpec,
    /// The service group, if this is a service.
    pub group: Option<&'a ServiceGroupConfig>,
    /// Name of the command, or of the service group if this is a service.
    pub command: &'a str,
    /// Name of the service, if this is a service.
    pub service: Option<&'a str>,
    /// If set, the reason why this process is not exported unless the user selects it by name.
    pub skip_reason: Option<String>,
}

/// Returns the processes to export from `container`, and a one-line note for each skipped command.
///
/// If `selected` is empty, returns all processes that are suitable for production. Fails if a selected name
/// does not exist, if a name is invalid for lithos, or if there is nothing to export.
pub fn select<'a>(
    config: &'a ProjectConfig,
    container: &str,
    selected: &[String],
) -> Result<(Vec<LithosExportableCommand<'a>>, Vec<String>), VaggaError> {
    let (mut candidates, mut notes) = find_candidates(config, container);
    if let Some(missing) = selected
        .iter()
        .find(|c| candidates.iter().all(|candidate| candidate.name != **c))
    {
        let names: Vec<&str> = candidates
            .iter()
            .map(|candidate| candidate.name.as_str())
            .collect();
        return Err(fail(format!(
            "container {container:?} has no command or service named {missing:?}"
        ))
        .with_hint(format!("choose from: {}", names.join(", "))));
    }
    if selected.is_empty() {
        candidates.retain(|candidate| {
            let skip_reason = candidate.skip_reason.as_ref();
            notes.extend(
                skip_reason.map(|reason| format!("{}: not exported, because {reason}", candidate.name)),
            );
            skip_reason.is_none()
        })
    } else {
        candidates.retain(|candidate| selected.contains(&candidate.name));
        notes.clear();
    }
    check_names(&candidates)?;
    if candidates.is_empty() {
        let message = format!("nothing to export: no production command runs in container {container:?}");
        let hint = format!(
            "{}. To export a skipped command, name it after the container",
            notes.join("; ")
        );
        return Err(if notes.is_empty() {
            fail(message)
        } else {
            fail(message).with_hint(hint)
        });
    }
    if selected.is_empty() {
        notes.extend(other_container_warnings(&candidates, container));
    }
    Ok((candidates, notes))
}

impl LithosExportableCommand<'_> {
    /// Returns the command or service that this process comes from. The names of the process's anonymous
    /// volumes are derived from that command or service.
    pub fn volume_owner(&self) -> AnonymousVolumeOwner<'_> {
        AnonymousVolumeOwner::new(self.command, self.service).or_prepared(self.info.pre_start_of.as_deref())
    }
}

/// Returns the names of the services that run to completion.
pub fn jobs(candidates: &[LithosExportableCommand]) -> Vec<String> {
    let jobs = candidates
        .iter()
        .filter(|candidate| candidate.kind == ConfiguredProcessKind::Command && candidate.group.is_some());
    jobs.map(|candidate| candidate.name.clone()).collect()
}

/// Returns warnings about services that are missing from the export. Such a service belongs to an exported
/// service group, but runs in a container other than `container`.
fn other_container_warnings(candidates: &[LithosExportableCommand], container: &str) -> BTreeSet<String> {
    let mut notes = BTreeSet::new();
    for candidate in candidates {
        for (child, command) in candidate.group.iter().flat_map(|group| &group.children) {
            let other = &command.info().container;
            if other != container {
                let group = candidate.command;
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
fn find_candidates<'a>(
    config: &'a ProjectConfig,
    container: &str,
) -> (Vec<LithosExportableCommand<'a>>, Vec<String>) {
    let (mut candidates, mut notes): (Vec<LithosExportableCommand>, _) = (Vec::new(), Vec::new());
    for (command, definition) in &config.commands {
        match definition {
            ProjectCommandConfig::Command(info) if info.container == container => {
                candidates.push(LithosExportableCommand {
                    name: command.clone(),
                    kind: ConfiguredProcessKind::Command,
                    info,
                    group: None,
                    command,
                    service: None,
                    skip_reason: None,
                })
            }
            ProjectCommandConfig::Supervise(group) => {
                for (child, child_command) in &group.children {
                    let name = format!("{command}-{child}");
                    match child_command {
                        ServiceCommandConfig::Command(info) if info.container == container => {
                            let skip_reason = skip_reason(command, group, child, info, &candidates);
                            let kind = process_kind(group, info);
                            candidates.push(LithosExportableCommand {
                                name,
                                kind,
                                info,
                                group: Some(group),
                                command,
                                service: Some(child),
                                skip_reason,
                            });
                        }
                        ServiceCommandConfig::BridgeCommand(info) if info.container == container => {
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
    (candidates, notes)
}

/// Returns the lithos process kind of a service. lithos restarts a daemon whenever it exits, so a service
/// that runs to completion must be a command.
fn process_kind(group: &ServiceGroupConfig, info: &ServiceSpec) -> ConfiguredProcessKind {
    let is_batch = group.mode == ServiceGroupStopMode::wait_all_successful && !is_long_running(info);
    if info.job || is_batch {
        ConfiguredProcessKind::Command
    } else {
        ConfiguredProcessKind::Daemon
    }
}

/// Returns whether a service runs permanently rather than to completion. Used for service groups with `mode:
/// wait-all-successful`.
///
/// That mode alone does not decide the question. Batch jobs use it, but so can a group of servers in which one
/// may exit without stopping the others.
fn is_long_running(info: &ServiceSpec) -> bool {
    let is_imported = matches!(info.run, CommandScriptOrArgv::Image(_))
        && (info.network.is_some() || info.write_mode != RootfsWriteMode::read_only);
    is_imported
        || info.restart == ServiceRestartPolicy::always
        || info.checks.ready.is_some()
        || info.checks.health.is_some()
        || info.common.pass_tcp_socket.is_some()
}

/// Returns the reason why a service is not exported to lithos by default, or `None` if the service is
/// exported.
///
/// Tests are left out, because lithos would run them in a loop against production data. A server that is
/// already exported as part of an earlier service group is left out, because it would run twice on the same
/// data.
fn skip_reason(
    command: &str,
    group: &ServiceGroupConfig,
    child: &str,
    info: &ServiceSpec,
    earlier: &[LithosExportableCommand],
) -> Option<String> {
    let has_passed_socket = |child: &ServiceCommandConfig| child.info().common.pass_tcp_socket.is_some();
    if group.common.isolate_network && !group.children.values().any(has_passed_socket) {
        return Some("its group sets isolate-network, so it would be unreachable".into());
    }
    if [command, child].into_iter().any(is_test_name) {
        return Some("its name indicates a test".into());
    }
    let identity = |info: &'_ ServiceSpec| (info.run.clone(), info.environ.clone(), info.work_dir.clone());
    let mut daemons = earlier.iter().filter(|candidate| {
        candidate.kind == ConfiguredProcessKind::Daemon
            && candidate.skip_reason.is_none()
            && candidate.command != command
    });
    let duplicate = daemons.find(|candidate| identity(candidate.info) == identity(info))?;
    Some(format!("it duplicates {}", duplicate.name))
}

/// Returns whether `name` contains the word `test` or `tests`, as in `unit-tests`.
pub fn is_test_name(name: &str) -> bool {
    name.split(|c: char| !c.is_alphanumeric())
        .any(|word| ["test", "tests"].contains(&word))
}

/// Checks that the process names are unique and valid as file names. lithos reserves the prefix `cmd.`.
fn check_names(candidates: &[LithosExportableCommand]) -> Result<(), VaggaError> {
    let mut taken = BTreeSet::new();
    for LithosExportableCommand { name, .. } in candidates {
        let fits =
            name.len() <= MAX_PROCESS_NAME_BYTES && !name.contains(|c: char| c == '/' || c.is_control());
        if !fits || matches!(name.as_str(), "" | "." | "..") || name.starts_with("cmd.") {
            let message = format!("{name:?} is not a valid lithos process name");
            return Err(fail(message).with_hint(format!(
                "rename the command or service in vagga.yaml; the name must have at most \
                 {MAX_PROCESS_NAME_BYTES} bytes, contain no `/` and not start with `cmd.`"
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
