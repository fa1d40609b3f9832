//! The commands that act on a deployed application, which `--on APP` selects. Except for `deploy` and
//! `secret`, they replace vagga with `verwalter app`, and need no project.

use std::collections::BTreeMap;

use common::application::command_line::{
    BackupOptions, BackupsOptions, CancelOptions, ListOptions, LogsOptions, PortForwardOptions,
    RestartOptions, RollbackOptions, RunOptions, SetAsideOptions, StopOrStartOptions, TopOptions,
};
use common::cli::{ToArgs, flag, options};
use common::config::write::flow;
use serde_json::json;
use vagga_base::failure::exit;
use vagga_deploy::deploy_file::{self, ApplicationDeployFile};
use vagga_deploy::release::{self, DeployOptions};
use vagga_deploy::verwalter::VerwalterInvocation;
use vagga_project::config::ProjectCommandConfig;

use super::{
    BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, deploy, exec, names, restore, top,
};
use crate::project;

/// Declares a command that runs the subcommand of `verwalter app` with the same name and options.
macro_rules! forwarded {
    ($name:literal, $options:ty, $about:literal) => {
        BuiltinCommand::new::<$options>(
            $name,
            $about,
            &Handler::Standalone(|globals, options| forward($name, globals, options)),
        )
        .overridable()
    };
}

const PS: BuiltinCommand = forwarded!(
    "ps",
    ListOptions,
    "List the services and jobs of an application with their state"
)
.examples(&["vagga ps --on shop"]);

const TOP: BuiltinCommand = forwarded!("top", TopOptions, "Show an application's requests and pages, and the CPU usage, memory, OOM kills and waits of its instances")
    .examples(&["vagga top --on shop", "vagga top --on shop --since 30d", "vagga top --on shop --json worker"])
    .details(top::COMMAND.details)
    .uncommon();

const STATS: BuiltinCommand = BuiltinCommand {
    name: top::STATS.name,
    examples: &["vagga stats --on shop --no-stream"],
    ..TOP
};

options! {
    struct RemoteLogsOptions {
        logs: LogsOptions,
        /// Do not color the prefixes
        _no_color: bool = flag(&["--no-color"]),
    }
}

const LOGS: BuiltinCommand = BuiltinCommand::new(
    "logs",
    "Show the output of an application's instances on all nodes",
    // verwalter never colors its prefixes.
    &Handler::Standalone(|globals, options: RemoteLogsOptions| forward("logs", globals, options.logs)),
)
.examples(&[
    "vagga logs --on shop -f web",
    "vagga logs --on shop --since 2h worker",
    "vagga logs --on shop --since 2d --until 1d web @requests",
    "vagga logs --on shop --no-log-prefix web | jq .",
])
.details("\n--tail defaults to 100, or to all with --since. Without NAME, it is a total.\n")
.uncommon()
.overridable();

pub const PORT_FORWARD: BuiltinCommand = forwarded!(
    "port-forward",
    PortForwardOptions,
    "Connect a local port to a service of an application (needs --on)"
)
.examples(&["vagga port-forward --on shop db 15432:5432"]);

const STOP: BuiltinCommand = forwarded!(
    "stop",
    StopOrStartOptions,
    "Stop services, and keep their secrets, volumes and addresses"
)
.examples(&["vagga stop --on shop worker"]);

pub const START: BuiltinCommand = forwarded!(
    "start",
    StopOrStartOptions,
    "Start the stopped services of an application (needs --on)"
)
.examples(&["vagga start --on shop worker"]);

const RESTART: BuiltinCommand = forwarded!(
    "restart",
    RestartOptions,
    "Restart an application's instances with a rolling update"
)
.examples(&["vagga restart --on shop web"]);

pub const RELEASES: BuiltinCommand = forwarded!(
    "releases",
    ListOptions,
    "List the releases of an application (needs --on)"
)
.examples(&["vagga releases --on shop"])
.uncommon();

pub const ROLLBACK: BuiltinCommand = forwarded!(
    "rollback",
    RollbackOptions,
    "Roll an application back to an earlier release (needs --on)"
)
.examples(&["vagga rollback --on shop", "vagga rollback --on shop v11"])
.uncommon();

pub const CANCEL: BuiltinCommand = forwarded!(
    "cancel",
    CancelOptions,
    "Cancel the release in progress, or stop a running job (needs --on)"
)
.examples(&["vagga cancel --on shop", "vagga cancel --on shop report"]);

pub const BACKUP: BuiltinCommand = forwarded!(
    "backup",
    BackupOptions,
    "Back up the volumes of an application (needs --on)"
)
.examples(&["vagga backup --on shop"])
.uncommon();

