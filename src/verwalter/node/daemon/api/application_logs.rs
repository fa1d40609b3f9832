//! Serves the output of an application on this node. The web UI polls each node and merges the lines, so the
//! daemon keeps no state for its readers.
//!
//! A request returns the last 1,000 `lines` from the log's last MiB, and a `cursor`. `?after=CURSOR` returns newer
//! lines, and `has_more` is true if the log continues. If the response has `older`, `?before=OLDER` searches the
//! preceding MiB, including rotated files, or returns 404 if that part was deleted. `?process=NAME` selects a
//! service or job, and `?status=5xx` the requests with server errors. During a rotation, the status can be 503.

use std::path::Path;

use cluster::http::{HttpRequest, HttpResponse};
use common::output_log::retained::{self, CHUNK_BYTES, LogChunk, LogPosition, LogReadError};
use serde_derive::Serialize;
use sys::time::UnixTime;
use verwalter_model::application::output_log::{self, ApplicationLogLine};
use verwalter_model::application::request_log::LoggedRequest;

use crate::daemon::VerwalterDaemon;
use crate::daemon::api::query_parameter;
use crate::host::instance_log::read_failure_lines;

/// Maximum number of lines in the response to a request without `after`.
const MAX_OLD_LINES: usize = 1000;

#[derive(Debug, Serialize)]
struct LogPage {
    lines: Vec<ApplicationLogLine>,
    /// The value for `after`.
    cursor: String,
    /// The value for `before`, if the log has older lines.
    #[serde(skip_serializing_if = "Option::is_none")]
    older: Option<String>,
    /// Whether the log already continues after `cursor`.
    has_more: bool,
}

/// Reads a log in pages. Reading blocks the event loop, so a long search takes one request per chunk.
struct LogPager<'a> {
    path: &'a Path,
    application: &'a str,
    process: Option<&'a str>,
    selects_server_errors: bool,
}

pub fn read(application: &str, request: &HttpRequest) -> Result<HttpResponse, HttpResponse> {
    let position = |text, name: &str, field: &str| {
        let message = format!("invalid `{name}`; pass the `{field}` of the previous response");
        LogPosition::parse(text).ok_or_else(|| HttpResponse::error(400, &message))
    };
    let process = query_parameter(request, "process");
    let path = output_log::path_for_process(application, process);
    let selects_server_errors = match query_parameter(request, "status") {
        None => false,
        Some("5xx") => true,
        Some(_) => return Err(HttpResponse::error(400, "invalid `status`; pass `5xx`")),
    };
    let pager = LogPager {
        path: &path,
        application,
        process,
        selects_server_errors,
    };
    let page = match (
        query_parameter(request, "after"),
        query_parameter(request, "before"),
    ) {
        (Some(text), _) => pager.after(position(text, "after", "cursor")?),
        (None, Some(text)) => pager.before(Some(position(text, "before", "older")?)),
        (None, None) => pager.before(None),
    };
    let page = page.map_err(|e| {
        let status = match e {
            LogReadError::Rotating => 503,
            LogReadError::PositionLost => 404,
            LogReadError::Io(_) => 500,
        };
        HttpResponse::error(status, &format!("cannot read {}: {e}", path.display()))
    })?;
    Ok(HttpResponse::json(&page))
}

