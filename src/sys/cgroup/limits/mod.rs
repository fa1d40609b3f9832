//! Resource limits for a cgroup, and their translation to the control files of cgroup v1 and v2.
//!
//! This module does no I/O. It computes the values, and the `scope` module writes them. See
//! `Documentation/admin-guide/cgroup-v2.rst` and `cgroup-v1/` in the kernel sources.
//!
//! | Key of the container file | cgroup v2 | cgroup v1 |
//! |---|---|---|
//! | `memory-limit` | `memory.max` | `memory.limit_in_bytes` |
//! | `memory-high` | `memory.high` | Not supported |
//! | `memory-swap` | `memory.swap.max` | `memory.memsw.limit_in_bytes`, as memory plus swap |
//! | `cpu-shares` | `cpu.weight` | `cpu.shares` |
//! | `cpu-quota` | `cpu.max` | `cpu.cfs_quota_us`, `cpu.cfs_period_us` |
//! | `pids-limit` | `pids.max` | `pids.max` |
//! | `io-weight` | `io.weight`, `io.bfq.weight` | `blkio.bfq.weight` |
//! | `io-limit` | `io.max` | `blkio.throttle.*` |

mod io;

use super::CgroupVersion;
pub use io::DeviceIoLimit;

/// Length of the scheduling period to which the CPU quota applies, in microseconds.
pub const CPU_PERIOD_US: u64 = 100_000;

/// The v2 names of the controllers that enforce [`CgroupLimits`].
pub const LIMITING_CONTROLLERS: [&str; 4] = ["memory", "cpu", "pids", "io"];

/// The kernel's default CPU weight, in cgroup v1 shares.
pub const DEFAULT_CPU_SHARES: u64 = 1024;

/// The kernel's default I/O weight for a cgroup.
pub const DEFAULT_IO_WEIGHT: u64 = 100;

/// Resource limits of a cgroup. `None` or an empty list means unlimited.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CgroupLimits {
    /// Hard memory limit in bytes. At the limit the kernel reclaims memory and then invokes the OOM killer.
    pub memory: Option<u64>,
    /// Memory usage in bytes above which the cgroup is throttled. cgroup v2 only.
    pub memory_high: Option<u64>,
    /// Swap limit in bytes, in addition to the memory limit.
    pub memory_swap: Option<u64>,
    /// CPU weight in cgroup v1 shares, from 2 to 262144. The default is 1024.
    pub cpu_shares: Option<u64>,
    /// CPU time in microseconds per `CPU_PERIOD_US`, at least 1000. For example, 150000 is 1.5 CPUs.
    pub cpu_quota: Option<u64>,
    /// Maximum number of processes and threads.
    pub pids: Option<u64>,
    /// I/O weight, from 1 to 10000. The default is 100.
    pub io_weight: Option<u64>,
    /// I/O bandwidth and IOPS limits per device.
    pub io_max: Vec<DeviceIoLimit>,
    /// Whether the OOM killer kills the whole cgroup instead of a single process. cgroup v2 only.
    pub oom_group: bool,
}

/// A value to write to a cgroup control file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupControlFileSetting {
    /// The controller's v2 name: `memory`, `cpu`, `pids` or `io`.
    pub controller: &'static str,
    /// Candidate file names. The first file that exists is written.
    pub files: &'static [&'static str],
    pub value: String,
    /// Whether `value` is the default for a new cgroup. Defaults are only written when a cgroup is reused.
    pub is_default: bool,
    /// Whether the setting can be skipped silently if the kernel has none of the control files in `files`.
    pub is_optional: bool,
}

/// The name of a limit that the cgroup version in use does not support.
pub type UnsupportedCgroupLimit = &'static str;

impl CgroupLimits {
    /// Returns the control file values for `controller`, in the order in which they must be written. Also
    /// returns the name of a configured limit that cgroup `version` does not support, if there is one.
    pub fn settings(
        &self,
        controller: &str,
        version: CgroupVersion,
    ) -> (Vec<CgroupControlFileSetting>, Option<UnsupportedCgroupLimit>) {
        match (controller, version) {
            ("memory", CgroupVersion::V2) => (self.memory_v2(), None),
            ("memory", CgroupVersion::V1) => (self.memory_v1(), self.memory_high.map(|_| "memory-high")),
            ("cpu", CgroupVersion::V2) => (self.cpu_v2(), None),
            ("cpu", CgroupVersion::V1) => (self.cpu_v1(), None),
            ("pids", _) => (vec![limit_setting("pids", &["pids.max"], self.pids, "max")], None),
            ("io", CgroupVersion::V2) => (self.io_v2(), None),
            ("io", CgroupVersion::V1) => (self.io_v1(), None),
            _ => (Vec::new(), None),
        }
    }

