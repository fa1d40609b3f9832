//! The request log of an application on one node.
//!
//! Caddy 2.6 encodes each request twice for every log of the server, so all applications share one log there.
//! The daemon copies each line to the log of its application.

use std::borrow::Cow;
use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use common::lithos_config::log_markers::DELETION_MARKER;
use common::log_rotation::archive::ArchiveFormat;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

pub const PROXY_LOG_DIR: &str = "/var/log/caddy";
pub const PROXY_LOG: &str = "/var/log/caddy/verwalter.log";
/// The name under which requests appear among the processes of a log. No process can have this name.
pub const PROCESS_NAME: &str = "@requests";

/// The groups of the archive. Deletion markers store these names.
const SERVER_ERRORS: &str = "5xx";
const CLIENT_ERRORS: &str = "4xx";
const UNANSWERED: &str = "unanswered";
const SUCCESSFUL: &str = "successful";

/// Returns `None` if `application` cannot be part of a file name.
pub fn path(application: &str) -> Option<PathBuf> {
    (!application.contains('/')).then(|| format!("/var/log/verwalter-requests/{application}.log").into())
}

/// Appends complete lines.
pub fn append(log: &Path, lines: &str) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o750)
        .create(log.parent().unwrap_or(log))?;
    let mut file = OpenOptions::new().append(true).create(true).open(log)?;
    file.write_all(lines.as_bytes())
}

/// Archives only failed requests. Each kind has its own share, so a scanner's 404s cannot push out server errors.
pub struct RequestLogFormat;

impl ArchiveFormat for RequestLogFormat {
    fn classify<'a>(&self, line: &'a str, _application: &str) -> Option<(&'a str, UnixTime)> {
        let Some(request) = LoggedRequest::parse(line) else {
            return DeletedRequests::parse(line).map(|marker| (marker.group, marker.until));
        };
        let group = match request.status {
            0 | 499 => UNANSWERED,
            1..=399 => SUCCESSFUL,
            400..=498 => CLIENT_ERRORS,
            500.. => SERVER_ERRORS,
        };
        Some((group, request.time()))
    }

    fn has_share(&self, group: &str) -> bool {
        group != SUCCESSFUL
    }

    fn deletion_marker(&self, until: UnixTime, _application: &str, group: &str) -> String {
        format!("{}\n", serde_json::json!(DeletedRequests { group, until }))
    }
}

/// The archive's marker for deleted requests.
#[derive(Serialize, Deserialize)]
pub struct DeletedRequests<'a> {
    #[serde(rename = "deleted")]
    group: &'a str,
    /// The time of the last deleted request.
    pub until: UnixTime,
}

impl DeletedRequests<'_> {
    pub fn parse(line: &str) -> Option<DeletedRequests<'_>> {
        serde_json::from_str(line).ok()
    }

    pub fn text(&self) -> String {
        format!("{DELETION_MARKER}{} requests", self.group)
    }
}

#[derive(Deserialize)]
pub struct LoggedRequest<'a> {
    #[serde(rename = "ts")]
    unix_seconds: f64,
    #[serde(borrow)]
    request: RequestLine<'a>,
    #[serde(rename = "duration")]
    pub duration_secs: f64,
    size: u64,
    /// The address that a trusted proxy has reported to a node with `--behind-proxy`, or an empty string.
    #[serde(default, borrow)]
    visitor_ip: Cow<'a, str>,
    /// Caddy logs 0 for a request that ended without a status, such as a WebSocket in version 2.6.
    pub status: u16,
}

#[derive(Deserialize)]
struct RequestLine<'a> {
    remote_ip: &'a str,
    #[serde(default, borrow)]
    proto: Cow<'a, str>,
    #[serde(borrow)]
    method: Cow<'a, str>,
    #[serde(borrow)]
    host: Cow<'a, str>,
    #[serde(borrow)]
    uri: Cow<'a, str>,
}

impl LoggedRequest<'_> {
    pub fn parse(line: &str) -> Option<LoggedRequest<'_>> {
        serde_json::from_str(line).ok()
    }

    /// Returns the requested domain in lower case, without a port.
    pub fn domain(&self) -> String {
        self.request
            .host
            .split(':')
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase()
    }

    pub fn client(&self) -> &str {
        match &*self.visitor_ip {
            "" => self.request.remote_ip,
            visitor => visitor,
        }
    }

    pub fn method(&self) -> &str {
        &self.request.method
    }

    /// Returns the path. The log has no query strings.
    pub fn path(&self) -> &str {
        &self.request.uri
    }

    /// Returns whether the protocol allows an upgrade to a WebSocket.
    pub fn is_http_1(&self) -> bool {
        self.request.proto.starts_with("HTTP/1")
    }

    pub fn started_at(&self) -> UnixTime {
        UnixTime::from_millis(((self.unix_seconds - self.duration_secs) * 1000.0) as u64)
    }

    /// Returns the time at which the request ended.
    pub fn time(&self) -> UnixTime {
        UnixTime::from_millis((self.unix_seconds * 1000.0) as u64)
    }

    pub fn text(&self) -> String {
        let RequestLine {
            method, host, uri, ..
        } = &self.request;
        let client = self.client();
        let milliseconds = self.duration_secs * 1000.0;
        format!(
            "{client} {method} {host}{uri} {} {} B {milliseconds:.1} ms",
            self.status, self.size
        )
    }
}
