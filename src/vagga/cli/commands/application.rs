//! The commands that act on a deployed application, which `--on APP` selects. Except for `_deploy` and
//! `_secret`, they replace vagga with `verwalter app`.

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};

use super::{
    backup, deploy, exec, flag, logs, names, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs,
    VaggaCliOptionSpec, VaggaError, VaggaGlobalOptions, VaggaProject,
};
use crate::application::verwalter::VerwalterInvocation;
use crate::application::{plan, release};
use crate::cli::dispatch;
use crate::cli::table::{CONTAINERS_ONLY, ENV, ENV_FILE, ISOLATE_NETWORK, RUN_MULTI, USE_ENV};
use crate::config::ProjectCommandConfig;
use crate::failure::exit;

pub(super) const JSON: VaggaCliOptionSpec = flag(&["--json"], "Print JSON instead of a table");

pub(super) const fn optional(name: &'static str, help: &'static str) -> PositionalArg {
    PositionalArg {
        name,
        arity: PositionalArgArity::Optional,
        help,
        completion: ShellCompletionKind::Nothing,
    }
}

pub const RELEASES: BuiltinCommand = BuiltinCommand::new(
    "_releases",
    "List the releases of an application (needs --on)",
    BuiltinCommandHandler::Project(|project, globals, parsed| forward(&RELEASES, project, globals, parsed)),
)
.examples(&["vagga --on shop _releases"])
.flags(&[JSON])
.uncommon()
.overridable();

pub const ROLLBACK: BuiltinCommand = BuiltinCommand::new(
    "_rollback",
    "Roll an application back to an earlier release (needs --on)",
    BuiltinCommandHandler::Project(|project, globals, parsed| forward(&ROLLBACK, project, globals, parsed)),
)
.examples(&["vagga --on shop _rollback", "vagga --on shop _rollback v11"])
.flags(&[
    WAIT,
    DETACH_VOLUME,
    flag(
        &["--downgrade-data-stores"],
        "Also restore the older images of databases and other data stores",
    ),
    DRY_RUN,
    PLAN_JSON,
])
.positionals(&[optional(
    "version",
    "Release to restore (default: the previous one)",
)])
.uncommon()
.overridable();

const WAIT: VaggaCliOptionSpec = flag(&["--wait"], "How long to wait for the rollout")
    .takes("DURATION")
    .once();

const DETACH_VOLUME: VaggaCliOptionSpec = flag(
    &["--detach-volume"],
    "Confirm that the release detaches this volume, whose data stays on disk; may be repeated",
)
.takes("NAME");

const DRY_RUN: VaggaCliOptionSpec = flag(&["--dry-run"], "Print the plan without changing the application");
const PLAN_JSON: VaggaCliOptionSpec = flag(&["--json"], "With --dry-run, print the plan as JSON");

const CANCEL: BuiltinCommand = BuiltinCommand::new(
    "_cancel",
    "Cancel the release in progress, or stop a running job",
    BuiltinCommandHandler::Project(|project, globals, parsed| forward(&CANCEL, project, globals, parsed)),
)
.examples(&["vagga --on shop _cancel", "vagga --on shop _cancel report"])
.flags(&[WAIT])
.positionals(&[optional("job", "Job or scheduled command to stop")])
.overridable();

const PS: BuiltinCommand = BuiltinCommand::new(
    "_ps",
    "List the services and jobs of an application with their state",
    BuiltinCommandHandler::Project(|project, globals, parsed| forward(&PS, project, globals, parsed)),
)
.examples(&["vagga --on shop _ps"])
.flags(&[JSON])
.overridable();

const LOGS: BuiltinCommand = BuiltinCommand::new(
    "_logs",
    "Show the output of an application's instances on all nodes",
    BuiltinCommandHandler::Project(|project, globals, parsed| forward(&LOGS, project, globals, parsed)),
)
.examples(&[
    "vagga --on shop _logs -f web",
    "vagga --on shop _logs --since 2h worker",
])
.flags(&[
    flag(logs::FOLLOW.names, "Keep printing new output"),
    flag(logs::TAIL.names, "Show only the last NUMBER lines")
        .takes("NUMBER")
        .once(),
    flag(
        &["--since"],
        "Show the lines since this time, such as 10m, 2h, 2026-12-24 or 2026-12-24T18:00:00Z",
    )
    .takes("TIME")
    .once(),
])
.positionals(&[optional("name", "Service, job or command (default: all)")])
.overridable();

