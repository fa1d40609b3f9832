//! Extracts the lines that explain why an instance fails from the output log of its role (application).
//!
//! All services and versions of a role share one log. lithos writes a marker line whenever an instance starts
//! or exits. These marker lines delimit the runs of an instance.

use std::io;

use common::lithos_config::log_markers::START_FAILURE_MARKER;
use common::lithos_config::master::LithosDirectories;
use common::metrics::instance::InstanceExitCause;
use common::output_log::retained::{self, LogReadError};
use common::output_log::{InstanceRun, OutputLogLine, split_into_runs};
use verwalter_model::instances::state::ReportedInstanceExitCause;
use verwalter_model::instances::{InstancesByRole, ServiceInstanceStatus};

/// Number of bytes that are read from the end of a log. Healthy instances keep writing to the same log.
pub const LOG_TAIL_BYTES: u32 = 512_000;
/// Maximum number of log lines that are shown for a failing instance. This is enough to include the exception
/// message above a typical stack trace.
const MAX_LINES: usize = 20;
const MAX_LINE_CHARS: usize = 300;

/// Reads the output log of the application `role` on this node, and returns the lines that explain why one of
/// its services fails (see [`last_lines`]).
pub fn read_failure_lines(role: &str, services: &InstancesByRole) -> Result<Vec<String>, LogReadError> {
    let Some((daemon, _)) = failing_instance(role, services) else {
        return Ok(Vec::new());
    };
    // If lithos is configured with `output-log: process`, each service has its own log file instead of
    // sharing the application's file.
    let dir = LithosDirectories::of_this_host().stdio_logs;
    let names = [format!("{role}.log"), format!("{role}.{daemon}.log")];
    let files = names
        .iter()
        .filter(|name| !name.contains('/'))
        .filter_map(|name| {
            let metadata = dir.join(name).symlink_metadata().ok()?;
            metadata.is_file().then_some((metadata.modified().ok(), name))
        });
    let (_, newest) = files.max().ok_or(io::Error::from(io::ErrorKind::NotFound))?;
    let tail = retained::read_end(&dir.join(newest), LOG_TAIL_BYTES.into())?;
    Ok(last_lines(&String::from_utf8_lossy(&tail.bytes), role, services))
}

/// Finds the first failing service of the application `role`. Returns that service's last output in `log`, or
/// the reason why it cannot start.
pub fn last_lines(log: &str, role: &str, services: &InstancesByRole) -> Vec<String> {
    let Some((daemon, instance)) = failing_instance(role, services) else {
        return Vec::new();
    };
    // A full tail usually begins in the middle of a line, which may belong to any instance.
    let log = match log.split_once('\n') {
        Some((_, rest)) if log.len() >= LOG_TAIL_BYTES as usize => rest,
        _ => log,
    };
    let name = format!("{daemon}.{}", instance.number);
    let lines = log
        .lines()
        .filter(|line| !line.trim().is_empty())
        .map(|line| OutputLogLine::parse(line, role));
    // Output in the `plain` format names no instance, so it counts for all of them.
    let mut runs = split_into_runs(
        lines.filter(|line| line.instance == name || line.instance.is_empty() && !line.is_marker),
    );
    let lines = if instance.crashes {
        crash_output(
            runs,
            instance.cause == Some(ReportedInstanceExitCause::Reported(InstanceExitCause::Setup)),
        )
    } else {
        let run = runs.pop().unwrap_or_default();
        run.output.into_iter().chain(run.readiness_failure).collect()
    };
    let last = lines.iter().skip(lines.len().saturating_sub(MAX_LINES));
    last.map(|line| line.chars().take(MAX_LINE_CHARS).collect())
        .collect()
}

fn failing_instance<'a>(
    role: &str,
    services: &'a InstancesByRole,
) -> Option<(&'a String, &'a ServiceInstanceStatus)> {
    services.get(role)?.iter().find_map(|(daemon, instances)| {
        let failing = instances.iter().filter(|instance| instance.is_failing());
        Some((
            daemon,
            failing.max_by_key(|instance| (instance.crashes, instance.since))?,
        ))
    })
}