    /// Returns whether any configured limit needs `controller`.
    pub fn uses_controller(&self, controller: &str) -> bool {
        match controller {
            "memory" => {
                self.memory_limit().is_some()
                    || self.memory_high.is_some()
                    || self.memory_swap.is_some()
                    || self.oom_group
            }
            "cpu" => self.cpu_shares.is_some() || self.cpu_quota.is_some(),
            "pids" => self.pids.is_some(),
            "io" => self.io_weight.is_some() || !self.io_max.is_empty(),
            _ => false,
        }
    }

    fn memory_v2(&self) -> Vec<CgroupControlFileSetting> {
        vec![
            limit_setting("memory", &["memory.high"], self.memory_high, "max"),
            limit_setting("memory", &["memory.max"], self.memory_limit(), "max"),
            self.optional_unless_swap_configured(limit_setting(
                "memory",
                &["memory.swap.max"],
                self.swap_limit(),
                "max",
            )),
            setting(
                "memory",
                &["memory.oom.group"],
                u64::from(self.oom_group),
                !self.oom_group,
            ),
        ]
    }

    /// Returns the memory limit. Values of `i64::MAX` and above mean unlimited.
    fn memory_limit(&self) -> Option<u64> {
        self.memory.filter(|bytes| *bytes < i64::MAX as u64)
    }

    /// Returns the swap limit in bytes. If a memory limit is configured without a swap limit, returns 0.
    /// Otherwise the container could exceed its memory limit by using swap.
    fn swap_limit(&self) -> Option<u64> {
        self.memory_swap.or(self.memory_limit().map(|_| 0))
    }

    /// Marks `setting` as optional unless a swap limit was configured. Kernels without swap accounting lack
    /// the swap control files.
    fn optional_unless_swap_configured(&self, setting: CgroupControlFileSetting) -> CgroupControlFileSetting {
        let is_optional = setting.is_optional || self.memory_swap.is_none();
        CgroupControlFileSetting {
            is_optional,
            ..setting
        }
    }

    /// Returns the cgroup v1 memory settings. The kernel rejects a combined memory and swap limit that is
    /// below the memory limit, so the caller has to write the two limits in the right order.
    fn memory_v1(&self) -> Vec<CgroupControlFileSetting> {
        let (memory, swap) = (self.memory_limit(), self.swap_limit());
        let memory_and_swap = memory.zip(swap).map(|(memory, swap)| memory.saturating_add(swap));
        let memsw_setting = limit_setting("memory", &["memory.memsw.limit_in_bytes"], memory_and_swap, "-1");
        vec![
            limit_setting("memory", &["memory.limit_in_bytes"], memory, "-1"),
            self.optional_unless_swap_configured(memsw_setting),
        ]
    }

    fn cpu_v2(&self) -> Vec<CgroupControlFileSetting> {
        let weight = self.cpu_shares.map_or(100, cpu_weight);
        let quota = self
            .cpu_quota
            .map_or("max".into(), |quota| quota.max(1000).to_string());
        vec![
            setting("cpu", &["cpu.weight"], weight, self.cpu_shares.is_none()),
            setting(
                "cpu",
                &["cpu.max"],
                format!("{quota} {CPU_PERIOD_US}"),
                self.cpu_quota.is_none(),
            ),
        ]
    }

    fn cpu_v1(&self) -> Vec<CgroupControlFileSetting> {
        let shares = self
            .cpu_shares
            .map_or(DEFAULT_CPU_SHARES, |shares| shares.clamp(2, 262_144));
        let quota = self
            .cpu_quota
            .map_or("-1".into(), |quota| quota.max(1000).to_string());
        let no_quota = self.cpu_quota.is_none();
        vec![
            setting("cpu", &["cpu.shares"], shares, self.cpu_shares.is_none()),
            setting("cpu", &["cpu.cfs_period_us"], CPU_PERIOD_US, no_quota),
            setting("cpu", &["cpu.cfs_quota_us"], quota, no_quota),
        ]
    }