const RESTART: BuiltinCommand = BuiltinCommand::new(
    "_restart",
    "Restart an application's instances with a rolling update",
    BuiltinCommandHandler::Project(|project, globals, parsed| forward(&RESTART, project, globals, parsed)),
)
.examples(&["vagga --on shop _restart web"])
.flags(&[WAIT])
.positionals(&[optional("service", "Service to restart (default: all)")])
.overridable();

const SERVICES: PositionalArg = PositionalArg {
    arity: PositionalArgArity::Rest,
    ..optional("services", "Services (default: all)")
};

const STOP: BuiltinCommand = BuiltinCommand::new(
    "_stop",
    "Stop services, and keep their secrets, volumes and addresses",
    BuiltinCommandHandler::Project(|project, globals, parsed| forward(&STOP, project, globals, parsed)),
)
.examples(&["vagga --on shop _stop worker"])
.flags(&[WAIT])
.positionals(&[SERVICES])
.overridable();

const START: BuiltinCommand = BuiltinCommand::new(
    "_start",
    "Start the stopped services of an application",
    BuiltinCommandHandler::Project(|project, globals, parsed| forward(&START, project, globals, parsed)),
)
.examples(&["vagga --on shop _start worker"])
.flags(&[WAIT])
.positionals(&[SERVICES])
.overridable();

const SERVICE_AND_PROGRAM: &[PositionalArg] = &[
    PositionalArg {
        arity: PositionalArgArity::Required,
        ..optional("service", "Service of the running release")
    },
    PositionalArg {
        arity: PositionalArgArity::Required,
        ..optional("command", "Program to run")
    },
    PositionalArg {
        arity: PositionalArgArity::Rest,
        ..optional("args", "Arguments for the program")
    },
];

const EXEC: BuiltinCommand = BuiltinCommand::new(
    "_exec",
    "Run a program in a running instance of a service",
    BuiltinCommandHandler::Project(|project, globals, parsed| {
        let arguments = [&[application(globals, "_exec")?.into()], &parsed.positionals[..]].concat();
        Err(VerwalterInvocation::new(&project.settings)?.exec_app("exec", &arguments))
    }),
)
.examples(&["vagga --on shop _exec web sh"])
.flags(&[exec::STREAMS])
.positionals(SERVICE_AND_PROGRAM)
.stop_at_positional()
.overridable();

const RUN: BuiltinCommand = BuiltinCommand::new(
    "_run",
    "Run a program in a new container with the variables and volumes of a service",
    BuiltinCommandHandler::Project(|project, globals, parsed| {
        let command = plan::run_command_name(parsed.positional(0));
        run_remotely(
            project,
            application(globals, "_run")?,
            &command,
            parsed.positionals_from(1),
        )
    }),
)
.examples(&["vagga --on shop _run web sh"])
.positionals(SERVICE_AND_PROGRAM)
.stop_at_positional();

const DEPLOY: BuiltinCommand = BuiltinCommand::new(
    "_deploy",
    "Deploy the project's service group with the settings of APP.deploy.yaml, and wait for the rollout",
    BuiltinCommandHandler::Project(deploy_application),
)
.examples(&[
    "vagga --on shop _deploy",
    "vagga --on shop _deploy --version v1.4.0",
])
.flags(&[
    deploy::VERSION,
    deploy::SIGN_KEY,
    deploy::WAIT,
    deploy::RATE,
    DETACH_VOLUME,
    flag(
        &["--skip-jobs"],
        "Roll out without running the jobs, such as migrations",
    ),
    flag(&["--no-backup"], "Run the jobs without a backup before them"),
    DRY_RUN,
    PLAN_JSON,
]);

/// The built-in commands as they work with `--on`.
pub const WITH_ON: &[BuiltinCommand] = &[
    DEPLOY,
    super::secret::COMMAND,
    PS,
    LOGS,
    RUN,
    EXEC,
    STOP,
    START,
    RESTART,
    RELEASES,
    ROLLBACK,
    CANCEL,
    backup::BACKUP,
    backup::BACKUPS,
    backup::RESTORE,
];