fn crash_output(runs: Vec<InstanceRun>, cannot_start: bool) -> Vec<String> {
    let last_exit = runs.iter().rev().find_map(|run| run.exit.clone());
    if cannot_start {
        let reason = last_exit.filter(|exit| exit.starts_with(START_FAILURE_MARKER));
        // The marker with the reason may lie outside the part of the log that was read.
        return vec![
            reason.unwrap_or_else(|| "the reason is in /var/log/lithos/master.log on that node".into()),
        ];
    }
    // Consider only the most recent runs of the instance that have the same exit status. An earlier run with
    // a different exit status may belong to the previous version of the application.
    let finished = runs.into_iter().rev().skip_while(|run| run.exit != last_exit);
    let mut same_failure = finished.take_while(|run| run.exit == last_exit);
    let with_output = same_failure.find(|run| !run.output.is_empty());
    with_output.map_or_else(|| last_exit.into_iter().collect(), |run| run.output)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: &str = r#"!Starting "shop/web.0": "/bin/web""#;
    const STOP: &str = r#"!Process "shop/web.0" killed by signal SIGTERM[15], uptime 900s"#;
    const CRASH: &str = r#"!Process "shop/web.0" exited with code 1, uptime 0s"#;

    /// Builds a log from `lines` and returns the lines that explain the instance's failure. A line that
    /// starts with `!` becomes one of the markers that lithos logs when an instance starts or exits. `cause`
    /// is the reason why a crashing instance exited. If `cause` is `None`, the instance is running but not
    /// ready.
    fn extract_lines(lines: &[&str], cause: Option<&str>) -> Vec<String> {
        let format = |line: &&str| match line.strip_prefix('!') {
            Some(marker) => format!("2031-04-05T06:07:08Z: ----- {marker} -----\n"),
            None => format!("{line}\n"),
        };
        let instance = ServiceInstanceStatus {
            state: "not ready".to_string().into(),
            crashes: cause.is_some(),
            cause: cause.map(|cause| cause.to_string().into()),
            ..ServiceInstanceStatus::default()
        };
        let daemons = [
            ("mailer".into(), vec![ServiceInstanceStatus::default()]),
            ("web".into(), vec![instance]),
        ];
        let services = InstancesByRole::from([("shop".into(), daemons.into())]);
        last_lines(&lines.iter().map(format).collect::<String>(), "shop", &services)
    }

    #[test]
    fn crash_shows_the_last_failed_run_and_not_the_previous_version() {
        let crashed = |lines: &[&str]| {
            extract_lines(
                &[&[START, "old version", STOP], lines].concat(),
                Some("exit code 1"),
            )
        };
        let failed_run = [START, "no database", CRASH];
        assert_eq!(
            crashed(&[&failed_run[..], &failed_run, &["mail sent", START, "booting"]].concat()),
            ["no database"]
        );
        assert_eq!(
            crashed(&[START, "no database", CRASH, START, CRASH]),
            ["no database"]
        );
        assert_eq!(
            crashed(&[START, CRASH, START, CRASH]),
            [r#"Process "shop/web.0" exited with code 1"#]
        );
        let trace = [&[START, "TypeError"][..], &["  at frame"; 12], &[CRASH]].concat();
        assert_eq!(crashed(&trace)[0], "TypeError");
        assert_eq!(
            extract_lines(&["no database", START, START], Some("exit code 1")),
            ["no database"]
        );
    }

    #[test]
    fn failed_start_shows_the_reason() {
        let marker = r#"!Cannot start "shop/web.0": execute "/bin/web": Exec format error"#;
        let log = [START, "old version", STOP, START, marker, "mail sent", START];
        assert_eq!(extract_lines(&log, Some("cannot start")), [&marker[1..]]);
        assert!(extract_lines(&log[..4], Some("cannot start"))[0].contains("master.log"));
    }

    #[test]
    fn unready_instance_shows_the_result_of_its_readiness_check_last() {
        let marker = "!shop/web.0 did not become ready within its readiness timeout: status 500";
        let other = "!shop/web.1 did not become ready within its readiness timeout: status 404";
        let log = [START, marker, other, "request failed"];
        assert_eq!(extract_lines(&log, None), ["request failed", &marker[1..]]);
        assert_eq!(
            extract_lines(&[START, marker, STOP, START, "booting"], None),
            ["booting"]
        );
    }

    #[test]
    fn the_partial_first_line_of_a_full_tail_is_ignored() {
        let mut log = vec!["2031-04-05T06:07:08Z shop/mailer.0: mail sent"; LOG_TAIL_BYTES as usize / 40];
        log[0] = "ail sent";
        log.push("booting");
        assert_eq!(extract_lines(&log, None), ["booting"]);
    }

    #[test]
    fn unready_instance_shows_its_current_run_in_every_output_format() {
        assert_eq!(
            extract_lines(&[START, "old version", STOP, START, "booting"], None),
            ["booting"]
        );
        let prefixed = [
            START,
            "2031-04-05T06:07:08Z shop/web.0 stderr: error: no database",
            "2031-04-05T06:07:08Z shop/mailer.0: mail sent",
        ];
        assert_eq!(extract_lines(&prefixed, None), ["error: no database"]);
        let json = [
            r#"{"name":"shop/web.0","text":"old version"}"#,
            r#"{"name":"shop/web.0","event":"Starting \"shop/web.0\""}"#,
            r#"{"name":"shop/web.0","text":"booting"}"#,
            r#"{"name":"shop/mailer.0","text":"mail sent"}"#,
        ];
        assert_eq!(extract_lines(&json, None), ["booting"]);
    }
}
