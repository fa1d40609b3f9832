//! `verwalter app run` and `exec`, which run a program of an application on one of its nodes.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use common::application::process::{ENTRYPOINT_COMMAND_PREFIX, RUN_COMMAND_PREFIX, ReleaseProcessKind};
use common::cli::output::stdout_error;
use common::cli::phases;
use common::container::overrides::ServiceSettingOverrides;
use sys::poll::{self, SignalReceiver};
use sys::process;
use verwalter_model::failure::{CommandFailure, CommandResult, check_exit_code};
use verwalter_model::ssh::requests::ApplicationSshAction;
use verwalter_node::host::programs::exit_code;

use super::remote_phases::RemotePhases;
use super::target::{ApplicationClusterView, ApplicationTarget};
use super::{ssh, tables};
use crate::transport::openssh::{SSH_FAILURE, spawn_error};

const COPY_BUFFER_BYTES: usize = 64 << 10;

/// Runs `command` with this process's standard streams, and passes on its exit code.
pub fn run(
    target: &ApplicationTarget,
    command: &str,
    arguments: &[String],
    overrides: ServiceSettingOverrides,
) -> CommandResult {
    let view = target.query_for_action()?;
    let available = available_command(&view, command);
    let command = resolve_service(&view, &target.application, &available)?;
    let node = choose_node(&view, &target.application, command)?;
    let action = ApplicationSshAction::Run {
        command: command.into(),
        arguments: arguments.into(),
        overrides,
    };
    run_on_node(target, &view, node, action)
}

/// Runs a program in an instance, preferably a ready one, and passes on its exit code. `name` is `SERVICE[.N]`.
pub fn exec(
    target: &ApplicationTarget,
    name: &str,
    arguments: &[String],
    overrides: ServiceSettingOverrides,
) -> CommandResult {
    let (view, application) = (target.query_for_action()?, &target.application);
    let (service, number) = match name
        .rsplit_once('.')
        .map(|(service, number)| (service, number.parse::<u32>()))
    {
        Some((service, Ok(number))) if !view.overview.processes.contains_key(name) => (service, Some(number)),
        _ => (name, None),
    };
    view.select_services(application, &[service.into()])?;
    let instance = tables::instances(service, &view)
        .filter(|(_, instance)| number.is_none_or(|number| number == instance.number))
        .min_by_key(|(_, instance)| (!instance.is_ready(), instance.crashes));
    let (node, _) = instance.ok_or_else(|| {
        format!(
            "{name} has no running instance on a reachable node; see `vagga ps --on {application}`, or use \
             `run` for a new container"
        )
    })?;
    let action = ApplicationSshAction::Exec {
        service: service.into(),
        instance: number,
        arguments: arguments.into(),
        overrides,
    };
    run_on_node(target, &view, node, action)
}

/// Replaces the command that uses a service's entry point with the plain one if the service has no entry point.
fn available_command(view: &ApplicationClusterView, command: &str) -> String {
    match command.strip_prefix(ENTRYPOINT_COMMAND_PREFIX) {
        Some(service) if !view.overview.processes.contains_key(command) => {
            format!("{RUN_COMMAND_PREFIX}{service}")
        }
        _ => command.into(),
    }
}

