//! Runs user commands in containers.
//!
//! * [`planning`] computes the environment, volumes and IDs of a process before anything is started. The
//!   result is a `VaggaProcessSpec`.
//! * [`setup`] executes that plan. It prepares the storage and the network, then builds the root file system
//!   and starts the command in new namespaces.
//! * [`supervision`] monitors the processes until all have exited. It handles signals, the terminal, service
//!   groups and readiness checks.

pub mod attach;
pub mod dependents;
mod detach;
pub mod keep_running;
pub mod network;
pub mod one_off;
mod outdated_volumes;
pub mod planning;
mod previous_settings;
mod reconcile;
pub mod removal;
pub mod running_groups;
pub mod session;
pub mod setup;
pub mod shared_data;
mod sharing;
mod start_progress;
pub mod stopped_service;
pub mod supervision;
pub mod up_options;
pub mod user_groups;
pub mod watch;

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use common::cli::output::print_colored;
use common::service::{CommandScriptOrArgv, RootfsWriteMode, ServiceSpec};

use planning::conflicts::ServiceGroupRecord;
use planning::inotify;
use planning::spec::{InvocationWideSettings, check_external_volumes};
use setup::spawner::NetworkToJoin;
use sharing::JoinOrStartGroup;
use supervision::background::{self, BackgroundServicesStartResult, PrerequisiteServices};
use supervision::control_socket::ServiceGroupControlSocket;
use supervision::{single, supervise};
pub use up_options::{ImagePullPolicy, UpOptions};
use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::{ProjectCommandConfig, ServiceGroupConfig, VaggaProject};
use vagga_project::storage::ProjectStorage;

/// The parsed and validated command-line arguments of a user command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserCommandArguments {
    /// Arguments appended to the command line. Empty if the command defines `options`.
    pub positional: Vec<String>,
    /// The `VAGGAOPT_*` and `VAGGACLI_*` environment variables, in order. Only set if the command defines
    /// `options`.
    pub variables: Vec<(String, String)>,
    /// The values of `--only` for a `!Supervise` command.
    pub only: Vec<String>,
    /// The values of `--exclude` for a `!Supervise` command.
    pub exclude: Vec<String>,
    /// Whether a `keep-running` group runs in the background.
    pub detach: bool,
    /// Whether vagga waits until the services of a detached group are ready.
    pub wait: bool,
    pub up: UpOptions,
}

impl UserCommandArguments {
    /// Returns the arguments of `up --detach` with the services `named`.
    pub fn detached(named: Vec<String>) -> UserCommandArguments {
        UserCommandArguments {
            detach: true,
            up: UpOptions {
                named,
                ..UpOptions::default()
            },
            ..UserCommandArguments::default()
        }
    }
}

/// Runs a top-level command (`!Command` or `!Supervise`) and then prints the text of its `epilog` key. The
/// command's containers must be up to date.
///
/// Returns the program's exit code, or 128 plus the signal number.
pub fn run_command(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    name: &str,
    args: &UserCommandArguments,
    prerequisites: &PrerequisiteServices<'_>,
) -> Result<u8, VaggaError> {
    match project.config.commands.get(name) {
        Some(ProjectCommandConfig::Supervise(info)) if info.keeps_running() => {
            keep_running::run(project, globals, name, args, prerequisites, None)
        }
        _ => run_with_control_socket(project, globals, name, args, prerequisites, None),
    }
}

/// Starts a service group as a prerequisite of another command, or reuses the group if it is already running.
/// Waits until its services are ready. The group's containers must be up to date.
pub fn start_or_join_services(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    (name, info): (&str, &ServiceGroupConfig),
    args: &UserCommandArguments,
    prerequisites: &PrerequisiteServices<'_>,
) -> Result<BackgroundServicesStartResult, VaggaError> {
    let mut args = args.clone();
    let services = info.children.keys();
    args.exclude.extend(
        services
            .filter(|service| project.has_no_replicas(name, service))
            .cloned(),
    );
    let args = &args;
    let requested = sharing::group_record(
        project,
        &ProjectStorage::open(project)?,
        globals,
        (name, info),
        args,
        prerequisites,
    )?;
    let claim = match sharing::join_or_claim(project, requested)? {
        JoinOrStartGroup::Joined(outcome) => return Ok(outcome),
        JoinOrStartGroup::MayStart(claim) => claim,
    };
    background::start(name, claim, prerequisites, &mut |control_socket| {
        let prerequisites = PrerequisiteServices {
            services: &[],
            ..*prerequisites
        };
        run_with_control_socket(project, globals, name, args, &prerequisites, Some(control_socket))
    })
}

