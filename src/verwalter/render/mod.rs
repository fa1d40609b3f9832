//! The `verwalter_render` command, which renders the templates of one role and runs the commands in its
//! render files.
//!
//! The `input` module reads variables and arguments, `prepare` validates templates and render files, and
//! `run` applies the changes to the node. A failure before `run` leaves the node unchanged, which the exit
//! code indicates (see [`exit`]).

mod commands;
pub mod exit;
mod expand;
pub mod flags;
mod input;
mod prepare;
mod process;
mod recipe;
pub mod report;
mod run;

use std::collections::BTreeMap;
use std::env;
use std::fs::File;
use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use self::flags::{Opt, TOOL};
use self::input::Input;
use self::process::Runner;
use self::run::Session;
use super::logs::external::Folders;
use super::logs::{Logs, Stream};
use crate::cli::output::complain;
use crate::cli::Parsed;
use crate::sys::fs::{lock_file, Lock, Scratch};

/// The renderer's version, in the format of the `verwalter_version` template variable.
pub const VERSION: &str = concat!("v", env!("CARGO_PKG_VERSION"));
/// The template variable that lists the role's `once` daemons on this node.
pub const ONCE_DAEMONS: &str = "once_daemons";
/// The maximum time to wait for another process to finish rendering the same role.
const QUEUE: Duration = Duration::from_secs(60);

/// A fatal error of `verwalter_render`, with the exit code that reports it.
#[derive(Debug)]
pub struct Refusal {
    code: i32,
    message: String,
}

fn refuse<T>(code: i32, message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal {
        code,
        message: message.into(),
    })
}

/// Runs `verwalter_render` and returns its exit code.
pub fn main() -> i32 {
    TOOL.run(|parsed| -> Result<i32, String> {
        Ok(match render(&parsed) {
            Ok(()) => 0,
            Err(refusal) => {
                complain(&format!("Fatal error: {}\n", refusal.message));
                refusal.code
            }
        })
    })
}

fn render(parsed: &Parsed<Opt>) -> Result<(), Refusal> {
    let input = Input::read(parsed)?;
    let folders = match input.is_check {
        true => Folders::default(),
        false => Folders::load(&input.config).or_else(|e| refuse(exit::ARGUMENTS, e))?,
    };
    let runner = Runner::new(input.limit).or_else(|e| refuse(exit::ARGUMENTS, format!("signals: {e}")))?;
    let temporary = env::temp_dir();
    let scratch = match input.dry_run {
        true => None,
        false => Some(
            Scratch::new(&temporary, "verwalter")
                .or_else(|e| refuse(exit::ARGUMENTS, format!("{}: {e}", temporary.display())))?,
        ),
    };
    let place = scratch
        .as_ref()
        .map_or(Path::new("/tmp/verwalter"), Scratch::path);
    let jobs = prepare::prepare(&input.folder, &input.variables, &input.role, input.removes, place)
        .or_else(|e| refuse(exit::TEMPLATES, e))?;
    let logs = match input.dry_run {
        true => Ok(Logs::stdout()),
        // The daemon passes `--report`. Its log directory existed at startup, so a missing directory is not
        // fatal here.
        false if parsed.has(Opt::Report) => Ok(Logs::open(&input.logs).unwrap_or_else(|e| {
            run::lost(&e);
            Logs::lost()
        })),
        false => Logs::open(&input.logs),
    };
    let fail = |e: io::Error| Refusal {
        code: exit::LOGS,
        message: format!("{}: {e}", input.logs.display()),
    };
    let logs = logs.map_err(fail)?;
    // A logging failure must never prevent the role from being applied.
    let stream = Stream::Role(input.role.clone());
    let text = logs.join(&stream).or_else(|e| {
        run::lost(&e);
        Logs::lost().join(&stream)
    });
    let text = text.map_err(fail)?;
    let _lock = match input.dry_run {
        true => None,
        false => Some(queue(&logs, &input)?),
    };
    let mut session = Session {
        input: &input,
        logs: &logs,
        text,
        folders,
        runner,
        output: String::new(),
        written: Vec::new(),
        before: BTreeMap::new(),
        is_in_condition: false,
    };
    session.write(&jobs)?;
    session.run(&jobs)?;
    if parsed.has(Opt::Report) && !input.dry_run {
        // The role is applied; without the report, later changes of its files go unnoticed.
        report::print(session.written).unwrap_or_else(|e| {
            complain(&format!(
                "warning: cannot print the report: {e}; the role was applied, but later changes to its \
                 files will not be detected until you apply it again with `verwalter render ROLE`\n"
            ))
        });
    }
    Ok(())
}

/// Acquires the lock that serializes renders of a role across processes.
///
/// If there is no log directory, the template directory is locked instead. That lock serializes all roles
/// with the same templates.
fn queue(logs: &Logs, input: &Input) -> Result<Lock, Refusal> {
    let role = &input.role;
    let hold = || {
        logs.hold(role)
            .or_else(|_| lock_file(File::open(&input.folder)?, true))
    };
    let end = Instant::now() + QUEUE;
    loop {
        match hold() {
            Ok(None) if Instant::now() < end => thread::sleep(Duration::from_millis(100)),
            Ok(None) => {
                let text = format!(
                    "timed out after {QUEUE:?} waiting for another process to finish rendering \
                         role {role:?}; try again when that process has exited"
                );
                return refuse(exit::ARGUMENTS, text);
            }
            Ok(Some(held)) => return Ok(held),
            Err(e) => {
                return refuse(
                    exit::LOGS,
                    format!(
                        "cannot lock role {role:?}: {e}; check that its template directory {} is readable",
                        input.folder.display()
                    ),
                )
            }
        }
    }
}
