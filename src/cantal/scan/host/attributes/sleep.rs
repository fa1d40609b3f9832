//! Detects sleeping disks and GPUs, whose sensors must not be read.

use std::path::{Path, PathBuf};

use sys::proc::parse_numbers;

use super::files::{list_entries, read_trimmed};

/// Detects whether a device is in a power-saving state. Reading the temperature of a sleeping device would
/// wake it or keep it awake.
#[derive(Debug, Clone)]
pub enum DeviceSleepDetector {
    /// A rotational disk. Holds the path of the disk's `stat` file, and the numbers of sectors read and
    /// written as of the last check. See `Documentation/hwmon/drivetemp.rst` in the kernel tree.
    Disk(PathBuf, Vec<u64>),
    /// A GPU: the path of its `power/runtime_status` file.
    Gpu(PathBuf),
}

impl DeviceSleepDetector {
    /// Returns a detector if the device is a rotational disk.
    pub fn for_disk(device: &Path) -> Option<DeviceSleepDetector> {
        let (_, disk) = list_entries(&device.join("block"), "").pop()?;
        let mut detector = DeviceSleepDetector::Disk(disk.join("stat"), Vec::new());
        detector.is_awake();
        (read_trimmed(&disk.join("queue/rotational")) == "1").then_some(detector)
    }

    /// Returns `true` if the device is awake. The check does not access the device itself. A disk counts as
    /// awake if it has read or written data since the last call.
    pub fn is_awake(&mut self) -> bool {
        match self {
            DeviceSleepDetector::Disk(stat, before) => {
                let sectors = parse_numbers(read_trimmed(stat).as_bytes())
                    .skip(2)
                    .step_by(4)
                    .take(2)
                    .collect();
                std::mem::replace(before, sectors) != *before
            }
            DeviceSleepDetector::Gpu(status) => !read_trimmed(status).starts_with("suspend"),
        }
    }
}
