//! The `vagga exec` command, which runs a program inside a running service or command.

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use common::container::overrides::{self, ServiceSettingOverrides};
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::supervision::container_exec;

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, application, flag,
};
use crate::table::RUNNING;

pub const USER: VaggaCliOptionSpec = overrides::user_option(flag(&["-u"], "").key);
pub const ENV: VaggaCliOptionSpec = overrides::env_option(flag(&["-e"], "").key);
pub const WORK_DIR: VaggaCliOptionSpec = overrides::work_dir_option(flag(&["-w"], "").key);
const DETACH: VaggaCliOptionSpec = flag(
    &["-d", "--detach"],
    "Run the program in the background, and discard its output",
);
pub const STREAMS: VaggaCliOptionSpec = flag(
    &["-i", "-t", "-T", "--interactive", "--tty", "--no-tty", "--no-TTY"],
    "Accepted for Docker compatibility; the program always uses your terminal or pipes",
)
.suggest_first(3);

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "exec",
    "Run a program inside a running service or command, as its user",
    BuiltinCommandHandler::Project(run),
)
.examples(&[
    "vagga exec web sh",
    "vagga exec run/db psql",
    "vagga exec -u postgres db pg_dump app > dump.sql",
])
.flags(&[USER, ENV, WORK_DIR, DETACH, STREAMS])
.positionals(&[
    PositionalArg {
        name: "child",
        arity: PositionalArgArity::Required,
        help: "The running command or service: COMMAND, CHILD or GROUP/CHILD",
        completion: RUNNING,
    },
    PositionalArg {
        name: "command",
        arity: PositionalArgArity::Required,
        help: "Program to run",
        completion: ShellCompletionKind::Nothing,
    },
    PositionalArg {
        name: "args",
        arity: PositionalArgArity::Rest,
        help: "Arguments for the program, passed unchanged",
        completion: ShellCompletionKind::Nothing,
    },
])
.stop_at_positional()
.uncommon()
.overridable();

pub const REMOTE: BuiltinCommand = BuiltinCommand {
    about: "Run a program in a running instance of a service",
    handler: BuiltinCommandHandler::Standalone(|globals, parsed| {
        let options = common::cli::CliOptions::read(&mut parsed.clone()).map_err(VaggaError::new)?;
        let options: common::application::command_line::ExecOptions = options;
        application::forward("exec", globals, options)
    }),
    flags: &[USER, ENV, WORK_DIR, STREAMS],
    examples: &[
        "vagga exec --on shop web sh",
        "vagga exec --on shop -u postgres db.0 psql",
    ],
    positionals: &[
        application::DEPLOYED_SERVICE,
        COMMAND.positionals[1],
        COMMAND.positionals[2],
    ],
    ..COMMAND
};

/// Returns the values of the options that `exec` shares with `run --service`. A variable without a value gets the one
/// of the shell, or else of `.env`.
pub fn overrides(project: &VaggaProject, parsed: &ParsedVaggaArgs) -> ServiceSettingOverrides {
    let with_value = |text: String| match project.compose.dotenv_values.get(&text) {
        Some(value) if std::env::var_os(&text).is_none() => format!("{text}={value}"),
        _ => text,
    };
    ServiceSettingOverrides::from_options(
        parsed.last(USER.key),
        parsed.last(WORK_DIR.key),
        parsed.values(ENV.key).into_iter().map(with_value).collect(),
    )
}

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let name = parsed.positional(0);
    let groups = RunningServiceGroups::for_project(project)?;
    let pid = find_init_pid(&groups, name).or_else(|failure| {
        // As in Compose, a one-off command stands in for a service that is not running.
        let one_off = groups.one_offs_of(name).next().ok_or(failure)?;
        find_init_pid(&groups, one_off.name())
    })?;
    match parsed.has(DETACH.key) {
        true => container_exec::run_detached(pid, parsed.positionals_from(1), &overrides(project, parsed)),
        false => container_exec::run(pid, parsed.positionals_from(1), &overrides(project, parsed)),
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