    /// Returns settings that clear obsolete I/O limits left in a reused cgroup. `read` returns the contents
    /// of a control file.
    pub fn stale_limit_resets(
        &self,
        controller: &str,
        version: CgroupVersion,
        read: impl Fn(&str) -> String,
    ) -> Vec<CgroupControlFileSetting> {
        match controller {
            "io" => io::stale_limit_resets(&self.io_max, version, read),
            _ => Vec::new(),
        }
    }

    fn io_v2(&self) -> Vec<CgroupControlFileSetting> {
        let weight = self.io_weight.unwrap_or(DEFAULT_IO_WEIGHT).clamp(1, 10_000);
        // Set both files, because each disk uses either the `io.cost` model or the BFQ scheduler.
        let files: [(&[&str], u64); 2] = [(&["io.weight"], weight), (&["io.bfq.weight"], bfq_weight(weight))];
        let weights = files.map(|(file, weight)| CgroupControlFileSetting {
            is_optional: true,
            ..setting("io", file, format!("default {weight}"), self.io_weight.is_none())
        });
        let mut settings = Vec::from(weights);
        settings.extend(
            self.io_max
                .iter()
                .map(|max| setting("io", &["io.max"], max.io_max_line(), false)),
        );
        settings
    }

    fn io_v1(&self) -> Vec<CgroupControlFileSetting> {
        let weight = bfq_weight(self.io_weight.unwrap_or(DEFAULT_IO_WEIGHT));
        let file: &[&str] = &["blkio.bfq.weight", "blkio.weight"];
        let mut settings = vec![CgroupControlFileSetting {
            is_optional: true,
            ..setting("io", file, weight, self.io_weight.is_none())
        }];
        settings.extend(self.io_max.iter().flat_map(DeviceIoLimit::v1_settings));
        settings
    }
}

/// Converts v1 CPU shares (2 to 262144) linearly to a v2 CPU weight (1 to 10000).
pub fn cpu_weight(shares: u64) -> u64 {
    1 + (shares.clamp(2, 262_144) - 2) * 9999 / 262_142
}

/// Converts a v2 I/O weight (1 to 10000) to a BFQ scheduler weight (1 to 1000). The default of 100 maps to
/// 100.
fn bfq_weight(weight: u64) -> u64 {
    match weight.clamp(1, 10_000) {
        low @ 0..=100 => low,
        high => 100 + (high - 100) * 900 / 9900,
    }
}

fn limit_setting(
    controller: &'static str,
    files: &'static [&'static str],
    value: Option<u64>,
    unlimited: &str,
) -> CgroupControlFileSetting {
    // The kernel parses signed integers and treats the maximum value as unlimited.
    let text = value.map_or(unlimited.to_string(), |n| n.min(i64::MAX as u64).to_string());
    setting(controller, files, text, value.is_none())
}