pub const BACKUPS: BuiltinCommand = forwarded!(
    "backups",
    BackupsOptions,
    "List the backups of an application (needs --on)"
)
.examples(&[
    "vagga backups --on shop",
    "vagga backups --on shop --download uploads/logo.png > logo.png",
])
.uncommon();

pub const SET_ASIDE: BuiltinCommand = forwarded!(
    "set-aside",
    SetAsideOptions,
    "Download or delete the files of a replaced instance (needs --on)"
)
.examples(&["vagga set-aside --on shop web.5e0c81d2 > files.tar"]);

pub const DEPLOY: BuiltinCommand = BuiltinCommand::new(
    "deploy",
    "Deploy the project's services to the application that --on names, and wait for the rollout. \
     Without --on, the project's only deploy file selects the application",
    &Handler::Standalone(deploy_application),
)
.examples(&[
    "vagga deploy --on shop",
    "vagga deploy --on shop --pull db",
    "vagga deploy --on shop -E TAG=v2",
])
.details(include_str!("deploy_help.txt"));

/// The built-in commands as they work with `--on`.
pub const WITH_ON: &[BuiltinCommand] = &[
    DEPLOY,
    super::secret::COMMAND,
    PS,
    TOP,
    STATS,
    LOGS,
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
    BACKUP,
    BACKUPS,
    restore::COMMAND,
    SET_ASIDE,
];

/// Returns a usage error that lists the commands that work with `--on`.
pub fn unsupported(message: String) -> VaggaError {
    let names = Vec::from_iter(WITH_ON.iter().map(|builtin| builtin.name)).join(", ");
    VaggaError::new(message).with_exit(exit::USAGE).with_hint(format!(
        "--on works with {names} and the project's !Command entries"
    ))
}

pub fn run_project_command(
    project: &VaggaProject,
    application: &str,
    name: &str,
    args: &[String],
) -> Result<u8, VaggaError> {
    match names::find(&project.config, name)? {
        (name, ProjectCommandConfig::Command(_)) => {
            let options = RunOptions {
                overrides: Default::default(),
                command: name.into(),
                arguments: args.into(),
            };
            Err(VerwalterInvocation::new(&project.root)?.exec_app("run", application, options))
        }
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
    let setting = format!("compose: {}", flow(&json!({ "files": files })));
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
pub fn check_application_name(name: &str, usage: &str) -> Result<(), VaggaError> {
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

/// Replaces vagga with `verwalter app COMMAND`.
pub(super) fn forward(
    command: &str,
    globals: &VaggaGlobalOptions,
    options: impl ToArgs,
) -> Result<u8, VaggaError> {
    let application = application(globals, command)?;
    Err(VerwalterInvocation::new(&project::cluster_root(globals)?)?.exec_app(command, application, options))
}

/// Returns the values of `-E`, which may precede or follow the command's name.
fn variables(
    globals: &VaggaGlobalOptions,
    options: &DeployOptions,
) -> Result<BTreeMap<String, String>, VaggaError> {
    let given = globals.environ.iter().chain(&options.environ);
    let variables = given.map(|(name, value)| match value {
        Some(value) if !name.is_empty() => Ok((name.clone(), value.clone())),
        _ => Err(DEPLOY.usage_failure(&format!("-E {name}: expected NAME=VALUE"))),
    });
    variables.collect()
}

fn deploy_application(globals: &VaggaGlobalOptions, mut options: DeployOptions) -> Result<u8, VaggaError> {
    let application = application(globals, DEPLOY.name)?;
    let may_be_copy =
        || project_applications(globals).is_ok_and(|names| names.iter().any(|name| name != application));
    // Only the deploy file of a copy's parent may name the project's Compose files.
    let project = match project::load_checked(globals) {
        Err(error) if !may_be_copy() => return Err(error),
        project => project,
    };
    let takes_services = options.pull || options.force_recreate;
    if let Some(word) = options.services.first().filter(|_| !takes_services) {
        return Err(DEPLOY.usage_failure(&format!(
            "Unexpected argument {word}; a release has all services, and only --pull and --force-recreate take their names"
        )));
    }
    if options.json && !options.dry_run {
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
        options.dry_run || deployed.copy_of.is_some(),
    )?;
    options.verbose |= globals.verbose;
    let variables = variables(globals, &options)?;
    let status = release::deploy(
        &project,
        application,
        deployed,
        globals.build_mode,
        &variables,
        &verwalter,
        &options,
    );
    deploy::exit_code(status?)
}
