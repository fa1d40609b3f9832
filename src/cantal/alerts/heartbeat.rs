//! Posts to an outside service every minute, so that the service can raise an alarm when no node is left to do so.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use serde_json::json;
use sys::time::MonotonicTime;

use super::webhook;

const URL_FILE_NAME: &str = "heartbeat";
const INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct HeartbeatSender {
    url_file: PathBuf,
    next_at: MonotonicTime,
    curl: Option<Child>,
    has_failed: bool,
}

impl HeartbeatSender {
    /// Makes the next heartbeat due, so that a reload tests a new URL.
    pub fn configure(&mut self, config_dir: &Path) {
        (self.url_file, self.next_at, self.has_failed) =
            (config_dir.join(URL_FILE_NAME), MonotonicTime::ZERO, false);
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
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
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
        if self.url_file.symlink_metadata().is_ok() {
            let curl = webhook::post(&self.url_file, &json!({ "node": node }))?.spawn();
            self.curl = Some(curl.map_err(|e| format!("cannot run curl: {e}; install the package curl"))?);
        }
        Ok(())
    }
}