fn setting(
    controller: &'static str,
    files: &'static [&'static str],
    value: impl ToString,
    is_default: bool,
) -> CgroupControlFileSetting {
    CgroupControlFileSetting {
        controller,
        files,
        value: value.to_string(),
        is_default,
        is_optional: is_default,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(limits: &CgroupLimits, controller: &str, version: CgroupVersion) -> Vec<String> {
        let (settings, _) = limits.settings(controller, version);
        let line = |s: &CgroupControlFileSetting| {
            format!(
                "{}{}={}",
                if s.is_default { "-" } else { "" },
                s.files[0],
                s.value
            )
        };
        settings.iter().map(line).collect()
    }

    fn all_limits() -> CgroupLimits {
        CgroupLimits {
            memory: Some(64 << 20),
            memory_high: Some(48 << 20),
            memory_swap: Some(1 << 20),
            cpu_shares: Some(512),
            cpu_quota: Some(150_000),
            pids: Some(50),
            io_weight: Some(200),
            io_max: vec![DeviceIoLimit {
                device: (8, 16),
                read_bytes: Some(1000),
                write_operations: Some(7),
                ..DeviceIoLimit::default()
            }],
            oom_group: true,
        }
    }

    #[test]
    fn converts_cpu_shares_to_weights() {
        let weights = [0, 2, 512, 1024, 262_144, u64::MAX].map(cpu_weight);
        assert_eq!(weights, [1, 1, 20, 39, 10_000, 10_000]);
    }

    #[test]
    fn converts_io_weights_to_bfq_weights() {
        assert_eq!(
            [0, 1, 100, 200, 10_000, u64::MAX].map(bfq_weight),
            [1, 1, 100, 109, 1000, 1000]
        );
    }

    #[test]
    fn generates_v2_settings() {
        let (limits, v2) = (all_limits(), CgroupVersion::V2);
        assert_eq!(
            lines(&limits, "memory", v2),
            [
                "memory.high=50331648",
                "memory.max=67108864",
                "memory.swap.max=1048576",
                "memory.oom.group=1"
            ]
        );
        assert_eq!(
            lines(&limits, "cpu", v2),
            ["cpu.weight=20", "cpu.max=150000 100000"]
        );
        assert_eq!(lines(&limits, "pids", v2), ["pids.max=50"]);
        assert_eq!(
            lines(&limits, "io", v2),
            [
                "io.weight=default 200",
                "io.bfq.weight=default 109",
                "io.max=8:16 rbps=1000 wbps=max riops=max wiops=7"
            ]
        );
    }

    #[test]
    fn generates_v1_settings() {
        let (limits, v1) = (all_limits(), CgroupVersion::V1);
        assert_eq!(
            lines(&limits, "memory", v1),
            [
                "memory.limit_in_bytes=67108864",
                "memory.memsw.limit_in_bytes=68157440"
            ]
        );
        assert_eq!(
            lines(&limits, "cpu", v1),
            [
                "cpu.shares=512",
                "cpu.cfs_period_us=100000",
                "cpu.cfs_quota_us=150000"
            ]
        );
        assert_eq!(
            lines(&limits, "io", v1),
            [
                "blkio.bfq.weight=109",
                "blkio.throttle.read_bps_device=8:16 1000",
                "blkio.throttle.write_iops_device=8:16 7"
            ]
        );
        assert!(limits.settings("memory", v1).1.is_some());
    }

    #[test]
    fn empty_limits_produce_only_defaults() {
        let none = CgroupLimits::default();
        for controller in ["memory", "cpu", "pids", "io"] {
            assert!(!none.uses_controller(controller) && all_limits().uses_controller(controller));
            for version in [CgroupVersion::V1, CgroupVersion::V2] {
                let (settings, missing) = none.settings(controller, version);
                assert!(
                    missing.is_none() && settings.iter().all(|s| s.is_default),
                    "{controller}"
                );
            }
        }
        assert_eq!(
            lines(&none, "memory", CgroupVersion::V1)[0],
            "-memory.limit_in_bytes=-1"
        );
        assert_eq!(lines(&none, "pids", CgroupVersion::V2), ["-pids.max=max"]);
    }

    /// The default memory limit in a container's configuration is 2⁶³−1. Adding the swap limit to such a
    /// large memory limit must not overflow.
    #[test]
    fn maximum_value_means_unlimited() {
        for memory in [i64::MAX as u64, u64::MAX] {
            let limits = CgroupLimits {
                memory: Some(memory),
                ..CgroupLimits::default()
            };
            assert_eq!(
                limits.settings("memory", CgroupVersion::V2),
                CgroupLimits::default().settings("memory", CgroupVersion::V2)
            );
            assert!(!limits.uses_controller("memory"));
        }
        let limits = CgroupLimits {
            memory: Some(1 << 62),
            memory_swap: Some(u64::MAX),
            ..CgroupLimits::default()
        };
        let both = format!("memory.memsw.limit_in_bytes={}", i64::MAX);
        assert_eq!(lines(&limits, "memory", CgroupVersion::V1)[1], both);
    }

    #[test]
    fn memory_limit_disables_swap_by_default() {
        let limits = CgroupLimits {
            memory: Some(4096),
            ..CgroupLimits::default()
        };
        assert!(lines(&limits, "memory", CgroupVersion::V2).contains(&"memory.swap.max=0".to_string()));
        assert!(
            lines(&limits, "memory", CgroupVersion::V1)
                .contains(&"memory.memsw.limit_in_bytes=4096".to_string())
        );
    }
}
