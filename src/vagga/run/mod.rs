//! Running commands: environment, volumes, the first process of a container, signals, supervision.
//!
//! * [`decide`] says what a process will be, before anything is started: its environment, its volumes, its
//!   ids. The result is one value, a [`ProcessSpec`](decide::spec::ProcessSpec).
//! * [`make`] carries that out: what lies in the storage, the network, and in the new namespaces the root and
//!   the command.
//! * [`watch`] follows the processes until all have ended: signals, the terminal, groups, who is ready.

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

/// Arguments of one user command, already checked by the command line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Arguments {
    /// Words appended to the command line (empty when the command has `options`).
    pub words: Vec<String>,
    /// `VAGGAOPT_*` and `VAGGACLI_*` in order, when the command has `options`.
    pub variables: Vec<(String, String)>,
    /// `--only` of a supervise command.
    pub only: Vec<String>,
    /// `--exclude` of a supervise command.
    pub exclude: Vec<String>,
}

/// Runs one top-level command (`!Command` or `!Supervise`) whose containers are up to date.
/// Returns the status for the shell: the program's exit code, or 128 + signal. Prints the epilog.
pub fn command(
    project: &Project,
    globals: &Globals,
    name: &str,
    args: &Arguments,
    behind: &Behind<'_>,
) -> Result<u8, Failure> {
    attended(project, globals, name, args, behind, None)
}

/// Uses a group of [services](watch::background::is_services) that runs already, or starts it; its containers
/// are up to date. The services are ready then.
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

/// Runs a command; other commands that use its children come in through the `door`.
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

/// What the command and its children expect, the highest.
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

/// `vagga _run [-W] CONTAINER COMMAND [ARG…]` in a container that is up to date; `inside` other namespaces if
/// given.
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

/// A command without any keys but `container`, `run` and `write-mode`.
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
