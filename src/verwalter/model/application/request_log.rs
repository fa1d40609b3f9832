//! The request log of an application on one node.
//!
//! Caddy 2.6 encodes each request twice for every log of the server, so all applications share one log there.
//! The daemon copies each line to the log of its application.

use std::borrow::Cow;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use common::lithos_config::output_log::rotated_path;
use serde_derive::Deserialize;
use sys::fs::try_lock_file;
use sys::time::UnixTime;

pub const PROXY_LOG_DIR: &str = "/var/log/caddy";
pub const PROXY_LOG: &str = "/var/log/caddy/verwalter.log";
/// The name under which requests appear among the processes of a log. No process can have this name.
pub const PROCESS_NAME: &str = "@requests";
const MAX_FILE_BYTES: u64 = 10 << 20;
const ROTATED_FILE_COUNT: u32 = 3;

/// Returns `None` if `application` cannot be part of a file name.
pub fn path(application: &str) -> Option<PathBuf> {
    (!application.contains('/')).then(|| format!("/var/log/verwalter-requests/{application}.log").into())
}

/// Appends complete lines, and rotates the log if it is full.
pub fn append(log: &Path, lines: &str) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o750)
        .create(log.parent().unwrap_or(log))?;
    let mut file = OpenOptions::new().append(true).create(true).open(log)?;
    file.write_all(lines.as_bytes())?;
    if file.metadata()?.len() < MAX_FILE_BYTES {
        return Ok(());
    }
    // While a reader holds the lock, the rotation is left to the next call.
    let Some(_lock) = try_lock_file(file, true)? else {
        return Ok(());
    };
    let rotated = |number: u32| rotated_path(log, &number.to_string());
    for number in (1..ROTATED_FILE_COUNT)
        .rev()
        .filter(|number| rotated(*number).exists())
    {
        fs::rename(rotated(number), rotated(number + 1))?;
    }
    fs::rename(log, rotated(1))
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
        self.request.remote_ip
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
            remote_ip,
            method,
            host,
            uri,
            ..
        } = &self.request;
        let milliseconds = self.duration_secs * 1000.0;
        format!(
            "{remote_ip} {method} {host}{uri} {} {} B {milliseconds:.1} ms",
            self.status, self.size
        )
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn rotation_keeps_the_newest_files() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        for letter in ["a", "b", "c", "d"] {
            append(&log, &letter.repeat(MAX_FILE_BYTES as usize)).unwrap();
        }
        append(&log, "e").unwrap();
        let first_byte =
            |suffix| fs::read(format!("{}{suffix}", log.display())).map_or(b'-', |bytes| bytes[0]);
        assert_eq!(&["", ".1", ".2", ".3", ".4"].map(first_byte), b"edcb-");
    }
}
