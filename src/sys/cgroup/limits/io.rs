//! Per-device I/O limits and their control file syntax in cgroup v1 and v2. This module does no I/O.
//!
//! See `io.max` in `cgroup-v2.rst`, and `cgroup-v1/blkio-controller.rst`.

use super::{CgroupControlFileSetting, CgroupVersion, setting};

/// Bandwidth and IOPS limits for one block device. `None` means unlimited.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceIoLimit {
    /// Major and minor number of a whole disk. The kernel does not accept partitions.
    pub device: (u32, u32),
    /// Maximum bytes read per second.
    pub read_bytes: Option<u64>,
    /// Maximum bytes written per second.
    pub write_bytes: Option<u64>,
    /// Maximum read operations per second.
    pub read_operations: Option<u64>,
    /// Maximum write operations per second.
    pub write_operations: Option<u64>,
}

/// The cgroup v1 control files for the four bandwidth and IOPS limits, in the order in which
/// `DeviceIoLimit::rates` returns the limits.
const V1_THROTTLE_FILES: [&[&str]; 4] = [
    &["blkio.throttle.read_bps_device"],
    &["blkio.throttle.write_bps_device"],
    &["blkio.throttle.read_iops_device"],
    &["blkio.throttle.write_iops_device"],
];

impl DeviceIoLimit {
    /// Combines two sets of limits by taking the lower value of each bandwidth and IOPS limit. The result
    /// applies to the device of `self`.
    pub fn stricter(&self, other: &DeviceIoLimit) -> DeviceIoLimit {
        let min_limit = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).min();
        DeviceIoLimit {
            device: self.device,
            read_bytes: min_limit(self.read_bytes, other.read_bytes),
            write_bytes: min_limit(self.write_bytes, other.write_bytes),
            read_operations: min_limit(self.read_operations, other.read_operations),
            write_operations: min_limit(self.write_operations, other.write_operations),
        }
    }

    fn rates(&self) -> [Option<u64>; 4] {
        [
            self.read_bytes,
            self.write_bytes,
            self.read_operations,
            self.write_operations,
        ]
    }

    /// Formats the limits as a line for the v2 file `io.max`: `MAJ:MIN rbps=… wbps=… riops=… wiops=…`.
    pub(super) fn io_max_line(&self) -> String {
        let (major, minor) = self.device;
        let mut line = format!("{major}:{minor}");
        for (name, rate) in ["rbps", "wbps", "riops", "wiops"].into_iter().zip(self.rates()) {
            let rate = rate.map_or("max".to_string(), |n| n.to_string());
            line.push_str(&format!(" {name}={rate}"));
        }
        line
    }

    /// Returns a cgroup v1 control file write for each bandwidth or IOPS limit that is set.
    pub(super) fn v1_settings(&self) -> Vec<CgroupControlFileSetting> {
        let (major, minor) = self.device;
        let values = V1_THROTTLE_FILES.into_iter().zip(self.rates());
        values
            .filter_map(|(file, rate)| Some(setting("io", file, format!("{major}:{minor} {}", rate?), false)))
            .collect()
    }
}

/// Returns the control file writes that remove leftover I/O limits from a cgroup. A limit is left over if the
/// cgroup has it but `configured` does not. The `read` callback returns the contents of a control file.
pub(super) fn stale_limit_resets(
    configured: &[DeviceIoLimit],
    version: CgroupVersion,
    read: impl Fn(&str) -> String,
) -> Vec<CgroupControlFileSetting> {
    match version {
        CgroupVersion::V2 => {
            let is_stale = |device: &(u32, u32)| !configured.iter().any(|max| max.device == *device);
            let unlimited = |device| DeviceIoLimit {
                device,
                ..DeviceIoLimit::default()
            };
            let stale_devices = parse_devices(&read("io.max")).into_iter().filter(is_stale);
            stale_devices
                .map(|device| setting("io", &["io.max"], unlimited(device).io_max_line(), true))
                .collect()
        }
        CgroupVersion::V1 => {
            let current_settings: Vec<CgroupControlFileSetting> =
                configured.iter().flat_map(DeviceIoLimit::v1_settings).collect();
            V1_THROTTLE_FILES
                .into_iter()
                .flat_map(|files| v1_stale_limit_resets(files, &current_settings, &read))
                .collect()
        }
    }
}

/// Returns the writes to one cgroup v1 throttle file that remove I/O limits which are no longer configured.
/// Writing a rate of 0 removes a limit.
fn v1_stale_limit_resets(
    files: &'static [&'static str],
    current_settings: &[CgroupControlFileSetting],
    read: impl Fn(&str) -> String,
) -> Vec<CgroupControlFileSetting> {
    let text = files.first().map(|file| read(file)).unwrap_or_default();
    let is_configured = |device: &str| {
        let same =
            |s: &CgroupControlFileSetting| s.files == files && s.value.split(' ').next() == Some(device);
        current_settings.iter().any(same)
    };
    let names = parse_devices(&text)
        .into_iter()
        .map(|(major, minor)| format!("{major}:{minor}"));
    names
        .filter(|device| !is_configured(device))
        .map(|device| setting("io", files, format!("{device} 0"), true))
        .collect()
}

/// Parses the device number at the start of each `MAJ:MIN …` line.
fn parse_devices(text: &str) -> Vec<(u32, u32)> {
    let device = |line: &str| {
        let (major, minor) = line.split_ascii_whitespace().next()?.split_once(':')?;
        Some((major.parse().ok()?, minor.parse().ok()?))
    };
    text.lines().filter_map(device).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_limit(minor: u32, read_bytes: Option<u64>) -> DeviceIoLimit {
        DeviceIoLimit {
            device: (8, minor),
            read_bytes,
            ..DeviceIoLimit::default()
        }
    }

    #[test]
    fn stricter_picks_lower_rate() {
        let both = read_limit(0, Some(5)).stricter(&read_limit(0, Some(3)));
        assert_eq!(both.read_bytes, Some(3));
        let one = read_limit(0, None).stricter(&read_limit(0, Some(3)));
        assert_eq!((one.read_bytes, one.write_bytes), (Some(3), None));
    }

    #[test]
    fn clears_stale_limits() {
        let text = "8:0 rbps=1 wbps=max riops=max wiops=max\n8:16 rbps=2 wbps=max riops=max wiops=max\nno\n";
        let resets = stale_limit_resets(&[read_limit(0, Some(9))], CgroupVersion::V2, |_| text.to_string());
        let values: Vec<_> = resets.iter().map(|s| s.value.as_str()).collect();
        assert_eq!(values, ["8:16 rbps=max wbps=max riops=max wiops=max"]);
        let v1 = |file: &str| match file {
            "blkio.throttle.read_bps_device" => "8:0 1\n8:16 2\n".to_string(),
            "blkio.throttle.write_iops_device" => "8:0 7\n".to_string(),
            _ => String::new(),
        };
        let resets = stale_limit_resets(&[read_limit(0, Some(9))], CgroupVersion::V1, v1);
        let values: Vec<_> = resets.iter().map(|s| (s.files[0], s.value.as_str())).collect();
        assert_eq!(
            values,
            [
                ("blkio.throttle.read_bps_device", "8:16 0"),
                ("blkio.throttle.write_iops_device", "8:0 0")
            ]
        );
    }
}
