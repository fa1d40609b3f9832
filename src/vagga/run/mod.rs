//! Runs user commands in containers.
//!
//! * [`planning`] computes the environment, volumes and IDs of a process before anything is started. The
//!   result is a `ProcessSpec`.
//! * [`setup`] executes that plan. It prepares the storage and the network, then builds the root file system
//!   and starts the command in new namespaces.
//! * [`supervision`] monitors the processes until all have exited. It handles signals, the terminal, service
//!   groups and readiness checks.

pub mod decide;
pub mod make;
pub mod running_groups;
mod shared;
pub mod watch;

use std::collections::BTreeMap;
use std::ffi::OsString;

use crate::cli::output::print_in_colour;

use super::config::command::{CommandInfo, Common, Pid1Mode, Restart, Run, WriteMode};
use super::config::{MainCommand, Project, SuperviseInfo};
use super::failure::Failure;
use super::options::Globals;
use super::storage::Storage;

use decide::inotify;
use decide::spec::{check_external_volumes, Context};
use make::place::Inside;
use shared::Claim;
use watch::background::{self, Begun, Behind};
use watch::door::Door;
use watch::{single, supervise};

/// The parsed and validated command-line arguments of a user command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Arguments {
    /// Arguments appended to the command line. Empty if the command defines `options`.
    pub words: Vec<String>,
    /// The `VAGGAOPT_*` and `VAGGACLI_*` environment variables, in order. Only set if the command defines
    /// `options`.
    pub variables: Vec<(String, String)>,
    /// The values of `--only` for a `!Supervise` command.
    pub only: Vec<String>,
    /// The values of `--exclude` for a `!Supervise` command.
    pub exclude: Vec<String>,
}

/// Runs a top-level command (`!Command` or `!Supervise`) and prints its epilog. The command's containers must
/// be up to date.
///
/// Returns the program's exit code, or 128 plus the signal number.
pub fn command(
    project: &Project,
    globals: &Globals,
    name: &str,
    args: &Arguments,
    behind: &Behind<'_>,
) -> Result<u8, Failure> {
    attended(project, globals, name, args, behind, None)
}

/// Starts a service group as a prerequisite, or joins it if it is already running, and waits until its
/// services are ready. The group's containers must be up to date.
pub fn services(
    project: &Project,
    globals: &Globals,
    (name, info): (&str, &SuperviseInfo),
    args: &Arguments,
    behind: &Behind<'_>,
) -> Result<Begun, Failure> {
    let wanted = shared::group(
        project,
        &Storage::open(project)?,
        globals,
        (name, info),
        args,
        behind,
    )?;
    let claim = match shared::use_or_claim(project, wanted)? {
        Claim::Used(begun) => return Ok(begun),
        Claim::Free(claim) => claim,
    };
    background::start(name, claim, behind, &mut |door| {
        let behind = Behind {
            services: &[],
            ..*behind
        };
        attended(project, globals, name, args, &behind, Some(door))
    })
}

/// Runs a command. Other commands that depend on its services connect through `control_socket`.
fn attended(
    project: &Project,
    globals: &Globals,
    name: &str,
    args: &Arguments,
    behind: &Behind<'_>,
    door: Option<Door>,
) -> Result<u8, Failure> {
    let command = project
        .config
        .commands
        .get(name)
        .ok_or_else(|| Failure::new(format!("unknown command {name:?}")))?;
    let common = command.common();
    if let Some(limit) = inotify_limit(command) {
        inotify::check(limit, project.settings.auto_apply_sysctl);
    }
    let storage = Storage::open(project)?;
    let caller: Vec<(OsString, OsString)> = std::env::vars_os().collect();
    let context = Context {
        project,
        storage: &storage,
        globals,
        caller: &caller,
        command: Some(name),
        service: None,
        lookup: None,
    };
    check_external_volumes(project)?;
    let mention = || shared::mention(&storage, project, name);
    let code = match command {
        MainCommand::Command(info) => {
            let process = context.process(info, &args.words, &args.variables)?;
            single::run(process, common, behind, mention)?
        }
        MainCommand::Supervise(info) => {
            let door = match door {
                Some(door) => Some(door),
                None => shared::announce(
                    project,
                    shared::group(project, &storage, globals, (name, info), args, behind)?,
                )?,
            };
            supervise::run(&context, name, info, args, behind, door)?
        }
        MainCommand::CapsuleCommand(info) => {
            let process = context.capsule(info, &args.words, &args.variables)?;
            single::run(process, common, behind, mention)?
        }
    };
    if let (0, Some(epilog)) = (code, &common.epilog) {
        // A closed pipe is not an error.
        let _ = print_in_colour(epilog);
    }
    Ok(code)
}

/// Returns the highest `expect-inotify-limit` of the command and its services.
fn inotify_limit(command: &MainCommand) -> Option<u64> {
    let children = match command {
        MainCommand::Supervise(group) => Some(group.children.values()),
        _ => None,
    };
    let limits = children
        .into_iter()
        .flatten()
        .map(|c| c.info().common.expect_inotify_limit);
    limits
        .chain([command.common().expect_inotify_limit])
        .flatten()
        .max()
}

/// Implements `vagga _run [-W] CONTAINER COMMAND [ARG…]`. The container must be up to date. If
/// `target_network` is given, the command joins those namespaces.
pub fn in_container(
    (project, storage): (&Project, &Storage),
    globals: &Globals,
    container: &str,
    writable: bool,
    argv: &[String],
    inside: Option<&Inside>,
) -> Result<u8, Failure> {
    let caller: Vec<(OsString, OsString)> = std::env::vars_os().collect();
    let context = Context {
        project,
        storage,
        globals,
        caller: &caller,
        command: None,
        service: None,
        lookup: inside.and_then(|i| i.lookup.as_ref()),
    };
    check_external_volumes(project)?;
    let info = anonymous(container, writable, argv);
    let process = context.process(&info, &[], &[])?;
    let behind = Behind {
        services: &[],
        place: inside.map(|i| &i.place),
    };
    single::run(process, &info.common, &behind, || None)
}

/// Builds a command definition that sets only `container`, `run` and `write-mode`.
fn anonymous(container: &str, writable: bool, argv: &[String]) -> CommandInfo {
    CommandInfo {
        common: Common::default(),
        container: container.to_string(),
        run: Run::Command(argv.to_vec()),
        work_dir: None,
        accepts_arguments: None,
        environ: BTreeMap::new(),
        volumes: BTreeMap::new(),
        write_mode: match writable {
            true => WriteMode::transient_hard_link_copy,
            false => WriteMode::read_only,
        },
        user_id: 0,
        external_user_id: None,
        group_id: 0,
        supplementary_gids: Vec::new(),
        pid1mode: Pid1Mode::wait,
        network: None,
        after: Vec::new(),
        ready: None,
        job: false,
        restart: Restart::never,
    }
}
