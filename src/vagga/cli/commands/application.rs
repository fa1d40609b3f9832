//! The commands that act on a deployed application, which `--on APP` selects. Except for `deploy` and
//! `secret`, they replace vagga with `verwalter app`, and need no project.

use std::path::Path;

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use vagga_base::failure::exit;
use vagga_deploy::deploy_file::{self, ApplicationDeployFile};
use vagga_deploy::release;
use vagga_deploy::verwalter::VerwalterInvocation;
use vagga_project::config::ProjectCommandConfig;

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, backup, deploy, exec, flag, logs, names,
};
use crate::table::{CONTAINERS_ONLY, ENV, ENV_FILE, ISOLATE_NETWORK, RUN_MULTI, USE_ENV};
use crate::{project, table};

pub(super) const JSON: VaggaCliOptionSpec = flag(&["--json"], "Print JSON instead of a table");

pub(super) const fn optional(name: &'static str, help: &'static str) -> PositionalArg {
    PositionalArg {
        name,
        arity: PositionalArgArity::Optional,
        help,
        completion: ShellCompletionKind::Nothing,
    }
}

const fn service(name: &'static str, help: &'static str) -> PositionalArg {
    PositionalArg {
        completion: table::SERVICES,
        ..optional(name, help)
    }
}

pub const RELEASES: BuiltinCommand = BuiltinCommand::new(
    "releases",
    "List the releases of an application (needs --on)",
    BuiltinCommandHandler::Standalone(|globals, parsed| forward(&RELEASES, globals, parsed)),
)
.examples(&["vagga releases --on shop"])
.flags(&[JSON])
.uncommon()
.overridable();

