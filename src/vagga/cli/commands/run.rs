//! The `vagga run` command, which runs a program in a container.

use std::io::IsTerminal;

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_deploy::plan::run_commands::{entrypoint_command_name, run_command_name};
use vagga_run::UpOptions;
use vagga_run::one_off::OneOffCommand;

use super::exec::{self, ENV, STREAMS, USER, WORK_DIR};
use super::run_options::{self, NAME, PUBLISH, SERVICE_PORTS, USE_ALIASES, VOLUME};
use super::{
    BuiltinCommand, BuiltinCommandHandler, CONTAINER, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, application, flag, names,
};
use crate::table::{BUILD, NO_BUILD, NO_IMAGE_DOWNLOAD, NO_VERSION_CHECK, PULL, REMOVE_ORPHANS, RUNNABLE};
use crate::{globals, one_off, run};

const WRITABLE: VaggaCliOptionSpec = flag(
    &["-W", "--writable", "--writeable"],
    "Use a writable copy of the container, which is discarded on exit",
)
.suggest_first(2);
const REMOVE: VaggaCliOptionSpec = flag(
    &["--rm"],
    "Do not keep the exit code for `ps -a`. The command's files are always removed",
)
.suggest_first(0);
const DETACH: VaggaCliOptionSpec = flag(
    &["-d", "--detach"],
    "Run in the background, and print the name for `logs`, `exec` and `stop`",
)
.suggest_first(0);
const SERVICE: VaggaCliOptionSpec = flag(
    &["--service"],
    "Prefer a service to a container of the same name, as `run` without the underscore does. The \
     options for the user, variables, mounts and network need a service",
)
.suggest_first(0);
const NO_DEPS: VaggaCliOptionSpec =
    flag(&["--no-deps"], "Do not start the service's dependencies").suggest_first(0);
const ENTRYPOINT: VaggaCliOptionSpec =
    flag(&["--entrypoint"], "Replace the entrypoint of the service's image")
        .takes("PROGRAM")
        .suggest_first(0);
const IGNORED: VaggaCliOptionSpec = flag(
    &["-q", "--quiet", "--quiet-pull", "--quiet-build"],
    "Accepted for Compose compatibility, without an effect",
)
.suggest_first(0);

const OPTIONS: &[VaggaCliOptionSpec] = &[
    NO_DEPS,
    ENV.suggest_first(0),
    ENTRYPOINT,
    USER.suggest_first(0),
    WORK_DIR.suggest_first(0),
    VOLUME,
    BUILD.suggest_first(0),
    WRITABLE,
    NO_IMAGE_DOWNLOAD,
    NO_BUILD,
    NO_VERSION_CHECK,
    REMOVE,
    IGNORED,
    SERVICE,
    STREAMS.suggest_first(0),
    REMOVE_ORPHANS.suggest_first(0),
    SERVICE_PORTS,
    PUBLISH,
    NAME,
    USE_ALIASES,
    DETACH,
    PULL.suggest_first(0),
];
/// The other options need a service.
const CONTAINER_OPTIONS: &[VaggaCliOptionSpec] = &[
    WRITABLE,
    NO_IMAGE_DOWNLOAD,
    NO_BUILD,
    NO_VERSION_CHECK,
    REMOVE,
    IGNORED,
    REMOVE_ORPHANS,
];
const LOCAL_OPTIONS: &[VaggaCliOptionSpec] = &[
    WRITABLE,
    NO_IMAGE_DOWNLOAD,
    NO_BUILD,
    NO_VERSION_CHECK,
    BUILD,
    VOLUME,
    SERVICE_PORTS,
    PUBLISH,
    NAME,
    USE_ALIASES,
    DETACH,
    PULL.suggest_first(0),
];

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "run",
    "Run a program in a new container, with the settings of a service if one is named",
    BuiltinCommandHandler::Project(run),
)
.examples(&[
    "vagga run app sh",
    "vagga run --writable app apt-get install strace",
    "vagga run --service web python3 manage.py migrate",
])
.flags(OPTIONS)
.positionals(RUN_POSITIONALS)
.stop_at_positional();

pub const REMOTE: BuiltinCommand = BuiltinCommand {
    about: "Run a program in a new container with the variables and volumes of a service",
    handler: BuiltinCommandHandler::Standalone(run_remotely),
    examples: &["vagga run --on shop web sh"],
    details: "\nThe options for builds, mounts, ports, host names and -d are refused with --on.\n",
    positionals: &[
        application::DEPLOYED_SERVICE,
        PositionalArg {
            help: "Program to run, which the entrypoint gets as its first argument; optional with --entrypoint",
            ..RUN_POSITIONALS[1]
        },
        POSITIONALS[2],
    ],
    ..COMMAND
};

