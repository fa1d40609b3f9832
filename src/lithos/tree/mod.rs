//! The supervisor of all containers of a machine, `lithos_tree`.
//!
//! `machine` decides, everything else carries out. Nothing here may panic, and nothing that is read, be it
//! configuration, a record or a message, may stop a container that should run.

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

/// Kernel name of copies of the tree that do some work: they are no trees.
const HELPER: &CStr = c"lithos_helper";

/// The program. Returns the exit code.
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

/// Until the orderly end. A panic here must not stop the containers: the program starts afresh then.
fn supervise(supervisor: &mut Supervisor) -> i32 {
    let run = std::panic::AssertUnwindSafe(|| supervisor.run());
    let Ok(asked) = std::panic::catch_unwind(run) else {
        // Handled: see `sys::crash`.
        std::process::abort();
    };
    supervisor.leave();
    if init::is_first() {
        let how = init::End::of_signal(asked).unwrap_or(init::End::PowerOff);
        init::end(how);
    }
    0
}

/// What a reload of the tree with this master file would do, if these were the processes files of some sandboxes.
/// Changes nothing.
///
/// Errors: the master file, or what runs, cannot be looked at.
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