pub const ROLLBACK: BuiltinCommand = BuiltinCommand::new(
    "rollback",
    "Roll an application back to an earlier release (needs --on)",
    BuiltinCommandHandler::Standalone(|globals, parsed| forward(&ROLLBACK, globals, parsed)),
)
.examples(&["vagga rollback --on shop", "vagga rollback --on shop v11"])
.flags(&[
    WAIT,
    DETACH_VOLUME,
    flag(
        &["--attach-volume"],
        "Confirm that the rollback returns to this detached volume and its old data; may be repeated",
    )
    .takes("NAME"),
    flag(
        DOWNGRADE.names,
        "Also restore the older images of databases and other data stores",
    ),
    flag(
        &["--restore-secrets"],
        "Also restore the earlier values of secrets that have been replaced",
    ),
    DRY_RUN,
    PLAN_JSON,
    VERBOSE,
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

const DOWNGRADE: VaggaCliOptionSpec = flag(
    &["--downgrade-data-stores"],
    "Confirm that a database or another data store moves to an older image",
);

pub const PULL: VaggaCliOptionSpec = flag(
    &["--pull"],
    "Update registry images, including those in FROM, to the current images of their tags",
);

const FORCE_RECREATE: VaggaCliOptionSpec = flag(
    &["--force-recreate"],
    "Replace the instances even if nothing has changed, and discard their files outside volumes",
);

const DRY_RUN: VaggaCliOptionSpec = flag(&["--dry-run"], "Print the plan without changing the application");
const VERBOSE: VaggaCliOptionSpec = flag(&["-v", "--verbose"], "Show every step and the complete plan");
const PLAN_JSON: VaggaCliOptionSpec = flag(&["--json"], "With --dry-run, print the plan as JSON");

pub const CANCEL: BuiltinCommand = BuiltinCommand::new(
    "cancel",
    "Cancel the release in progress, or stop a running job (needs --on)",
    BuiltinCommandHandler::Standalone(|globals, parsed| forward(&CANCEL, globals, parsed)),
)
.examples(&["vagga cancel --on shop", "vagga cancel --on shop report"])
.flags(&[WAIT])
.positionals(&[optional("job", "Job or scheduled command to stop")])
.overridable();

const PS: BuiltinCommand = BuiltinCommand::new(
    "ps",
    "List the services and jobs of an application with their state",
    BuiltinCommandHandler::Standalone(|globals, parsed| forward(&PS, globals, parsed)),
)
.examples(&["vagga ps --on shop"])
.flags(&[JSON])
.overridable();

const RESTART: BuiltinCommand = BuiltinCommand::new(
    "restart",
    "Restart an application's instances with a rolling update",
    BuiltinCommandHandler::Standalone(|globals, parsed| forward(&RESTART, globals, parsed)),
)
.examples(&["vagga restart --on shop web"])
.flags(&[WAIT])
.positionals(&[service("service", "Service to restart (default: all)")])
.overridable();

pub(super) const SERVICES: PositionalArg = PositionalArg {
    arity: PositionalArgArity::Rest,
    ..service("services", "Services (default: all)")
};

const STOP: BuiltinCommand = BuiltinCommand::new(
    "stop",
    "Stop services, and keep their secrets, volumes and addresses",
    BuiltinCommandHandler::Standalone(|globals, parsed| forward(&STOP, globals, parsed)),
)
.examples(&["vagga stop --on shop worker"])
.flags(&[WAIT])
.positionals(&[SERVICES])
.overridable();

pub const START: BuiltinCommand = BuiltinCommand::new(
    "start",
    "Start the stopped services of an application (needs --on)",
    BuiltinCommandHandler::Standalone(|globals, parsed| forward(&START, globals, parsed)),
)
.examples(&["vagga start --on shop worker"])
.flags(&[WAIT])
.positionals(&[SERVICES])
.overridable();

pub(super) const DEPLOYED_SERVICE: PositionalArg = PositionalArg {
    arity: PositionalArgArity::Required,
    ..service("service", "Service of the running release")
};

pub const PORT_FORWARD: BuiltinCommand = BuiltinCommand::new(
    "port-forward",
    "Connect a local port to a service of an application (needs --on)",
    BuiltinCommandHandler::Standalone(|globals, parsed| forward(&PORT_FORWARD, globals, parsed)),
)
.examples(&["vagga port-forward --on shop db 15432:5432"])
.positionals(&[
    DEPLOYED_SERVICE,
    PositionalArg {
        arity: PositionalArgArity::Required,
        ..optional(
            "port",
            "The service's TCP port, or LOCAL:PORT for another local port",
        )
    },
])
.overridable();

pub const SET_ASIDE: BuiltinCommand = BuiltinCommand::new(
    "set-aside",
    "Download or delete the files of a replaced instance (needs --on)",
    BuiltinCommandHandler::Standalone(|globals, parsed| forward(&SET_ASIDE, globals, parsed)),
)
.examples(&["vagga set-aside --on shop web.5e0c81d2 > files.tar"])
.flags(&[flag(
    &["--delete"],
    "Delete the files instead of writing a tar archive",
)])
.positionals(&[PositionalArg {
    arity: PositionalArgArity::Required,
    ..optional("id", "Name of the files, as ps prints it")
}])
.overridable();

pub const DEPLOY: BuiltinCommand = BuiltinCommand::new(
    "deploy",
    "Deploy the project's services to the application that --on names, and wait for the rollout. \
     Without --on, the project's only deploy file selects the application",
    BuiltinCommandHandler::Standalone(deploy_application),
)
.examples(&[
    "vagga deploy --on shop",
    "vagga deploy --on shop --pull db",
    "vagga deploy --on shop -E TAG=v2",
])
.details(include_str!("deploy_help.txt"))
.flags(&[
    DRY_RUN,
    VERBOSE,
    PULL,
    deploy::VARIABLE,
    deploy::VERSION,
    deploy::WAIT,
    deploy::SIGN_KEY,
    deploy::RATE,
    DETACH_VOLUME,
    flag(
        &["--yes"],
        "Confirm the plan and ask nothing; an open decision still stops the deployment",
    ),
    flag(
        &["--accept"],
        "Accept what a stopped deployment has named, this time only; may be repeated",
    )
    .takes("ENTRY"),
    flag(
        &["--skip-jobs"],
        "Roll out without running the jobs, such as migrations",
    ),
    flag(
        &["--keep-data"],
        "Do not refill a copy from its parent's latest backup",
    ),
    flag(&["--no-backup"], "Deploy without a backup before the release"),
    FORCE_RECREATE,
    DOWNGRADE,
    PLAN_JSON,
])
.positionals(&[PositionalArg {
    help: "The services for --pull and --force-recreate (default: all)",
    ..SERVICES
}]);

/// The built-in commands as they work with `--on`.
pub const WITH_ON: &[BuiltinCommand] = &[
    DEPLOY,
    super::secret::COMMAND,
    PS,
    super::top::REMOTE,
    super::top::REMOTE_STATS,
    logs::REMOTE,
    super::run::REMOTE,
    exec::REMOTE,
    super::cp::REMOTE,
    PORT_FORWARD,
    STOP,
    START,
    RESTART,
    RELEASES,
    ROLLBACK,
    CANCEL,
    backup::BACKUP,
    backup::BACKUPS,
    backup::RESTORE,
    SET_ASIDE,
];

/// Returns a usage error that lists the commands that work with `--on`.
pub fn unsupported(message: String) -> VaggaError {
    let names = Vec::from_iter(WITH_ON.iter().map(|builtin| builtin.name)).join(", ");
    VaggaError::new(message).with_exit(exit::USAGE).with_hint(format!(
        "--on works with {names} and the project's !Command entries"
    ))
}

/// Checks the global options of a command line, if it acts on an application.
pub fn check_options(
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
    builtin: Option<&BuiltinCommand>,
) -> Result<(), VaggaError> {
    let Some(application) = &globals.application else {
        return Ok(());
    };
    check_application_name(application, "vagga --on APP COMMAND")?;
    let local_options = [
        ENV,
        ENV_FILE,
        USE_ENV,
        ISOLATE_NETWORK,
        CONTAINERS_ONLY,
        RUN_MULTI,
    ];
    let is_deployment = builtin.is_some_and(|builtin| builtin.name == DEPLOY.name);
    let mut given = local_options.iter().filter(|option| parsed.has(option.key));
    if let Some(option) = given.find(|option| !is_deployment || option.key != ENV.key) {
        return Err(
            VaggaError::new(format!("{} cannot be used with --on", option.names[0]))
                .with_exit(exit::USAGE)
                .with_hint(format!(
                    "remove the option; production settings belong in {application}.deploy.yaml"
                )),
        );
    }
    if parsed.positionals.is_empty() {
        return Err(unsupported(format!("--on {application} needs a command")));
    }
    Ok(())
}

pub fn run_project_command(
    project: &VaggaProject,
    application: &str,
    name: &str,
    args: &[String],
) -> Result<u8, VaggaError> {
    match names::find(&project.config, name)? {
        (name, ProjectCommandConfig::Command(_)) => run_remotely(&project.root, application, name, args),
        (name, _) => Err(unsupported(format!(
            "{name} cannot be used with --on, because it is not a !Command"
        ))),
    }
}

/// Returns the applications that have a deploy file in the project.
pub fn project_applications(globals: &VaggaGlobalOptions) -> Result<Vec<String>, VaggaError> {
    Ok(deploy_file::application_names(&VaggaProject {
        root: project::root(globals)?,
        ..VaggaProject::default()
    }))
}

/// Returns the application that `deploy` means without `--on`.
pub fn only_application(globals: &VaggaGlobalOptions) -> Result<String, VaggaError> {
    let hint = match project_applications(globals)?.as_slice() {
        [only] => {
            common::report!("deploying to {only}, which has the project's only deploy file");
            return Ok(only.clone());
        }
        [] => "`verwalter apps` lists the applications, and `verwalter new APP` creates one".into(),
        names => format!("this project has deploy files for {}", names.join(", ")),
    };
    Err(
        VaggaError::new("no application is selected; write `vagga deploy --on APP`")
            .with_exit(exit::USAGE)
            .with_hint(hint),
    )
}

/// Writes the files of `-f` to the deploy file. Otherwise, a forgotten `-f` would deploy the development setup.
pub(super) fn record_compose_files(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    application: &str,
    is_dry_run: bool,
) -> Result<(), VaggaError> {
    if globals.compose_files.is_empty() {
        return Ok(());
    }
    let file = ApplicationDeployFile::load(project, application)?;
    let files = &project.compose.files;
    let setting = format!("compose: {{files: {files:?}}}");
    let mut text = file.text.clone().unwrap_or_default();
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text += &format!("{setting}\n");
    match &file.config.compose {
        Some(selection)
            if selection
                .files
                .iter()
                .map(|file| file.trim_start_matches("./"))
                .eq(files) =>
        {
            Ok(())
        }
        None if is_dry_run => Ok(()),
        None if file.parse(text.as_bytes()).is_ok() => {
            file.write(&text)?;
            common::report!("wrote `{setting}` to {}; later deployments need no -f", file.name);
            Ok(())
        }
        _ => Err(file
            .error(
                &["compose"],
                "-f selects other Compose files than the deploy file",
            )
            .with_hint(format!("remove -f, or set `{setting}` in {}", file.name))),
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
            .with_hint(format!("write `vagga {command} --on APP`"))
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
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let mut arguments = given_options(command, parsed);
    arguments.push(application(globals, command.name)?.into());
    arguments.extend_from_slice(&parsed.positionals);
    Err(VerwalterInvocation::new(&project::cluster_root(globals)?)?.exec_app(command.name, &arguments))
}

fn run_remotely(root: &Path, application: &str, command: &str, args: &[String]) -> Result<u8, VaggaError> {
    let arguments = [&[application.into(), command.into()], args].concat();
    Err(VerwalterInvocation::new(root)?.exec_app("run", &arguments))
}

fn deploy_application(globals: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let application = application(globals, DEPLOY.name)?;
    let may_be_copy =
        || project_applications(globals).is_ok_and(|names| names.iter().any(|name| name != application));
    // Only the deploy file of a copy's parent may name the project's Compose files.
    let project = match project::load_checked(globals) {
        Err(error) if !may_be_copy() => return Err(error),
        project => project,
    };
    let takes_services = parsed.has(PULL.key) || parsed.has(FORCE_RECREATE.key);
    if let Some(word) = parsed.positionals.first().filter(|_| !takes_services) {
        return Err(DEPLOY.usage_failure(&format!(
            "Unexpected argument {word}; a release has all services, and only --pull and --force-recreate take their names"
        )));
    }
    if parsed.has(PLAN_JSON.key) && !parsed.has(DRY_RUN.key) {
        return Err(VaggaError::new("--json requires --dry-run")
            .with_exit(exit::USAGE)
            .with_hint("add --dry-run, or remove --json"));
    }
    let root = match &project {
        Ok(project) => {
            ApplicationDeployFile::load(project, application)?;
            project.root.clone()
        }
        Err(_) => project::root(globals)?,
    };
    let described = VerwalterInvocation::new(&root).and_then(|verwalter| {
        let verwalter = verwalter.for_upload();
        Ok((verwalter.describe(application)?, verwalter))
    });
    let project = match described
        .as_ref()
        .ok()
        .and_then(|(deployed, _)| deployed.copy_of.clone())
    {
        Some(parent) => project::load_checked(&VaggaGlobalOptions {
            application: Some(parent),
            ..globals.clone()
        })?,
        None => project?,
    };
    let (deployed, verwalter) = described?;
    let file_owner = deployed.copy_of.as_deref().unwrap_or(application);
    record_compose_files(
        &project,
        globals,
        file_owner,
        parsed.has(DRY_RUN.key) || deployed.copy_of.is_some(),
    )?;
    let mut forwarded = parsed.clone();
    forwarded
        .options
        .retain(|(key, _)| ![PULL.key, FORCE_RECREATE.key, deploy::VARIABLE.key].contains(key));
    if globals.verbose {
        forwarded.options.push((VERBOSE.key, None));
    }
    let options = given_options(&DEPLOY, &forwarded)
        .into_iter()
        .map(Into::into)
        .collect();
    deploy::exit_code(release::deploy(
        &project,
        release::DeploymentTarget {
            name: application,
            deployed,
            recreated: parsed.has(FORCE_RECREATE.key).then_some(&parsed.positionals[..]),
        },
        globals.build_mode,
        parsed.has(PULL.key).then_some(&parsed.positionals[..]),
        &deploy::variables(globals, parsed)?,
        &verwalter,
        options,
    )?)
}