impl LogPager<'_> {
    fn matching_lines(&self, chunk: &LogChunk) -> (Vec<LogPosition>, Vec<ApplicationLogLine>) {
        let lines = chunk.lines().into_iter();
        let is_server_error =
            |text: &str| LoggedRequest::parse(text).is_some_and(|request| request.status >= 500);
        lines
            .filter(|(_, text)| !self.selects_server_errors || is_server_error(text))
            .map(|(position, text)| (position, ApplicationLogLine::parse(&text, self.application)))
            .filter(|(_, line)| self.process.is_none_or(|process| line.belongs_to(process)))
            .unzip()
    }

    fn before(&self, end: Option<LogPosition>) -> Result<LogPage, LogReadError> {
        let chunk = retained::read_before(self.path, end)?;
        let (positions, mut lines) = self.matching_lines(&chunk);
        let older = match lines.len().saturating_sub(MAX_OLD_LINES) {
            0 => chunk.has_more.then_some(chunk.start),
            excess => {
                lines.drain(..excess);
                Some(positions[excess])
            }
        };
        Ok(LogPage {
            lines,
            cursor: chunk.end.to_string(),
            older: older.map(|position| position.to_string()),
            has_more: end.is_some(),
        })
    }

    fn after(&self, start: LogPosition) -> Result<LogPage, LogReadError> {
        let (lines, end, has_more) = match retained::read_after(self.path, start) {
            Ok(chunk) => (self.matching_lines(&chunk).1, chunk.end, chunk.has_more),
            Err(LogReadError::Rotating) => (Vec::new(), start, false),
            Err(LogReadError::PositionLost) => return self.skip_to_end(),
            Err(error) => return Err(error),
        };
        // A browser cannot keep up with a noisy service, and would discard most of its lines.
        let text_bytes: usize = lines.iter().map(|line| line.text.len()).sum();
        if has_more && (lines.len() > MAX_OLD_LINES || text_bytes as u64 > CHUNK_BYTES / 2) {
            return self.skip_to_end();
        }
        Ok(LogPage {
            lines,
            cursor: end.to_string(),
            older: None,
            has_more,
        })
    }

    /// Returns a notice that lines are missing, followed by the last lines of the log.
    fn skip_to_end(&self) -> Result<LogPage, LogReadError> {
        let mut page = self.before(None)?;
        let time = page.lines.first().map_or(UnixTime::now(), |line| line.time);
        page.lines.insert(0, ApplicationLogLine::gap_notice(time));
        Ok(LogPage { older: None, ..page })
    }
}

/// Responds with the last output of a failing instance. The list is empty if there is no such instance or no log.
pub fn failure(daemon: &VerwalterDaemon, application: &str) -> HttpResponse {
    HttpResponse::json(
        &read_failure_lines(application, daemon.instances.local_instances()).unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;
    use sys::testing::TestTempDir;

    use super::*;

    fn line(process: &str, text: &str) -> String {
        format!("2031-04-05T06:07:08Z shop/{process}.0: {text}\n")
    }

    fn pager<'a>(path: &'a Path, process: &'a str) -> LogPager<'a> {
        LogPager {
            path,
            application: "shop",
            process: Some(process),
            selects_server_errors: false,
        }
    }

    fn position(text: &str) -> LogPosition {
        LogPosition::parse(text).unwrap()
    }

    #[test]
    fn a_quiet_service_is_found_in_both_directions_one_chunk_per_request() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        let (worker, web) = (pager(&log, "worker"), pager(&log, "web"));
        let start = position(&worker.before(None).unwrap().cursor);
        let noise = line("web", &"x".repeat(1000)).repeat(1500);
        fs::write(&log, [&*noise, &line("worker", "failed"), &noise].concat()).unwrap();

        let last = worker.before(None).unwrap();
        assert!(last.lines.is_empty());
        let older = worker.before(last.older.as_deref().map(position)).unwrap();
        assert_eq!(older.lines[0].text, "failed");

        let first = worker.after(start).unwrap();
        assert!(first.lines.is_empty() && first.has_more);
        assert_eq!(worker.after(position(&first.cursor)).unwrap().lines, older.lines);

        let skipped = web.after(start).unwrap();
        assert!(skipped.lines[0].text.starts_with("Lines may be missing"));
        assert_eq!(skipped.cursor, last.cursor);
    }

    #[test]
    fn server_errors_are_selected_in_the_format_that_the_web_ui_parses() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        let lines = [200, 502, 404, 0].map(|status| {
            let request =
                json!({"remote_ip": "192.0.2.1", "method": "GET", "host": "shop.test", "uri": "/a"});
            let line = json!({"ts": 1, "request": request, "duration": 0, "size": 5, "status": status});
            format!("{line}\n")
        });
        fs::write(&log, lines.concat()).unwrap();
        let mut errors = pager(&log, "@requests");
        errors.selects_server_errors = true;
        let texts = Vec::from_iter(
            errors
                .before(None)
                .unwrap()
                .lines
                .into_iter()
                .map(|line| line.text),
        );
        assert_eq!(texts, ["192.0.2.1 GET shop.test/a 502 5 B 0.0 ms"]);
    }

    #[test]
    fn older_lines_continue_where_a_full_page_begins() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        let lines = (0..=MAX_OLD_LINES).map(|number| line("web", &number.to_string()));
        fs::write(&log, String::from_iter(lines)).unwrap();
        let last = pager(&log, "web").before(None).unwrap();
        let older = pager(&log, "web")
            .before(last.older.as_deref().map(position))
            .unwrap();
        assert_eq!((&*last.lines[0].text, &*older.lines[0].text), ("1", "0"));
        assert_eq!((older.lines.len(), older.older), (1, None));
    }
}
