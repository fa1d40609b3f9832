//! Posts to an outside service every minute, so that the service can raise an alarm when no node is left to do so.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use cluster::monitoring::{HeartbeatResult, HEARTBEAT_FILE_NAME};
use serde_json::json;
use sys::time::MonotonicTime;

use super::webhook;

const INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct HeartbeatSender {
    url_file: PathBuf,
    next_at: MonotonicTime,
    curl: Option<Child>,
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
        self.last_result = None;
    }

    pub fn is_configured(&self) -> bool {
        self.url_file.symlink_metadata().is_ok()
    }

    /// Returns a warning for the first of consecutive failures. The outside service reports a lasting one.
    pub fn tick(&mut self, node: &str, now: MonotonicTime) -> Option<String> {
        let result = match &mut self.curl {
            Some(curl) => {
                let status = curl.try_wait().transpose()?;
                status
                    .map_err(|e| e.to_string())
                    .and_then(|status| webhook::result(curl, status))
            }
            None => Err(self.start_if_due(node, now).err()?),
        };
        self.curl = None;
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
            let curl = webhook::post(&self.url_file, &json!({ "node": node }))?.spawn();
            self.curl = Some(curl.map_err(|e| format!("cannot run curl: {e}; install the package curl"))?);
        }
        Ok(())
    }
}
