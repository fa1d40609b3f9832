//! Posts to an outside service every minute, so that the service can raise an alarm when no node is left to do so.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use cluster::monitoring::{HEARTBEAT_FILE_NAME, HeartbeatResult};
use serde_json::json;
use sys::time::MonotonicTime;

use super::webhook::{self, RequestBody};

const INTERVAL: Duration = Duration::from_secs(60);
/// Uptime Kuma 1 accepts only GET here. Other URLs get no GET, because almost any wrong URL would accept one.
const UPTIME_KUMA_PATH: &str = "/api/push/";

#[derive(Debug, Default)]
pub struct HeartbeatSender {
    url_file: PathBuf,
    next_at: MonotonicTime,
    curl: Option<Child>,
    /// The URL to request with GET if the running POST fails.
    fallback_url: Option<String>,
    pub last_result: Option<HeartbeatResult>,
}

impl HeartbeatSender {
    /// Makes the next heartbeat due, so that a reload tests a new URL.
    pub fn configure(&mut self, config_dir: &Path) {
        // The result of a request to the previous URL must not count for the new one.
        if let Some(mut curl) = self.curl.take() {
            let _ = curl.kill().and_then(|()| curl.wait());
        }
        self.url_file = config_dir.join(HEARTBEAT_FILE_NAME);
        self.next_at = MonotonicTime::ZERO;
        self.fallback_url = None;
        self.last_result = None;
    }

    pub fn is_configured(&self) -> bool {
        self.url_file.symlink_metadata().is_ok()
    }

    /// Returns a warning for the first of consecutive failures. The outside service reports a lasting one.
    pub fn tick(&mut self, node: &str, now: MonotonicTime) -> Option<String> {
        let mut result = match &mut self.curl {
            Some(curl) => {
                let status = curl.try_wait().transpose()?;
                status
                    .map_err(|e| e.to_string())
                    .and_then(|status| webhook::result(curl, status))
            }
            None => Err(self.start_if_due(node, now).err()?),
        };
        self.curl = None;
        if let Some(url) = self.fallback_url.take().filter(|_| result.is_err()) {
            match self.start(&url, &RequestBody::Empty) {
                Ok(()) => return None,
                Err(reason) => result = Err(reason),
            }
        }
        let error = result.clone().err();
        let previous = self.last_result.replace(HeartbeatResult { error });
        let had_failed = previous.is_some_and(|previous| previous.error.is_some());
        result
            .err()
            .filter(|_| !had_failed)
            .map(|reason| format!("cannot send the heartbeat: {reason}"))
    }

    fn start_if_due(&mut self, node: &str, now: MonotonicTime) -> Result<(), String> {
        if now < self.next_at {
            return Ok(());
        }
        self.next_at = now + INTERVAL;
        if self.is_configured() {
            let url = webhook::read_url(&self.url_file)?;
            self.start(&url, &RequestBody::Json(json!({ "node": node })))?;
            self.fallback_url = url.contains(UPTIME_KUMA_PATH).then_some(url);
        }
        Ok(())
    }

    fn start(&mut self, url: &str, body: &RequestBody) -> Result<(), String> {
        let curl = webhook::request(url, body)?.spawn();
        self.curl = Some(curl.map_err(|e| format!("cannot run curl: {e}; install the package curl"))?);
        Ok(())
    }
}
