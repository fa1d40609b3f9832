//! The deployment history, which records how the processes file (list of services to run) of each sandbox has
//! changed over time.
//!
//! At every start, `lithos_tree` appends one line per sandbox to `CONFIG_LOG_DIR/SANDBOX.log`. A line holds
//! an RFC 3339 timestamp, a space and a JSON object. Full files are rotated to `SANDBOX.log.1` through
//! `SANDBOX.log.100`.
//!
//! `lithos_clean` reads the history. The retention rules are in `lithos::clean`.

mod read;
mod write;

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};
use sys::calendar::UtcDateTime;

use crate::config::{ConfiguredProcess, ConfiguredProcessKind, ProcessesFileConfig};

#[cfg(test)]
pub use read::DeploymentHistoryRecord;
pub use read::{DeploymentHistory, ParsedDeploymentHistoryLine, read};
pub use write::append;

/// A history file larger than this is rotated before the next line is appended.
pub const MAX_FILE_BYTES: u64 = 10 << 20;
/// Number of rotated history files to keep.
pub const MAX_ROTATED_FILES: u32 = 100;

/// A daemon or command from a processes file, as recorded in the deployment history. The field order
/// determines the JSON key order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentHistoryProcess {
    /// Number of instances to run.
    pub instances: u32,
    /// Image name, relative to `image-dir`.
    pub image: String,
    /// Path of the container file in the image.
    pub config: String,
    /// Values of template variables. Omitted when empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<String, String>,
    /// The namespaces from which this entry may decrypt secrets, in addition to those in the sandbox file.
    /// Omitted when empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extra_secrets_namespaces: Vec<String>,
    /// IP addresses of the instances. Omitted when empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ip_addresses: Vec<String>,
    /// Whether the entry is a daemon or a one-off command.
    pub kind: ConfiguredProcessKind,
}

impl DeploymentHistoryProcess {
    fn new(entry: &ConfiguredProcess) -> DeploymentHistoryProcess {
        DeploymentHistoryProcess {
            instances: entry.instances,
            image: entry.image.clone(),
            config: entry.config.clone(),
            variables: entry.variables.clone(),
            extra_secrets_namespaces: entry.extra_secrets_namespaces.clone(),
            ip_addresses: entry.ip_addresses.iter().map(ToString::to_string).collect(),
            kind: entry.kind,
        }
    }
}

/// The daemons and commands of a processes file, by name, as recorded in one line of the deployment history.
pub type DeploymentHistoryProcessMap = BTreeMap<String, DeploymentHistoryProcess>;

/// Formats `processes` as a history line, including the trailing newline.
pub fn format_line(now: UtcDateTime, processes: &ProcessesFileConfig) -> String {
    let entries: DeploymentHistoryProcessMap = processes
        .iter()
        .map(|(n, e)| (n.clone(), DeploymentHistoryProcess::new(e)))
        .collect();
    // Serializing strings, numbers and maps with string keys cannot fail.
    let json = serde_json::to_string(&entries).unwrap_or_default();
    format!("{now} {json}\n")
}

/// Parses a history line, without its newline, into a timestamp and process entries. Returns `None` if the
/// line is corrupt.
pub fn parse(line: &str) -> Option<(UtcDateTime, DeploymentHistoryProcessMap)> {
    let (date, json) = line.split_once(' ')?;
    Some((UtcDateTime::parse(date)?, serde_json::from_str(json).ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::config;

    #[test]
    fn line_matches_documented_format() {
        let text = "web: {image: i.1, config: /c.yaml, instances: 2, variables: {b: x, a: y}, \
                    ip-addresses: [10.0.0.1], extra-secrets-namespaces: [n]}\n\
                    cmd: {image: i.1, config: /d.yaml, kind: Command}\n";
        let processes: ProcessesFileConfig = config::parse("x", text.as_bytes()).unwrap();
        let line = format_line(UtcDateTime::from_seconds(0), &processes);
        assert_eq!(
            line,
            "1970-01-01T00:00:00Z {\"cmd\":{\"instances\":1,\"image\":\"i.1\",\"config\":\"/d.yaml\",\
             \"kind\":\"Command\"},\"web\":{\"instances\":2,\"image\":\"i.1\",\"config\":\"/c.yaml\",\
             \"variables\":{\"a\":\"y\",\"b\":\"x\"},\"extra_secrets_namespaces\":[\"n\"],\
             \"ip_addresses\":[\"10.0.0.1\"],\"kind\":\"Daemon\"}}\n"
        );
        let (date, entries) = parse(line.trim_end()).unwrap();
        assert_eq!(date, UtcDateTime::from_seconds(0));
        assert_eq!(entries["web"].image, "i.1");
        assert_eq!(parse("1970-01-01T00:00:00Z {}").unwrap().1.len(), 0);
    }

    #[test]
    fn rejects_corrupt_lines() {
        for line in [
            "",
            "x {}",
            "1970-01-01T00:00:00Z",
            "1970-01-01T00:00:00Z {\"a\":{}}",
            "1970-01-01T00:00:00Z {",
        ] {
            assert_eq!(parse(line), None, "{line}");
        }
    }

    proptest! {
        #[test]
        fn never_panics(line: String) {
            let _ = parse(&line);
        }
    }
}
