//! Runs a single command. Also contains the banner and cleanup code that is shared with service groups.

use std::time::{Duration, Instant};

use crate::vagga::config::command::Common;
use crate::vagga::failure::Failure;
use crate::vagga::run::decide::environ::LOOPBACK;
use crate::vagga::run::decide::spec::ProcessSpec;
use crate::vagga::run::make::persistent::Filling;
use crate::vagga::run::make::place;

use super::background::Behind;
use super::door::Door;
use super::group::{Group, Policy, Rules};
use super::launcher::{Launcher, Roster};

/// Runs `process` and returns its exit code. `register` is called after the start, and returns the control
/// socket through which other terminals reach the command.
pub fn run(
    mut process: ProcessSpec,
    common: &Common,
    behind: &Behind<'_>,
    mention: impl FnOnce() -> Option<Door>,
) -> Result<u8, Failure> {
    let mut launcher = Launcher::new(None, None)?;
    launcher.set_needed(behind.services);
    // When joining the network of a prerequisite, do not create another one.
    process.isolate &= behind.place.is_none();
    if !behind.services.is_empty() {
        process.environ.reach_directly(&LOOPBACK);
    }
    let mut group = Group::new(Policy::Single);
    group.add("command", Rules::default());
    launcher.lend_terminal(&process, &mut group);
    let mut running = Some(match behind.place {
        Some(place) => place::start(place, &launcher, &process)?,
        None => launcher.start(&process)?,
    });
    // Close our copy of the socket, now that the command has inherited it.
    process.socket = None;
    set_banner(&mut launcher, common);
    launcher.set_door(mention());
    let mut starter = |_: &Launcher, _: usize| {
        let again =
            || Failure::new("internal error: the command has already been started; please report this bug");
        running.take().ok_or_else(again)
    };
    let result = launcher.attend(&mut group, &mut Roster::new(1, &mut starter));
    finish(&launcher, vec![process], result)
}

/// Schedules the command's banner, which is printed `banner-delay` seconds from now.
pub fn set_banner(launcher: &mut Launcher, common: &Common) {
    if let Some(text) = &common.banner {
        let delay = Duration::from_secs(common.banner_delay.unwrap_or(0).into());
        launcher.add_banner(Instant::now() + delay, text.clone());
    }
}

/// Cleans up after all processes have exited. Removes transient roots, and commits initialized volumes if the
/// command succeeded.
///
/// A fatal signal is returned as an exit code rather than raised, so that the caller can also stop the
/// prerequisite services.
pub fn finish(
    launcher: &Launcher,
    processes: Vec<ProcessSpec>,
    result: Result<u8, Failure>,
) -> Result<u8, Failure> {
    let mut fillings = Vec::new();
    for process in processes {
        // Dropping the rest of `process` removes its transient root.
        fillings.extend(process.fillings);
    }
    if let Some(signal) = launcher.fatal() {
        return Ok(128 + signal as u8);
    }
    let code = result?;
    if code == 0 {
        fillings.into_iter().try_for_each(Filling::commit)?;
    }
    Ok(code)
}
