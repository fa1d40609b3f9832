//! Runs a service's liveness check in the prober process.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::thread;
use std::time::{Duration, Instant};

use common::daemon::ready_notification;
use sys::process::{self, ChildWaitStatus};
use vagga_base::failure::VaggaError;
use vagga_project::container::program::ProgramInvocation;

use super::prober::HealthProbeCondition;

/// Interval at which a running check program is polled for its exit.
pub const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The settings of the key `health`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LivenessProbeSpec {
    pub condition: HealthProbeCondition,
    pub interval: Duration,
    pub timeout: Duration,
    pub failures: u32,
}

/// Repeats the check until it has failed too often in a row, and reports that on the service's `stderr`.
pub fn wait_until_unhealthy(
    probe: &LivenessProbeSpec,
    stderr: Option<OwnedFd>,
    start: &dyn Fn(&ProgramInvocation) -> Result<i32, VaggaError>,
) -> io::Result<()> {
    let mut failures = 0;
    while failures < probe.failures {
        thread::sleep(probe.interval);
        failures = if passes(probe, start)? { 0 } else { failures + 1 };
    }
    if let Some(stderr) = stderr {
        let message = format!(
            "vagga: killing the service, because its liveness check failed {failures} times in a row; check \
             its output and its `health` key in vagga.yaml\n"
        );
        let _ = File::from(stderr).write_all(message.as_bytes());
    }
    Ok(())
}

fn passes(
    probe: &LivenessProbeSpec,
    start: &dyn Fn(&ProgramInvocation) -> Result<i32, VaggaError>,
) -> io::Result<bool> {
    Ok(match &probe.condition {
        HealthProbeCondition::Tcp(addresses) => {
            ready_notification::accepts_connection(addresses, probe.timeout)
        }
        HealthProbeCondition::Http(addresses, target) => addresses
            .iter()
            .any(|address| target.check(*address, probe.timeout).is_ok()),
        HealthProbeCondition::File(path) => ready_notification::exists(path),
        HealthProbeCondition::Program(program) => match start(program) {
            Ok(pid) => succeeds_before(pid, Instant::now() + probe.timeout)?,
            Err(_) => false,
        },
    })
}

fn succeeds_before(pid: i32, deadline: Instant) -> io::Result<bool> {
    let status = process::wait_or_kill(
        pid,
        deadline.saturating_duration_since(Instant::now()),
        EXIT_POLL_INTERVAL,
    )?;
    Ok(status == Some(ChildWaitStatus::Exited(0)))
}
