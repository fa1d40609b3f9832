//! Runs the probes of a container in its init process, and words their failures for the logs.

use std::io;
use std::os::fd::BorrowedFd;
use std::time::Instant;

use common::probe::{Probe, ProbeResult, ProbeRunner, SpawnedCommand};
use sys::process;

use crate::knot::planning::checks::CheckCommand;
use crate::knot::setup::service::{self, ServiceFileDescriptors, ServiceTerminalMode};

/// A failure message quotes this much of the end of a command's output.
const MAX_QUOTED_BYTES: usize = 300;

pub type ServiceProbeRunner = ProbeRunner<Box<CheckCommand>>;

/// Continues or starts a run. The reason for a failed request or command names the probe, and quotes its output.
pub fn poll(runner: &mut ServiceProbeRunner, now: Instant) -> Option<ProbeResult> {
    let mut result = runner.poll(now, &|command, output| spawn(command, [Some(output); 2]))?;
    if let (Err(failure), Probe::Http(..) | Probe::Command(_)) = (&mut result, &runner.probe) {
        failure.reason = format!("{}: {}", runner.probe, failure.reason);
        let start = failure
            .output
            .ceil_char_boundary(failure.output.len().saturating_sub(MAX_QUOTED_BYTES));
        if !failure.output.is_empty() {
            failure.reason += &format!(", output {:?}", &failure.output[start..]);
        }
    }
    Some(result)
}

pub fn spawn(command: &CheckCommand, output: [Option<BorrowedFd<'_>>; 2]) -> io::Result<SpawnedCommand> {
    let (empty_input, _) = process::pipe()?;
    let descriptors = ServiceFileDescriptors {
        output,
        sockets: &[(empty_input, 0)],
        terminal: ServiceTerminalMode::None,
    };
    let (child, exec_errors) = service::start_in_background(&command.process, &command.ids, &descriptors)?;
    Ok(SpawnedCommand {
        pid: child.pid,
        exec_errors: Some(exec_errors),
    })
}
