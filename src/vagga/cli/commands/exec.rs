//! The `vagga exec` command, which runs a program inside a running service or command.

use std::fs::File;
use std::os::fd::AsFd;

use common::application::command_line::{DEPLOYED_SERVICE, ExecOptions};
use common::cli::{CliOption, PositionalArg, flag, options, positional};
use common::container::overrides::{OverrideOptions, ServiceSettingOverrides};
use vagga_base::failure::IoErrorContextExt;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::supervision::container_exec;

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, application};
use crate::table::RUNNING;

pub const STREAMS: CliOption = flag(&["-i", "-t", "-T", "--interactive", "--tty", "--no-tty", "--no-TTY"])
    .help("Accepted for Docker compatibility; the program always uses your terminal or pipes")
    .suggest_first(3);
pub const NO_STDIN: CliOption = flag(&["--no-interactive"])
    .help("Give the program no input, like --interactive=false")
    .suggest_first(0);
pub const ARGS: PositionalArg = positional("args")
    .help("Arguments for the program, passed unchanged")
    .command_line();

options! {
    pub struct ProgramOptions {
        /// Program to run
        program: String = positional("command"),
        args: Vec<String> = ARGS,
    }

    struct Options {
        overrides: OverrideOptions,
        /// Run the program in the background, and discard its output
        detach: bool = flag(&["-d", "--detach"]),
        _streams: bool = STREAMS,
        no_stdin: bool = NO_STDIN,
        /// The running command or service: COMMAND, CHILD or GROUP/CHILD
        service: String = positional("child").complete(RUNNING),
        program: ProgramOptions,
    }

    struct RemoteOptions {
        overrides: OverrideOptions,
        _streams: bool = STREAMS,
        no_stdin: bool = NO_STDIN,
        service: String = DEPLOYED_SERVICE,
        program: ProgramOptions,
    }
}

impl ProgramOptions {
    pub fn into_argv(self) -> Vec<String> {
        [vec![self.program], self.args].concat()
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "exec",
    "Run a program inside a running service or command, as its user",
    &Handler::Project(run),
)
.examples(&[
    "vagga exec web sh",
    "vagga exec run/db psql",
    "vagga exec -u postgres db pg_dump app > dump.sql",
])
.uncommon()
.overridable();

pub const REMOTE: BuiltinCommand = BuiltinCommand::new(
    COMMAND.name,
    "Run a program in a running instance of a service",
    &Handler::Standalone(|globals, options: RemoteOptions| {
        detach_stdin_if(options.no_stdin)?;
        let ProgramOptions { program, args } = options.program;
        let forwarded = ExecOptions {
            overrides: options.overrides,
            service: options.service,
            program,
            arguments: args,
        };
        application::forward(REMOTE.name, globals, forwarded)
    }),
)
.examples(&[
    "vagga exec --on shop web sh",
    "vagga exec --on shop -u postgres db.0 psql",
])
.overridable();

/// Returns the values of the options that `exec` shares with `run --service`. A variable without a value gets the one
/// of the shell, or else of `.env`.
pub fn overrides(project: &VaggaProject, mut options: OverrideOptions) -> ServiceSettingOverrides {
    for text in &mut options.environ {
        if let Some(value) = project.compose.dotenv_values.get(text)
            && std::env::var_os(&text).is_none()
        {
            *text = format!("{text}={value}");
        }
    }
    options.resolve()
}

/// Keeps the program from consuming the input of the script that runs vagga.
pub fn detach_stdin_if(is_requested: bool) -> Result<(), VaggaError> {
    if is_requested {
        let null = File::open("/dev/null").with_path("open", "/dev/null")?;
        sys::process::dup_to(null.as_fd(), 0).with_path("read", "/dev/null")?;
    }
    Ok(())
}

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    detach_stdin_if(options.no_stdin)?;
    let name = &options.service;
    let groups = RunningServiceGroups::for_project(project)?;
    let pid = find_init_pid(&groups, name).or_else(|failure| {
        // As in Compose, a one-off command stands in for a service that is not running.
        let one_off = groups.one_offs_of(name).next().ok_or(failure)?;
        find_init_pid(&groups, one_off.name())
    })?;
    let argv = options.program.into_argv();
    let overrides = overrides(project, options.overrides);
    match options.detach {
        true => container_exec::run_detached(pid, &argv, &overrides),
        false => container_exec::run(pid, &argv, &overrides),
    }
}

/// Returns the init process of the running command or service `name`.
pub(super) fn init_pid(project: &VaggaProject, name: &str) -> Result<i32, VaggaError> {
    find_init_pid(&RunningServiceGroups::for_project(project)?, name)
}

fn find_init_pid(groups: &RunningServiceGroups, name: &str) -> Result<i32, VaggaError> {
    let names = [name.into()];
    let targets = groups.targets(&names)?;
    let Some(target) = targets
        .first()
        .filter(|target| target.child.is_some() || target.group.record.single)
    else {
        let failure = VaggaError::new(format!("{name:?} is a service group"));
        return Err(failure.with_hint("name one of its services; `vagga ps` lists them"));
    };
    match target.state()? {
        Some(child) => match child.pid {
            Some(pid) => Ok(pid),
            None => Err(VaggaError::new(format!(
                "{name:?} is not running (state: {}); `vagga logs` shows its output",
                child.state
            ))),
        },
        None => Err(VaggaError::new(format!(
            "{:?} has exited; start it again",
            target.group.name()
        ))),
    }
}
