//! The request log of an application, which Caddy writes and rotates on each node.

use std::borrow::Cow;
use std::fs;
use std::path::{Path, PathBuf};

use serde_derive::Deserialize;

use crate::sys::time::UnixTime;
use crate::verwalter::distribution::manifest::is_application_name;

pub const DIRECTORY: &str = "/var/log/caddy";
/// The name under which requests appear among the processes of a log. No process can have this name.
pub const PROCESS_NAME: &str = "@requests";

/// Returns `None` if `application` cannot be part of a file name.
pub fn path(application: &str) -> Option<PathBuf> {
    is_application_name(application).then(|| format!("{DIRECTORY}/{application}{PROCESS_NAME}.log").into())
}

/// Returns the rotated files, newest first, or `None` if `log` is not a request log.
pub fn rotated_files(log: &Path) -> Option<Vec<PathBuf>> {
    let stem = log
        .file_stem()?
        .to_str()
        .filter(|stem| stem.ends_with(PROCESS_NAME))?;
    // Caddy appends the time of the rotation.
    let prefix = format!("{stem}-");
    let entries = fs::read_dir(log.parent()?).ok()?.flatten();
    let rotated = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    let mut paths = Vec::from_iter(rotated.map(|entry| entry.path()));
    paths.sort_by(|a, b| b.cmp(a));
    Some(paths)
}

/// Returns the Caddy directive that writes the log. Headers and query strings can contain credentials.
pub fn directive(log: &Path) -> String {
    format!(
        "log {{
\toutput file {} {{
\t\troll_size 10MiB
\t\troll_keep 3
\t\troll_uncompressed
\t}}
\tformat filter {{
\t\twrap json {{
\t\t\tlevel_key \"\"
\t\t\tname_key \"\"
\t\t\tmessage_key \"\"
\t\t}}
\t\tfields {{
\t\t\trequest>uri regexp \\?.* \"\"
\t\t\trequest>headers delete
\t\t\trequest>tls delete
\t\t\tresp_headers delete
\t\t\tuser_id delete
\t\t}}
\t}}
}}
",
        log.display()
    )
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

    pub fn time(&self) -> UnixTime {
        UnixTime::from_millis((self.unix_seconds * 1000.0) as u64)
    }

    pub fn text(&self) -> String {
        let RequestLine {
            remote_ip,
            method,
            host,
            uri,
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
    use super::*;
    use crate::sys::fs::tests::TestTempDir;

    #[test]
    fn rotated_files_belong_to_one_application() {
        let dir = TestTempDir::new();
        let names = [
            "shop@requests-2026-02.log",
            "shop@requests-2026-01.log",
            "shop@requests.log",
            "shop-2@requests-2026-01.log",
        ];
        let paths = names.map(|name| dir.0.join(name));
        paths.iter().for_each(|path| fs::write(path, "").unwrap());
        assert_eq!(rotated_files(&paths[2]).unwrap(), paths[..2]);
        assert_eq!(rotated_files(&dir.0.join("shop.log")), None);
    }
}
