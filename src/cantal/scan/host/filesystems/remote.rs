//! Queries the disk usage of file systems that may hang, such as cluster file systems. The queries run in the
//! agent's helper process, so that they cannot block the agent.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use sys::fs::FileSystemSpace;

use crate::scan::helper::{ScanHelperClient, ScanHelperRequest, ScanHelperResponse, next_backoff};

/// The polling state of all file systems that may hang, by mount point.
#[derive(Debug, Default)]
pub struct RemoteFilesystemPollTable(BTreeMap<PathBuf, RemoteFilesystemPollStatus>);

#[derive(Debug, Default)]
struct RemoteFilesystemPollStatus {
    /// The file system's size and usage, if the helper process has reported them since the last metric scan.
    space: Option<FileSystemSpace>,
    has_failed: bool,
    /// Number of the metric scan in which the file system's usage is next requested, or `u64::MAX` while a
    /// request is outstanding.
    next_request_scan: u64,
    backoff: u64,
}

impl RemoteFilesystemPollTable {
    /// Removes and returns the disk usage that the helper process has reported for `mount_point` since the
    /// last scan. Returns `None` if there is no response yet, and `Some(None)` if the last request failed.
    pub fn take(&mut self, mount_point: &Path) -> Option<Option<FileSystemSpace>> {
        let state = self.0.get_mut(mount_point)?;
        let space = state.space.take();
        (space.is_some() || state.has_failed).then_some(space)
    }

    /// Replaces the set of mount points. Mount points that remain keep their state.
    pub fn set_mount_points<'a>(&mut self, mount_points: impl Iterator<Item = &'a Path>) {
        let mut before = std::mem::take(&mut self.0);
        let keep = |mount_point: &Path| (mount_point.into(), before.remove(mount_point).unwrap_or_default());
        self.0 = mount_points.map(keep).collect();
    }

    /// Asks the agent's helper process for the disk usage of each file system whose next poll is due.
    pub fn send_requests(&mut self, helper: &mut ScanHelperClient, scan_number: u64) {
        for (mount_point, state) in self
            .0
            .iter_mut()
            .filter(|(_, state)| state.next_request_scan <= scan_number)
        {
            state.next_request_scan = u64::MAX;
            helper.enqueue(
                ScanHelperRequest::FilesystemUsage(mount_point.clone()),
                state.backoff > 0,
            );
        }
    }

    /// Handles a response from the helper process. Returns a log message if the request failed.
    pub fn handle_response(
        &mut self,
        mount_point: &Path,
        response: io::Result<ScanHelperResponse>,
        scan_number: u64,
    ) -> Option<String> {
        let state = self.0.get_mut(mount_point)?;
        let decode = |response: &ScanHelperResponse| serde_json::from_slice(&response.text).ok();
        state.space = response.as_ref().ok().and_then(decode);
        state.has_failed = state.space.is_none();
        state.backoff = response.as_ref().map_or(next_backoff(state.backoff), |_| 0);
        state.next_request_scan = scan_number + state.backoff;
        response.err().map(|e| {
            format!(
                "cannot read the disk usage of {mount_point:?}: {e}; the agent will try again, but \
                 check that mount if this repeats"
            )
        })
    }
}
