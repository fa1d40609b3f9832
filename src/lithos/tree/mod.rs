//! `lithos_tree`, the supervisor of all containers on a node.
//!
//! The state machine in `lifecycle` makes all decisions, and the other modules execute them. Code in this
//! module must not panic. Invalid input, whether a configuration file, a container record or a message, must
//! never stop a container that should be running.

pub mod configuration;
pub mod containers;
mod control;
mod dry_run;
mod finished_store;
mod freeze_server;
mod job_store;
pub mod lifecycle;
mod metrics;
pub(super) mod options;
mod output_logs;
pub mod restart_requests;
mod supervisor;
pub mod switch_requests;
pub mod takeover;

use configuration::read::ProcessesFileOverrides;
pub use control::running_tree;
pub use dry_run::ConfigReloadPreview;
pub use lifecycle::{ContainerReloadAction, StartBlockingContainer};
use std::ffi::CStr;
use std::path::Path;

use common::cli::output::print_stderr;
use common::cli::process_args;
use common::daemon::executable;
use sys::error_hint::with_os_error_hint;

use crate::init;
use crate::knot::setup::inherited;
use options::{TOOL, TreeOptions};
use supervisor::NodeContainerSupervisor;

/// The process name of forked helper processes, which distinguishes them from a real `lithos_tree`.
const HELPER_PROCESS_NAME: &CStr = c"lithos_helper";

/// Runs `lithos_tree` and returns its exit code.
pub fn main() -> i32 {
    common::daemon::service_manager::report_failed_start(run_daemon)
}

fn run_daemon() -> i32 {
    if let Err(e) = sys::startup::init_process() {
        print_stderr(&format!(
            "Fatal error: cannot set up stdin, stdout and stderr: {e}; check that /dev/null exists\n"
        ));
        return 1;
    }
    inherited::reset_attributes();
    inherited::replace_schedule();
    let options: TreeOptions = match TOOL.parse(process_args()) {
        Ok(options) => options,
        Err(code) => return code,
    };
    if options.dry_run {
        return print_dry_run(&options.master);
    }
    let result = if options.reload {
        control::reload(&options.master)
            .map(|()| 0)
            .map_err(|text| (1, text))
    } else if options.check {
        supervisor::check(&options.master).map(|()| 0)
    } else {
        supervisor::start(&options).map(|mut supervisor| supervise(&mut supervisor))
    };
    match result {
        Ok(code) => code,
        Err((code, text)) => {
            print_stderr(&format!("Fatal error: {}\n", with_os_error_hint(&text)));
            code
        }
    }
}

/// Runs the main loop until shutdown. After a panic, the supervisor re-executes itself and the containers
/// keep running.
fn supervise(supervisor: &mut NodeContainerSupervisor) -> i32 {
    let run = std::panic::AssertUnwindSafe(|| supervisor.run());
    let Ok(shutdown_signal) = std::panic::catch_unwind(run) else {
        // The signal handler in `sys::crash` catches this abort and restarts the program.
        std::process::abort();
    };
    supervisor.clean_up();
    if init::is_pid1() {
        let shutdown_action = init::HostShutdownAction::from_signal(shutdown_signal)
            .unwrap_or(init::HostShutdownAction::PowerOff);
        init::shut_down(shutdown_action);
    }
    0
}

/// Computes what a configuration reload with the `master.yaml` at `master` would do, without changing
/// anything. `alternates` overrides the processes files of some sandboxes. With `only`, all other sandboxes count as
/// unchanged, and their files are not read.
///
/// Fails if the master file or the list of running containers cannot be read.
pub fn preview_reload(
    master: &Path,
    alternates: &ProcessesFileOverrides,
    only: Option<&str>,
) -> Result<ConfigReloadPreview, String> {
    let (read, text) = options::read_master(master)?;
    let loaded = options::LoadedMasterConfigFile {
        path: master.to_path_buf(),
        master: read,
        text,
    };
    dry_run::compute_preview(&loaded, alternates, only)
}

fn print_dry_run(master: &Path) -> i32 {
    let loaded = match executable::current_path().and_then(|_| options::load(master, None)) {
        Ok(loaded) => loaded,
        Err(error) => return TOOL.fatal(&error),
    };
    let lines = match dry_run::output_lines(&loaded) {
        Ok(lines) => lines,
        Err(error) => return TOOL.fatal(&error),
    };
    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    match common::cli::output::print(&text) {
        Ok(()) => 0,
        Err(_) => 1,
    }
}
