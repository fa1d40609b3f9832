//! The daemon's part of the cluster's backup. The leader starts a child process when work is due.

use std::io::Read;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use serde_json::{Map, Value};
use sys::time::MonotonicTime;

use super::contents::fingerprint;
use super::save::{ClusterBackupRecord, writable_location};
use crate::backups::settings::BackupSettings;
use crate::mesh::own_command;

/// The event loop runs about this often anyway, so the timer has no deadline of its own.
const POLL_INTERVAL: Duration = Duration::from_secs(4);
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(15);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(30 * 60);

#[derive(Default)]
pub struct ClusterBackupTimer {
    child: Option<Child>,
    next_poll_at: MonotonicTime,
    /// The fingerprint of the last attempt. A change, such as new credentials, ends the backoff.
    attempted: String,
    retry_at: MonotonicTime,
    retry_interval: Duration,
    error: Option<String>,
}

impl ClusterBackupTimer {
    pub fn error(&self) -> Option<String> {
        self.error.clone()
    }

    /// A new cluster has no `schedule`, but its keys are saved too.
    pub fn turn(
        &mut self,
        is_leader: impl FnOnce() -> bool,
        schedule: Option<&Map<String, Value>>,
        storage: &Path,
        now: MonotonicTime,
    ) {
        if now < self.next_poll_at {
            return;
        }
        self.next_poll_at = now + POLL_INTERVAL;
        self.collect_result(now);
        if self.child.is_some() {
            return;
        }
        // The child reports unreadable settings.
        let is_active = is_leader() && BackupSettings::are_installed() && writable_location() != Ok(None);
        let current = is_active.then(|| fingerprint(schedule.unwrap_or(&Map::new()), storage));
        match current.filter(|current| ClusterBackupRecord::load().has_due_work(current)) {
            None => (self.error, self.retry_interval, self.retry_at) = (None, Duration::ZERO, now),
            Some(current) if current == self.attempted && now < self.retry_at => {}
            Some(current) => {
                self.attempted = current;
                match own_command(&["cluster-backup", "refresh"], storage)
                    .stderr(Stdio::piped())
                    .spawn()
                {
                    Ok(child) => self.child = Some(child),
                    Err(e) => self.fail(format!("cannot run `verwalter cluster-backup`: {e}"), now),
                }
            }
        }
    }

    fn collect_result(&mut self, now: MonotonicTime) {
        let Some(status) = self.child.as_mut().and_then(|child| child.try_wait().transpose()) else {
            return;
        };
        let mut text = String::new();
        if let Some(mut stderr) = self.child.take().and_then(|child| child.stderr) {
            let _ = stderr.read_to_string(&mut text);
        }
        match text.trim().trim_start_matches("Fatal error: ") {
            _ if status.is_ok_and(|status| status.success()) => self.error = None,
            "" => self.fail(
                "`verwalter cluster-backup` was killed; check the node's free memory".into(),
                now,
            ),
            reason => self.fail(reason.into(), now),
        }
    }

    fn fail(&mut self, reason: String, now: MonotonicTime) {
        log::warn!("{reason}");
        self.retry_interval = (self.retry_interval * 2).clamp(MIN_RETRY_INTERVAL, MAX_RETRY_INTERVAL);
        (self.error, self.retry_at) = (Some(reason), now + self.retry_interval);
    }
}