/// Runs a project command. If the command is a service group, other commands that depend on its services
/// connect through `control_socket`.
fn run_with_control_socket(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    name: &str,
    args: &UserCommandArguments,
    prerequisites: &PrerequisiteServices<'_>,
    control_socket: Option<ServiceGroupControlSocket>,
) -> Result<u8, VaggaError> {
    let command = project.config.commands.get(name).ok_or_else(|| {
        VaggaError::new(format!(
            "unknown command {name:?}; `vagga list` shows the commands"
        ))
    })?;
    let common = command.common();
    if let Some(limit) = inotify_limit(command) {
        inotify::check(limit, project.settings.auto_apply_sysctl);
    }
    let storage = ProjectStorage::open(project)?;
    let caller_env: Vec<(OsString, OsString)> = std::env::vars_os().collect();
    let context = InvocationWideSettings {
        project,
        storage: &storage,
        globals,
        caller_env: &caller_env,
        command: Some(name),
        service: None,
        name_resolution: None,
        one_off_volumes: None,
    };
    check_external_volumes(project)?;
    let register = || {
        sharing::register_command(
            &storage,
            project,
            ServiceGroupRecord::new(project, name, false, &[]),
        )
    };
    let code = match command {
        ProjectCommandConfig::Command(info) => {
            let process = context.plan_process(info, &args.positional, &args.variables)?;
            single::run(process, common, prerequisites, register)?
        }
        ProjectCommandConfig::Supervise(info) => {
            let control_socket = match control_socket {
                Some(control_socket) => Some(control_socket),
                // The registration of a `keep-running` group has already been attempted.
                None if info.keeps_running() => None,
                None => sharing::register_group(
                    project,
                    sharing::group_record(project, &storage, globals, (name, info), args, prerequisites)?,
                )?,
            };
            supervise::run(&context, name, info, args, prerequisites, control_socket)?
        }
        ProjectCommandConfig::CapsuleCommand(info) => {
            let process = context.plan_capsule(info, &args.positional, &args.variables)?;
            single::run(process, common, prerequisites, register)?
        }
    };
    if let (0, Some(epilog)) = (code, &common.epilog) {
        // A closed pipe is not an error.
        let _ = print_colored(epilog);
    }
    Ok(code)
}

/// Returns the highest `expect-inotify-limit` of the command and its services.
fn inotify_limit(command: &ProjectCommandConfig) -> Option<u64> {
    let specs = command.specs().into_iter();
    specs
        .map(|(_, spec)| spec.common.expect_inotify_limit)
        .chain([command.common().expect_inotify_limit])
        .flatten()
        .max()
}

/// Implements `vagga run [-W] CONTAINER COMMAND [ARG…]`. The container must be up to date. If
/// `target_network` is given, the command joins those namespaces.
pub fn run_in_container(
    (project, storage): (&VaggaProject, &ProjectStorage),
    globals: &VaggaGlobalOptions,
    container: &str,
    writable: bool,
    argv: &[String],
    target_network: Option<&NetworkToJoin>,
) -> Result<u8, VaggaError> {
    let caller_env: Vec<(OsString, OsString)> = std::env::vars_os().collect();
    let context = InvocationWideSettings {
        one_off_volumes: None,
        project,
        storage,
        globals,
        caller_env: &caller_env,
        command: None,
        service: None,
        name_resolution: target_network.and_then(|i| i.name_resolution.as_ref()),
    };
    check_external_volumes(project)?;
    let info = ad_hoc_command(container, writable, argv);
    let process = context.plan_process(&info, &[], &[])?;
    let prerequisites = PrerequisiteServices {
        services: &[],
        network: target_network.map(|i| &i.namespaces),
    };
    single::run(process, &info.common, &prerequisites, || None)
}

/// Builds a command definition that sets only `container`, `run` and `write-mode`.
fn ad_hoc_command(container: &str, writable: bool, argv: &[String]) -> ServiceSpec {
    ServiceSpec {
        container: container.to_string(),
        run: CommandScriptOrArgv::Command(argv.to_vec()),
        write_mode: if writable {
            RootfsWriteMode::transient_hard_link_copy
        } else {
            RootfsWriteMode::read_only
        },
        ..ServiceSpec::default()
    }
}

/// Returns the device and inode numbers of `path`.
fn inode_of(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|file| (file.dev(), file.ino()))
}
