//! Serves the output of an application on this node. The web UI polls each node and merges the lines, so the
//! daemon keeps no state for its readers.

use std::fs;
use std::os::unix::fs::MetadataExt;

use serde_json::json;

use crate::http::{HttpRequest, HttpResponse};
use crate::sys::time::UnixTime;
use crate::verwalter::applications::model::output_log;
use crate::verwalter::applications::node::log_reader::ApplicationLogReader;
use crate::verwalter::applications::node::protocol::{ApplicationLogCursor, ApplicationLogQuery};
use crate::verwalter::daemon::api::query_parameter;
use crate::verwalter::daemon::VerwalterDaemon;
use crate::verwalter::instances::log::read_failure_lines;

/// Number of bytes that a request reads from the end of the log. Reading blocks the event loop.
const MAX_READ_BYTES: u64 = 1 << 20;
/// Number of lines in the response to a request without a cursor.
const INITIAL_LINES: usize = 1000;

pub fn read(application: &str, request: &HttpRequest) -> Result<HttpResponse, HttpResponse> {
    let invalid_cursor =
        || HttpResponse::error(400, "invalid `after`; pass the `cursor` of the previous response");
    let previous = query_parameter(request, "after").map(|text| text.split_once('-').unwrap_or((text, "")));
    let after = previous.map(|(position, _)| parse_cursor(position).ok_or_else(invalid_cursor));
    let query = ApplicationLogQuery {
        process: query_parameter(request, "process").map(String::from),
        tail: INITIAL_LINES,
        follow: false,
        after: after.transpose()?,
    };
    let path = output_log::path(application);
    // The cursor ends with the file's inode and size, so that a poll of an unchanged log reads nothing.
    let file_state =
        fs::metadata(&path).map_or("none".into(), |file| format!("{}.{}", file.ino(), file.len()));
    if let Some((position, _)) = previous.filter(|(_, state)| *state == file_state) {
        let cursor = format!("{position}-{file_state}");
        return Ok(HttpResponse::json(&json!({ "lines": [], "cursor": cursor })));
    }
    let mut reader =
        ApplicationLogReader::new(path.clone(), application, query).with_max_read_bytes(MAX_READ_BYTES);
    let messages = reader
        .read()
        .map_err(|e| HttpResponse::error(500, &format!("cannot read {}: {e}", path.display())))?;
    let lines = Vec::from_iter(messages.into_iter().filter_map(|message| message.line));
    let cursor = format!(
        "{}.{}-{file_state}",
        reader.cursor().time.as_millis(),
        reader.cursor().count
    );
    Ok(HttpResponse::json(&json!({ "lines": lines, "cursor": cursor })))
}

fn parse_cursor(text: &str) -> Option<ApplicationLogCursor> {
    let (time, count) = text.split_once('.')?;
    Some(ApplicationLogCursor {
        time: UnixTime::from_millis(time.parse().ok()?),
        // The reader adds to the count, so it must be far from overflowing.
        count: count.parse::<u32>().ok()? as usize,
    })
}

/// Responds with the last output of a failing instance. The list is empty if there is no such instance or no log.
pub fn failure(daemon: &VerwalterDaemon, application: &str) -> HttpResponse {
    HttpResponse::json(
        &read_failure_lines(application, daemon.instances.local_instances()).unwrap_or_default(),
    )
}
