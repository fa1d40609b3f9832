//! The commands behind `vagga run --on`. Each has the user, environment variables and volumes of one service or job.
//!
//! The plain command executes its arguments, as `--entrypoint` needs. A service with an entry point has a second
//! command, which passes its arguments to the entry point.

use std::collections::BTreeMap;

use common::application::process::{
    ENTRYPOINT_COMMAND_PREFIX, RUN_COMMAND_PREFIX, ReleaseProcessKind, is_process_name,
};
use common::service::ImageEntrypointOptions;
use vagga_project::config::{CommandScriptOrArgv, VaggaProject};

use super::facts::ImageFacts;
use super::process::PlannedReleaseProcess;

/// Returns the name of the plain command of the service or container `name`.
pub fn run_command_name(name: &str) -> String {
    command_name(RUN_COMMAND_PREFIX, name)
}

/// Returns the name of the command that uses the entry point of the service or container `name`.
pub fn entrypoint_command_name(name: &str) -> String {
    command_name(ENTRYPOINT_COMMAND_PREFIX, name)
}

fn command_name(prefix: &str, name: &str) -> String {
    let is_invalid = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    format!("{prefix}{}", name.to_lowercase().replace(is_invalid, "-"))
}

/// Adds both commands for each of `processes`. A container whose name is no service's name stands for its first service.
pub fn add(project: &VaggaProject, processes: &mut Vec<PlannedReleaseProcess>) {
    let mut originals = processes.clone();
    originals.sort_by_key(|process| !process.is_service());
    let services = originals.iter().filter(|process| {
        (process.release.kind != ReleaseProcessKind::Command || process.is_compose_job())
            && !process.is_copy()
    });
    let by_service = services.map(|process| (&process.name, process));
    let by_container = originals.iter().map(|process| (&process.info.container, process));
    for (name, original) in
        by_service.chain(by_container.filter(|(name, _)| !project.compose.services.contains_key(*name)))
    {
        let (plain_name, entrypoint_name) = (run_command_name(name), entrypoint_command_name(name));
        let env = vec!["env".to_owned()];
        let commands = match &original.info.run {
            CommandScriptOrArgv::Image(image) => {
                let without_command = |entrypoint| {
                    CommandScriptOrArgv::Image(ImageEntrypointOptions {
                        entrypoint,
                        command: Some(Vec::new()),
                        ..image.clone()
                    })
                };
                vec![
                    (plain_name, without_command(Some(env))),
                    (entrypoint_name, without_command(image.entrypoint.clone())),
                ]
            }
            _ => vec![(plain_name, CommandScriptOrArgv::Command(env))],
        };
        // A name is taken if the container has several processes.
        let is_free =
            |name: &String| is_process_name(name) && processes.iter().all(|other| other.name != *name);
        if commands.iter().all(|(name, _)| is_free(name)) {
            processes.extend(
                commands
                    .into_iter()
                    .map(|(name, run)| command_like(original, &name, run)),
            );
        }
    }
}

fn command_like(
    original: &PlannedReleaseProcess,
    name: &str,
    run: CommandScriptOrArgv,
) -> PlannedReleaseProcess {
    let mut process = PlannedReleaseProcess::new(
        name,
        &original.command,
        ReleaseProcessKind::Command,
        &original.info,
    );
    process.child.clone_from(&original.child);
    process.compose.clone_from(&original.compose);
    process.proxy = original.proxy.clone();
    process.original_name.clone_from(&original.original_name);
    process.info.run = run;
    process.info.common = Default::default();
    process.info.post_start.clear();
    process.info.pre_stop.clear();
    process.info.checks.ready = None;
    process.info.checks.health = None;
    process
}

/// Removes the second command of each service that has turned out to have no entry point.
pub fn remove_unneeded(processes: &mut Vec<PlannedReleaseProcess>, images: &BTreeMap<String, ImageFacts>) {
    processes.retain(|process| match &process.info.run {
        CommandScriptOrArgv::Image(options) if process.is_on_demand() && process.is_copy() => {
            let image = images.get(&process.info.container);
            let entrypoint = options
                .entrypoint
                .as_ref()
                .or(image.map(|image| &image.startup.entrypoint));
            entrypoint.is_some_and(|words| !words.is_empty())
        }
        _ => true,
    });
}