/// The positional arguments of `run` and `run_in_netns`: a container, a program and its arguments.
pub const POSITIONALS: &[PositionalArg] = &[
    PositionalArg {
        completion: RUNNABLE,
        ..CONTAINER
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
];

const RUN_POSITIONALS: &[PositionalArg] = &[
    PositionalArg {
        help: "A service, whose dependencies start too, or a container",
        ..POSITIONALS[0]
    },
    PositionalArg {
        arity: PositionalArgArity::Optional,
        help: "Program to run; optional for a service",
        ..POSITIONALS[1]
    },
    POSITIONALS[2],
];

fn run(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let mut globals = globals::with_build_mode(globals, parsed);
    let writable = parsed.has(WRITABLE.key);
    let name = parsed.positional(0);
    if !project.config.containers.contains_key(name) {
        crate::compose_consent::refuse_left_out(project, name)?;
    }
    if parsed.has(SERVICE.key) || names::means_service(&project.config, &globals, name) {
        globals.no_prerequisites |= parsed.has(NO_DEPS.key);
        let usage = |message: String| COMMAND.usage_failure(&message);
        let service = one_off::find_service(project, name)?;
        let network = run_options::network(parsed).map_err(usage)?;
        let owner = AnonymousVolumeOwner::service(service.group_name, service.name);
        let stack = super::ProjectStorage::open(project)?.stack;
        let mounts = run_options::mounts(parsed, project, &stack, owner).map_err(usage)?;
        let command = OneOffCommand {
            entrypoint: parsed.last(ENTRYPOINT.key),
            argv: parsed.positionals_from(1),
            writable,
            overrides: exec::overrides(project, parsed),
            volumes: mounts.volumes,
            network,
            detaches: parsed.has(DETACH.key),
            keeps_record: !parsed.has(REMOVE.key),
        };
        let options = UpOptions {
            build: parsed.has(BUILD.key),
            pull: globals::pull_policy(parsed)?,
            remove_orphans: globals::removes_orphans(project, parsed.has(REMOVE_ORPHANS.key)),
            ..UpOptions::default()
        };
        return one_off::run(project, &globals, name, &command, mounts.external, options);
    }
    if globals.has_plain_name {
        names::check_container(&project.config, name)?;
    }
    if project.compose.services.contains_key(name) && std::io::stderr().is_terminal() {
        log::warn!(
            "using only the image of {name}; for its variables and volumes, run `vagga run --service {name}`"
        );
    }
    let mut service_options = OPTIONS
        .iter()
        .filter(|option| CONTAINER_OPTIONS.iter().all(|other| other.key != option.key));
    if let Some(option) = service_options.find(|option| parsed.has(option.key)) {
        return Err(COMMAND.usage_failure(&format!("Option {:?} requires --service", option.names)));
    }
    if parsed.positionals_from(1).is_empty() {
        return Err(COMMAND.usage_failure("Argument command is required"));
    }
    run::in_container(
        project,
        &globals,
        name,
        writable,
        parsed.positionals_from(1),
        None,
    )
}

fn run_remotely(globals: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    if let Some(option) = LOCAL_OPTIONS.iter().find(|option| parsed.has(option.key)) {
        return Err(REMOTE.usage_failure(&format!(
            "{} cannot be used with --on, because the release determines the image, the mounts and the network; \
             for files and ports, use `cp` and `port-forward`",
            option.names.join(", ")
        )));
    }
    let entrypoint = parsed.last(ENTRYPOINT.key).filter(|program| !program.is_empty());
    if entrypoint.is_none() && parsed.positionals_from(1).is_empty() {
        return Err(REMOTE.usage_failure("Argument command is required"));
    }
    let mut forwarded = parsed.clone();
    // The plain command has no entrypoint, so the replacement is simply its first word.
    forwarded.positionals = vec![match parsed.has(ENTRYPOINT.key) {
        true => run_command_name(parsed.positional(0)),
        false => entrypoint_command_name(parsed.positional(0)),
    }];
    forwarded.positionals.extend(entrypoint.map(String::from));
    forwarded
        .positionals
        .extend_from_slice(parsed.positionals_from(1));
    let options = common::cli::CliOptions::read(&mut forwarded).map_err(VaggaError::new)?;
    let options: common::application::command_line::RunOptions = options;
    application::forward("run", globals, options)
}
