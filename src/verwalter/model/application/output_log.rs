//! Reads an application's output log, which lithos writes with `output-format: prefix`.

use std::path::PathBuf;

use common::application::process::scheduled_run_name;
use common::lithos_config::log_markers::DELETION_MARKER;
use common::lithos_config::master::LithosDirectories;
use common::output_log::{InstanceRun, OutputLogLine, split_into_runs};
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use super::request_log::{self, DeletedRequests, LoggedRequest};

const GAP_NOTICE: &str = "Lines may be missing here, because the log was truncated or grew too fast";

/// One line of an output log.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationLogLine {
    /// Zero if the line has no timestamp.
    pub time: UnixTime,
    /// The container's name without the application: `web.0` or `cmd.manage.4711`. Empty if it is unknown.
    pub instance: String,
    /// Whether lithos wrote the line, for example to record a start or an exit.
    pub is_marker: bool,
    pub text: String,
}

impl ApplicationLogLine {
    /// Parses a line without its newline. A line in another format becomes text without a time or instance.
    pub fn parse(line: &str, application: &str) -> ApplicationLogLine {
        match OutputLogLine::parse_prefixed(line, application) {
            Some(line) => ApplicationLogLine {
                time: line.time,
                instance: line.instance.into(),
                is_marker: line.is_marker,
                text: line.text.into(),
            },
            None => ApplicationLogLine::parse_request(line).unwrap_or_else(|| ApplicationLogLine {
                text: line.into(),
                ..ApplicationLogLine::default()
            }),
        }
    }

    fn parse_request(line: &str) -> Option<ApplicationLogLine> {
        let (time, is_marker, text) = match LoggedRequest::parse(line) {
            Some(request) => (request.time(), false, request.text()),
            None => DeletedRequests::parse(line).map(|marker| (marker.until, true, marker.text()))?,
        };
        Some(ApplicationLogLine {
            time,
            instance: request_log::PROCESS_NAME.into(),
            is_marker,
            text,
        })
    }

    /// Returns whether the line is a marker for deleted or skipped lines.
    pub fn reports_missing_lines(&self) -> bool {
        self.is_marker && (self.text.starts_with(DELETION_MARKER) || self.text == GAP_NOTICE)
    }

    /// Returns the marker that a reader inserts where it could not continue after the line with `time`.
    pub fn gap_notice(time: UnixTime) -> ApplicationLogLine {
        ApplicationLogLine {
            time,
            is_marker: true,
            text: GAP_NOTICE.into(),
            ..ApplicationLogLine::default()
        }
    }

    /// Returns whether the line belongs to the process `name` or to one of its scheduled runs.
    pub fn belongs_to(&self, name: &str) -> bool {
        belongs_to(&self.instance, name)
    }
}

fn belongs_to(instance: &str, name: &str) -> bool {
    let (entry, _number) = instance.rsplit_once('.').unwrap_or((instance, ""));
    let process = entry.strip_prefix("cmd.").unwrap_or(entry);
    process == name || process == scheduled_run_name(name)
}

/// The response of `GET /v1/job_output/APPLICATION/JOB/CURSOR`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobOutputPage {
    pub lines: Vec<String>,
    /// The cursor of the next request. `None` if the run has not appeared in the log yet.
    pub cursor: Option<String>,
    /// Whether the log already continues after `cursor`.
    pub has_more: bool,
}

impl JobOutputPage {
    /// The cursor that selects the start of the job's latest run.
    pub const FIRST_CURSOR: &str = "start";
}

/// Returns the path of the output log of `application` on this node.
pub fn path(application: &str) -> PathBuf {
    LithosDirectories::of_this_host()
        .stdio_logs
        .join(format!("{application}.log"))
}

/// Returns the path of the log that has the lines of `process`.
pub fn path_for_process(application: &str, process: Option<&str>) -> PathBuf {
    let requests = request_log::path(application).filter(|_| process == Some(request_log::PROCESS_NAME));
    requests.unwrap_or_else(|| path(application))
}

/// Returns the runs of `process` in `log`, oldest first. `instance` selects one instance of a service.
pub fn runs(log: &[u8], application: &str, process: &str, instance: Option<&str>) -> Vec<InstanceRun> {
    let log = String::from_utf8_lossy(log);
    let lines = log.lines().filter(|line| line.contains(process));
    let lines = lines.filter_map(|line| OutputLogLine::parse_prefixed(line, application));
    split_into_runs(lines.filter(|line| {
        belongs_to(line.instance, process) && instance.is_none_or(|name| line.instance == name)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: &str = "2031-04-05T06:07:08Z";

    #[test]
    fn lines_name_their_process() {
        for (rest, process, text) in [
            (" shop/web.0: a: b", "web", "a: b"),
            (" shop/web.12 stderr: ", "web", ""),
            (" shop/cmd.manage.4711: shop/db.0: x", "manage", "shop/db.0: x"),
            (
                ": ----- Process \"shop/db.0\" exited -----",
                "db",
                "Process \"shop/db.0\" exited",
            ),
        ] {
            let line = ApplicationLogLine::parse(&format!("{TIME}{rest}"), "shop");
            assert!(line.belongs_to(process) && line.text == text, "{line:?}");
            assert!(line.time > UnixTime::ZERO);
        }
        let scheduled = ApplicationLogLine::parse(&format!("{TIME} shop/report-scheduled.0: x"), "shop");
        assert!(scheduled.belongs_to("report") && !scheduled.belongs_to("rep"));
        assert_eq!(ApplicationLogLine::parse("error: x", "shop").text, "error: x");
    }
}
