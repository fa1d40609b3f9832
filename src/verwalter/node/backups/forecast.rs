//! Warns before a restore runs out of space, and before snapshots exceed `max-pause`.
//!
//! The warning compares the volumes' sizes with the data node's free space, so it does not cover a recovery on
//! another node.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use common::cli::units;
use serde_derive::{Deserialize, Serialize};
use sys::fs::{replace, space};
use verwalter_model::application::data::{DataReport, DataStatus};

use super::layout::BackupLayout;
use crate::host::data_directory::{DataDirectory, io_error};

/// The default of `lithos snapshot`.
const DEFAULT_MAX_PAUSE_MS: u64 = 5000;
const PAUSE_WARNING_PERCENT: u64 = 70;

/// The measurements of the last successful snapshot. They outlast a failed one.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotMeasurements {
    pub layout: BackupLayout,
    pub pause_ms: u64,
    pub reserve_bytes: u64,
    /// `false` for a btrfs snapshot, whose deletion frees no space.
    pub is_mirror: bool,
}

/// Returns the free space that a restore leaves. The reserve exists for emergencies, so a restore may use half of it.
pub fn restore_reserve(reserve_bytes: u64) -> u64 {
    reserve_bytes / 2
}

/// Adds the warnings and the sizes of the volumes to the data node's report.
pub fn add_to(report: &mut DataReport, directory: &DataDirectory, status: &DataStatus) {
    let json = fs::read(path(directory)).unwrap_or_default();
    let Ok(measured) = serde_json::from_slice::<SnapshotMeasurements>(&json) else {
        return;
    };
    let has_mirror = measured.is_mirror && directory.snapshot_dir().join("data").exists();
    // A restore in progress has already taken its space.
    if status.operation.is_none() {
        report.forecasts = measured.warnings(directory, status, has_mirror);
    }
    let sizes = measured.layout.volumes.into_iter();
    report.volume_bytes = sizes.map(|(name, size)| (name, size.bytes)).collect();
}

fn path(directory: &DataDirectory) -> PathBuf {
    directory.work_dir.join("measurements.json")
}

impl SnapshotMeasurements {
    pub fn save(&self, directory: &DataDirectory) -> Result<(), String> {
        let path = path(directory);
        replace(&path, serde_json::json!(self).to_string().as_bytes(), 0o600)
            .map_err(io_error("write", &path))
    }

    /// The texts omit the free space, because each change of a text causes a new schedule.
    fn warnings(&self, directory: &DataDirectory, status: &DataStatus, has_mirror: bool) -> Vec<String> {
        let (application, mut warnings) = (&directory.application, Vec::new());
        if space(&directory.work_dir).is_ok_and(|disk| !self.fits(disk.available, has_mirror)) {
            warnings.push(format!(
                "a restore of {application} would not fit on {}, because it needs {}; {}, or run `verwalter move {application} NODE`",
                status.node,
                units::size(self.layout.total(|_| true).restore_bytes),
                directory.space_remedy()
            ));
        }
        let limit = status.backup.max_pause.unwrap_or(DEFAULT_MAX_PAUSE_MS);
        if self.pause_ms.saturating_mul(100) >= limit * PAUSE_WARNING_PERCENT {
            let [pause, limit] = [self.pause_ms, limit].map(|ms| units::duration(Duration::from_millis(ms)));
            warnings.push(format!(
                "the last snapshot paused {application} for {pause}, and snapshots fail at {limit}; raise `max-pause` under `backup` in the sandbox, add memory, or put the volumes on btrfs"
            ));
        }
        warnings
    }

    fn fits(&self, available: u64, has_mirror: bool) -> bool {
        let size = self.layout.total(|_| true);
        let space = available.saturating_add(if has_mirror { size.bytes } else { 0 });
        space.saturating_sub(restore_reserve(self.reserve_bytes)) > size.restore_bytes
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    fn measurements(pause_ms: u64, reserve_bytes: u64) -> SnapshotMeasurements {
        SnapshotMeasurements {
            layout: BackupLayout::from_tags(&["volume-bytes=100:110:db".into()]),
            pause_ms,
            reserve_bytes,
            is_mirror: true,
        }
    }

    #[test]
    fn a_restore_can_use_the_mirror_and_half_of_the_reserve() {
        let fits = |available, has_mirror| measurements(0, 40).fits(available, has_mirror);
        assert_eq!(
            [fits(31, true), fits(30, true), fits(131, false), fits(130, false)],
            [true, false, true, false]
        );
    }

    #[test]
    fn each_warning_names_its_remedy() {
        let dir = TestTempDir::new();
        let directory = DataDirectory::at("shop", &dir.0.join("shop"));
        std::fs::create_dir_all(directory.work_dir.join("previous-1-1")).unwrap();
        let warnings = |pause_ms, reserve| {
            measurements(pause_ms, reserve)
                .warnings(&directory, &DataStatus::default(), true)
                .concat()
        };
        assert_eq!(warnings(3499, 0), "");
        assert!(warnings(3500, 0).contains("raise `max-pause`"));
        assert!(warnings(0, u64::MAX).contains(".shop/previous-1-1, or enlarge the disk"));
    }
}
