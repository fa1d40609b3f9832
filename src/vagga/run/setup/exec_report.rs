//! Reports from a container's init process that the service's program is running. `vagga GROUP -d` and
//! `after-start` wait for this report, which a failed mount or a missing program prevents.

use std::path::Path;
use std::thread;
use std::time::Duration;

use sys::proc::{ProcPidStatFields, ProcfsReader};

use crate::planning::spec::VaggaProcessSpec;
use crate::supervision::init_channel::{InitProcessChannel, InitToLauncherMessage};

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Sends the report once the child `command` has called exec. `None` means that this process is about to
/// execute the program itself.
pub fn send(process: &VaggaProcessSpec, channel: &InitProcessChannel, command: Option<i32>) {
    if process.service.reports_exec && command.and_then(wait_for_exec) != Some(false) {
        // An error means that the launcher has exited.
        let _ = channel.send_to_launcher(InitToLauncherMessage::Executed);
    }
}

/// Returns whether the child called exec before it exited, or `None` if the container has no `/proc`.
pub fn wait_for_exec(pid: i32) -> Option<bool> {
    let mut proc = ProcfsReader::open(Path::new("/proc")).ok()?;
    let mut stat = || {
        ProcPidStatFields::parse(proc.read(pid.unsigned_abs(), "stat").ok()?)
            .map(|stat| (stat.has_executed, stat.is_alive()))
    };
    loop {
        match stat()? {
            (false, true) => thread::sleep(POLL_INTERVAL),
            (has_executed, _) => return Some(has_executed),
        }
    }
}