/// If `command` is `run-SERVICE`, returns a command that has the variables and volumes of that service. If
/// services share a container, the command of that name may be missing or belong to another service.
fn resolve_service<'a>(
    view: &'a ApplicationClusterView,
    application: &str,
    command: &'a str,
) -> Result<&'a str, String> {
    let processes = &view.overview.processes;
    let Some(service) = command.strip_prefix(RUN_COMMAND_PREFIX) else {
        return Ok(command);
    };
    if processes
        .get(service)
        .is_none_or(|process| process.kind == ReleaseProcessKind::Command)
    {
        if !processes.contains_key(command) {
            view.select_services(application, &[service.into()])?;
        }
        return Ok(command);
    }
    let hint = format!("deploy again with `vagga deploy --on {application}`");
    let matching = processes.iter().filter_map(|(name, process)| {
        Some((
            name,
            process
                .runs_as
                .as_ref()
                .filter(|services| services.contains(service))?,
        ))
    });
    let name = match matching.min_by_key(|(name, _)| *name != command) {
        Some((name, services)) if services.len() == 1 => return Ok(name),
        Some((name, _)) => name,
        None if processes
            .get(command)
            .is_some_and(|process| process.runs_as.is_none()) =>
        {
            command
        }
        None => {
            return Err(format!(
                "the running release has no command with the variables and volumes of {service}; use `exec`, or {hint}"
            ));
        }
    };
    common::report!(
        "warning: the running release runs the program as the first service of its container, which may not be \
         {service}; {hint}"
    );
    Ok(name)
}

pub(super) fn run_on_node(
    target: &ApplicationTarget,
    view: &ApplicationClusterView,
    node: &String,
    action: ApplicationSshAction,
) -> CommandResult {
    let host = view.hosts.get(node).unwrap_or(node);
    // A terminal would corrupt binary data, and could not pass on the end of the input.
    let has_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    match wait_for_ssh(&mut ssh::command(target, node, host, action, has_terminal)?) {
        Err(failure) if failure.exit_code() == SSH_FAILURE => {
            let code = failure.exit_code();
            let cause = format!(
                "ssh exited with code {code}. Unless the program itself exited with that code, the \
                 connection to {node} failed or was lost"
            );
            Err(CommandFailure::outcome(code, cause).with_next_step(ssh::failure_hint(host)))
        }
        result => result,
    }
}

/// Returns standard output if it is a file or a device that can fill up.
fn output_file() -> Option<File> {
    let file = File::from(io::stdout().as_fd().try_clone_to_owned().ok()?);
    let kind = file.metadata().ok()?.file_type();
    (!kind.is_fifo() && !kind.is_socket() && !file.is_terminal()).then_some(file)
}

/// Runs `ssh`, and closes its connection if this process receives a stop signal.
pub fn wait_for_ssh(command: &mut Command) -> CommandResult {
    // ssh ignores a failed write, so this process writes the file.
    let mut file = output_file();
    if file.is_some() {
        command.stdout(Stdio::piped());
    }
    let mut child = command.spawn().map_err(spawn_error)?;
    let output = child
        .stdout
        .take()
        .map(|output| File::from(OwnedFd::from(output)));
    relay_until_exit(
        child,
        output.zip(file.as_mut().map(|file| file as &mut dyn Write)),
    )
}

/// Like [`wait_for_ssh`]. On a terminal, the node's events are drawn as phases.
pub fn wait_with_phases(mut command: Command) -> CommandResult {
    if !phases::is_live() {
        return wait_for_ssh(&mut command);
    }
    let (output, writer) = process::pipe().map_err(spawn_error)?;
    command
        .stdout(writer.try_clone().map_err(spawn_error)?)
        .stderr(writer);
    let child = command.spawn().map_err(spawn_error)?;
    drop(command);
    let mut lines = RemotePhases::default();
    let result = relay_until_exit(child, Some((output.into(), &mut lines)));
    lines.finish(result.is_ok());
    result
}

