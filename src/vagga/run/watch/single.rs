//! One process from its start to its end, and what every run does around its processes.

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

/// Runs one process to its end. Other terminals ask for it at the door that `mention` gives, once it has begun.
pub fn run(
    mut process: ProcessSpec,
    common: &Common,
    behind: &Behind<'_>,
    mention: impl FnOnce() -> Option<Door>,
) -> Result<u8, Failure> {
    let mut launcher = Launcher::new(None, None)?;
    launcher.set_needed(behind.services);
    // A network that others are in is up already.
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
    // The command has its own copy.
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

/// Shows the banner when the processes have been started.
pub fn set_banner(launcher: &mut Launcher, common: &Common) {
    if let Some(text) = &common.banner {
        let delay = Duration::from_secs(common.banner_delay.unwrap_or(0).into());
        launcher.add_banner(Instant::now() + delay, text.clone());
    }
}

/// After the end: volumes that were filled come into being, private copies go. A signal that was to end vagga
/// is the result, so that the services behind the command can end, too.
pub fn finish(
    launcher: &Launcher,
    processes: Vec<ProcessSpec>,
    result: Result<u8, Failure>,
) -> Result<u8, Failure> {
    let mut fillings = Vec::new();
    for process in processes {
        // Dropping the rest removes private copies.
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
