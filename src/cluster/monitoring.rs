//! cantal's configuration directory, which `verwalter setup` writes, and the agent's reports about it.

use serde_derive::{Deserialize, Serialize};

pub const CONFIG_DIR: &str = "/etc/cantal";
pub const WEBHOOK_FILE_NAME: &str = "webhook";
pub const HEARTBEAT_FILE_NAME: &str = "heartbeat";

/// The part of the `/v2/alerts` response that `verwalter setup` reads.
#[derive(Serialize, Deserialize)]
pub struct MonitoringReport {
    pub monitoring: AgentMonitoringStatus,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct AgentMonitoringStatus {
    pub config: ConfigLoadStatus,
    pub gaps: MonitoringGaps,
    /// `None` until a heartbeat has finished since the last reload.
    pub last_heartbeat: Option<HeartbeatResult>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ConfigLoadStatus {
    pub directory: String,
    pub load_count: u64,
    /// Names or patterns. Only the agent's log has the errors, because they can quote a secret.
    pub invalid_files: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HeartbeatResult {
    pub error: Option<String>,
}

/// The settings that a node is known to lack. The default stands for a node that has not reported any.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MonitoringGaps {
    pub lacks_receiver: bool,
    pub lacks_heartbeat: bool,
}

impl MonitoringGaps {
    /// Returns the line that `status` and `deploy` print.
    pub fn notice(self, node: &str) -> Option<String> {
        let (problem, options) = match (self.lacks_receiver, self.lacks_heartbeat) {
            (false, false) => return None,
            (true, false) => ("no alert receiver, so its alerts reach nobody", "--webhook"),
            (false, true) => (
                "no heartbeat, and no other node can report its outage",
                "--heartbeat URL",
            ),
            (true, true) => (
                "no alert receiver and no heartbeat, so outages go unreported",
                "--webhook --heartbeat URL",
            ),
        };
        Some(format!(
            "note: {} has {problem}; run `verwalter setup {options}`\n",
            node.escape_debug()
        ))
    }
}

/// Returns the URL in `text` without surrounding whitespace. The URL is a secret, so the error does not quote it.
pub fn parse_webhook_url(text: &str) -> Result<&str, &'static str> {
    let url = text.trim();
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"));
    match rest {
        Some(rest) if !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(url),
        _ => Err("the webhook must be a single URL that starts with https:// or http://"),
    }
}

#[cfg(test)]
mod tests {
    use super::parse_webhook_url;

    #[test]
    fn accepts_only_one_http_url() {
        assert_eq!(
            parse_webhook_url(" https://chat/x?a=b\n"),
            Ok("https://chat/x?a=b")
        );
        for text in [
            "",
            "https://",
            "chat/x",
            "file:///x",
            "https://a\noutput = x",
            "https://a b",
        ] {
            assert!(parse_webhook_url(text).is_err(), "{text}");
        }
    }
}