fn relay_until_exit(mut child: Child, mut download: Option<(File, &mut dyn Write)>) -> CommandResult {
    let mut buffer = vec![0; COPY_BUFFER_BYTES];
    let failure = |e: io::Error| format!("cannot wait for ssh: {e}");
    let signals =
        SignalReceiver::new(&[libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGCHLD]).map_err(failure)?;
    let reason = loop {
        let stop_signal = signals
            .drain()
            .map_err(failure)?
            .into_iter()
            .find(|signal| *signal != libc::SIGCHLD);
        if let Some(signal) = stop_signal {
            break CommandFailure::reported(128 + signal);
        }
        let Some((output, file)) = &mut download else {
            match child.try_wait().map_err(failure)? {
                Some(status) => return check_exit_code(exit_code(status)),
                None => poll::wait(&[signals.fd()], None).map_err(failure)?,
            };
            continue;
        };
        phases::tick();
        let next_tick = Some(Instant::now() + phases::TICK_INTERVAL);
        if let [true, _] = poll::wait(&[output.as_fd(), signals.fd()], next_tick).map_err(failure)?[..] {
            let count = output.read(&mut buffer).map_err(failure)?;
            if let Err(e) = file.write_all(&buffer[..count]) {
                break CommandFailure::new(stdout_error(e))
                    .with_next_step("the output is incomplete; check the free space on this workstation");
            }
            if count == 0 {
                download = None;
            }
        }
    };
    drop(download);
    // The node stops the container when the connection closes.
    let _ = process::kill(child.id() as i32, libc::SIGTERM);
    child.wait().map_err(failure)?;
    Err(reason)
}

/// Returns a node on which `command` is scheduled, and prefers one that has responded. The scheduler places a
/// command with a volume only on the data node.
fn choose_node<'a>(
    view: &'a ApplicationClusterView,
    application: &str,
    command: &str,
) -> Result<&'a String, String> {
    let processes = view.overview.processes.iter();
    let commands = processes.filter(|(_, process)| process.kind == ReleaseProcessKind::Command);
    let Some((_, process)) = commands.clone().find(|(name, _)| *name == command) else {
        let names = Vec::from_iter(commands.map(|(name, _)| &**name));
        return Err(if names.is_empty() {
            format!("{application} has no commands; deploy a release with `vagga deploy --on {application}`")
        } else {
            format!(
                "{application} has no command {command:?}; its commands are: {}",
                names.join(", ")
            )
        });
    };
    // A node whose verwalter is down can still run commands, so it is tried last.
    let node = process
        .placement
        .keys()
        .min_by_key(|node| !view.reports.contains_key(*node));
    node.ok_or_else(|| {
        format!(
            "no node can run the command {command:?} yet; run `vagga ps --on {application}` to see the \
             reason"
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_command_runs_where_it_is_placed_and_an_unknown_one_lists_the_others() {
        let report = json!({"node": "beta", "processes": {
            "dump": {"kind": "command", "placement": {"gamma": 1}},
            "manage": {"kind": "command", "placement": {"alpha": 1, "beta": 1}},
            "web": {"placement": {"beta": 1}},
        }});
        let mut view = ApplicationClusterView::default();
        view.add(serde_json::from_value(report).unwrap(), "beta".into());
        assert_eq!(choose_node(&view, "shop", "manage").unwrap(), "beta");
        assert_eq!(choose_node(&view, "shop", "dump").unwrap(), "gamma");
        assert!(
            choose_node(&view, "shop", "web")
                .unwrap_err()
                .ends_with("its commands are: dump, manage")
        );
    }

    #[test]
    fn a_program_never_runs_with_the_variables_of_another_service() {
        let report = json!({"processes": {
            "web": {}, "worker": {}, "db": {},
            "run-web": {"kind": "command", "runs_as": ["worker"]},
            "run-store": {"kind": "command", "runs_as": ["db"]},
        }});
        let mut view = ApplicationClusterView::default();
        view.add(serde_json::from_value(report).unwrap(), "beta".into());
        let resolve = |command| resolve_service(&view, "shop", command);
        assert_eq!(resolve("run-worker"), Ok("run-web"));
        assert_eq!(resolve("run-db"), Ok("run-store"));
        assert_eq!(resolve("run-store"), Ok("run-store"));
        assert!(resolve("run-web").unwrap_err().contains("deploy again"));
        assert!(resolve("run-www").unwrap_err().ends_with("db, web, worker"));
    }
}
