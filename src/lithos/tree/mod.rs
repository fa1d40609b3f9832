//! `lithos_tree`, the supervisor of all containers on a node.
//!
//! The state machine in `lifecycle` makes all decisions, and the other modules execute them. Code in this
//! module must not panic. Invalid input, whether a configuration file, a container record or a message, must
//! never stop a container that should be running.

pub mod configuration;
pub mod containers;
mod control;
mod dry_run;
pub mod lifecycle;
mod metrics;
pub(super) mod options;
mod output_logs;
mod supervisor;
pub mod takeover;

use configuration::read::Alternates;
pub use dry_run::Preview;
pub use lifecycle::{Behind, Verdict};
use options::{Opt, TOOL};
use supervisor::Supervisor;

use std::ffi::CStr;
use std::path::Path;

use crate::cli::output::complain;
use crate::cli::Parsed;
use crate::daemon::program;
use crate::lithos::init;
use crate::lithos::knot::make::inherited;

/// The process name of forked helper processes, which distinguishes them from a real `lithos_tree`.
const HELPER: &CStr = c"lithos_helper";

/// Runs `lithos_tree` and returns its exit code.
pub fn main() -> i32 {
    if let Err(e) = crate::sys::start::begin() {
        complain(&format!(
            "Fatal error: cannot set up stdin, stdout and stderr: {e}; check that /dev/null exists\n"
        ));
        return 1;
    }
    inherited::replace();
    inherited::replace_schedule();
    let parsed = match TOOL.start() {
        Ok(parsed) => parsed,
        Err(code) => return code,
    };
    if parsed.has(Opt::DryRun) {
        return preview(&parsed);
    }
    let result = if parsed.has(Opt::Reload) {
        control::reload(&parsed).map(|()| 0).map_err(|text| (1, text))
    } else if parsed.has(Opt::Check) {
        supervisor::check(&parsed).map(|()| 0)
    } else {
        supervisor::start(&parsed).map(|mut supervisor| supervise(&mut supervisor))
    };
    match result {
        Ok(code) => code,
        Err((code, text)) => {
            complain(&format!("Fatal error: {text}\n"));
            code
        }
    }
}

/// Runs the main loop until shutdown. After a panic, the supervisor re-executes itself and the containers
/// keep running.
fn supervise(supervisor: &mut Supervisor) -> i32 {
    let run = std::panic::AssertUnwindSafe(|| supervisor.run());
    let Ok(asked) = std::panic::catch_unwind(run) else {
        // The signal handler in `sys::crash` catches this abort and restarts the program.
        std::process::abort();
    };
    supervisor.leave();
    if init::is_first() {
        let how = init::End::of_signal(asked).unwrap_or(init::End::PowerOff);
        init::end(how);
    }
    0
}

/// Computes the effect of a reload with the given master file, without changing anything. `alternates`
/// overrides the processes files of some sandboxes.
///
/// Fails if the master file or the list of running containers cannot be read.
pub fn preview_of(master: &Path, alternates: &Alternates) -> Result<Preview, String> {
    let (read, text) = options::read_master(master)?;
    let loaded = options::Loaded {
        path: master.to_path_buf(),
        master: read,
        text,
    };
    dry_run::look(&loaded, alternates)
}

fn preview(parsed: &Parsed<Opt>) -> i32 {
    let loaded = match program::own().and_then(|_| options::load(parsed, None)) {
        Ok(loaded) => loaded,
        Err(why) => return TOOL.fatal(&why),
    };
    let lines = match dry_run::lines(&loaded) {
        Ok(lines) => lines,
        Err(why) => return TOOL.fatal(&why),
    };
    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    match crate::cli::output::print(&text) {
        Ok(()) => 0,
        Err(_) => 1,
    }
}