/// Runs a command line that has the option `--on`.
pub fn run_on(
    application: &str,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let usage =
        |message: String, hint: String| Err(VaggaError::new(message).with_exit(exit::USAGE).with_hint(hint));
    check_application_name(application, "vagga --on APP COMMAND")?;
    let local_options = [
        ENV,
        ENV_FILE,
        USE_ENV,
        ISOLATE_NETWORK,
        CONTAINERS_ONLY,
        RUN_MULTI,
    ];
    if let Some(option) = local_options.iter().find(|option| parsed.has(option.key)) {
        let hint = format!("remove the option; production settings belong in {application}.deploy.yaml");
        return usage(format!("{} cannot be used with --on", option.names[0]), hint);
    }
    let supported = Vec::from_iter(WITH_ON.iter().map(|builtin| builtin.name)).join(", ");
    let hint = format!("--on works with {supported} and the project's !Command entries");
    let Some((name, args)) = parsed.positionals.split_first() else {
        return usage(format!("--on {application} needs a command"), hint);
    };
    // Deployed commands cannot start with an underscore, so a project command never hides a built-in one.
    if let Some(builtin) = WITH_ON.iter().find(|builtin| builtin.name == name) {
        return builtin.run(globals, args);
    }
    if BuiltinCommand::find(name).is_some() {
        return usage(format!("{name} cannot be used with --on"), hint);
    }
    let project = dispatch::checked_project(globals)?;
    match names::find(&project.config, name)? {
        (name, ProjectCommandConfig::Command(_)) => run_remotely(&project, application, name, args),
        (name, _) => usage(
            format!("{name} cannot be used with --on, because it is not a !Command"),
            hint,
        ),
    }
}

/// `usage` is the command line to suggest.
pub(super) fn check_application_name(name: &str, usage: &str) -> Result<(), VaggaError> {
    let is_name_char = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_.".contains(c);
    if name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_name_char) {
        return Ok(());
    }
    Err(VaggaError::new(format!("invalid application name {name:?}"))
        .with_exit(exit::USAGE)
        .with_hint(format!(
            "write `{usage}` with the name that `verwalter new` was given"
        )))
}

pub(super) fn application<'a>(globals: &'a VaggaGlobalOptions, command: &str) -> Result<&'a str, VaggaError> {
    globals.application.as_deref().ok_or_else(|| {
        VaggaError::new(format!("{command} needs the name of an application"))
            .with_exit(exit::USAGE)
            .with_hint(format!("write `vagga --on APP {command}`"))
    })
}

/// Returns the options of `command` that the user has given, spelled with their long names.
fn given_options(command: &BuiltinCommand, parsed: &ParsedVaggaArgs) -> Vec<String> {
    let mut options = Vec::new();
    for flag in command.flags.iter().filter(|flag| parsed.has(flag.key)) {
        let (name, values) = (
            flag.names.last().map(ToString::to_string),
            parsed.values(flag.key),
        );
        if parsed.last(flag.key).is_none() {
            options.extend(name);
            continue;
        }
        for value in values {
            options.extend(name.clone().into_iter().chain([value]));
        }
    }
    options
}

/// Executes the subcommand of `verwalter app` that has the name of `command`.
pub(super) fn forward(
    command: &BuiltinCommand,
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let mut arguments = given_options(command, parsed);
    arguments.push(application(globals, command.name)?.into());
    arguments.extend_from_slice(&parsed.positionals);
    let subcommand = command.name.trim_start_matches('_');
    Err(VerwalterInvocation::new(&project.settings)?.exec_app(subcommand, &arguments))
}

fn run_remotely(
    project: &VaggaProject,
    application: &str,
    command: &str,
    args: &[String],
) -> Result<u8, VaggaError> {
    let arguments = [&[application.into(), command.into()], args].concat();
    Err(VerwalterInvocation::new(&project.settings)?.exec_app("run", &arguments))
}

fn deploy_application(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let application = application(globals, DEPLOY.name)?;
    if parsed.has(PLAN_JSON.key) && !parsed.has(DRY_RUN.key) {
        return Err(VaggaError::new("--json requires --dry-run")
            .with_exit(exit::USAGE)
            .with_hint("add --dry-run, or remove --json"));
    }
    let verwalter = VerwalterInvocation::new(&project.settings)?;
    let options = given_options(&DEPLOY, parsed)
        .into_iter()
        .map(Into::into)
        .collect();
    deploy::exit_code(release::deploy(
        project,
        application,
        globals.build_mode,
        &verwalter,
        options,
    )?)
}
