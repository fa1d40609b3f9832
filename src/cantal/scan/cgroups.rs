//! Determines the cgroup name of each process and collects the kernel's per-cgroup statistics (see
//! cgroups(7)).

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::metrics::values::MetricValue;
use sys::cgroup::CgroupVersion;
use sys::cgroup::layout::{
    CgroupMembership, CgroupMount, cgroup_path_in, parse_memberships, parse_mounts, relative_to_mount,
};
use sys::proc::{OpenProcFile, find_field, parse_number};

use super::parse::{gauge, words};
use crate::history::{CachedSeriesIndex, MetricHistory, TimeSeriesKey};

/// A cgroup is no longer tracked after it has contained no process for this many metric scans.
const EXPIRY_SCANS: u64 = 2;
/// Number of metric scans between checks for statistics files that a cgroup did not have before. Such files
/// appear when a controller is enabled at runtime.
const DISCOVERY_INTERVAL_SCANS: u64 = 30;

/// Number of scans between two reads of the files in `SLOW_FILES`.
const SLOW_READ_INTERVAL_SCANS: u64 = 8;
/// The cgroup files that are not read on every metric scan. Resource limits rarely change, and `memory.stat`
/// is expensive for the kernel to compute.
const SLOW_FILES: [&str; 5] = [
    "memory.stat",
    "memory.max",
    "memory.limit_in_bytes",
    "memory.events",
    "pids.max",
];
/// A cgroup's `memory.stat` file is normally read only every few scans. It is read earlier if the cgroup's
/// memory usage has changed by more than this many bytes plus one sixteenth of the usage.
const MEMORY_CHANGE_THRESHOLD_BYTES: u64 = 4 << 20;
/// A cgroup limit of at least this value means "no limit". cgroup v1 reports "no limit" as a huge number
/// rounded down to whole pages.
const UNLIMITED_THRESHOLD: u64 = 1 << 62;

/// The location of a value within a cgroup file.
#[derive(Debug, Clone, Copy)]
enum CgroupFileValueLocation {
    /// The value does not exist in cgroup v1.
    Unavailable,
    /// The file contains only the value.
    WholeFile,
    /// The file contains only the value, in nanoseconds.
    Nanoseconds,
    /// The value is on the line that starts with this key.
    Line(&'static str),
    /// The value is on the line with the first key or, on older kernels, with the second key.
    Either(&'static str, &'static str),
    /// The file has a value for each block device, written as `key 123` or `key=123`. The metric is the sum
    /// over all devices.
    DeviceSum(&'static str),
    /// The value is the `total` of the PSI line `some avg10=0.00 … total=123`.
    Pressure,
}

use CgroupFileValueLocation::{DeviceSum, Either, Line, Nanoseconds, Pressure, Unavailable, WholeFile};

/// Definition of a cgroup metric: its name, whether it is a counter, its cgroup v1 source (controller, file,
/// location) and its cgroup v2 source (file, location).
type CgroupMetricSpec = (
    &'static str,
    bool,
    (&'static str, &'static str, CgroupFileValueLocation),
    (&'static str, CgroupFileValueLocation),
);

const NOT_IN_V1: (&str, &str, CgroupFileValueLocation) = ("", "", Unavailable);
const V1_IO_BYTES_FILE: &str = "blkio.throttle.io_service_bytes";
const V1_IO_OPS_FILE: &str = "blkio.throttle.io_serviced";

#[rustfmt::skip]
const CGROUP_METRICS: [CgroupMetricSpec; 23] = [
    ("cgroup.cpu.usage",          true,  ("cpuacct", "cpuacct.usage", Nanoseconds),               ("cpu.stat", Line("usage_usec"))),
    ("cgroup.cpu.user",           true,  ("cpuacct", "cpuacct.usage_user", Nanoseconds),          ("cpu.stat", Line("user_usec"))),
    ("cgroup.cpu.system",         true,  ("cpuacct", "cpuacct.usage_sys", Nanoseconds),           ("cpu.stat", Line("system_usec"))),
    ("cgroup.cpu.throttled",      true,  ("cpu", "cpu.stat", Line("nr_throttled")),               ("cpu.stat", Line("nr_throttled"))),
    ("cgroup.cpu.throttled_time", true,  NOT_IN_V1,                                                 ("cpu.stat", Line("throttled_usec"))),
    ("cgroup.cpu.pressure",       true,  NOT_IN_V1,                                                 ("cpu.pressure", Pressure)),
    ("cgroup.memory.current",     false, ("memory", "memory.usage_in_bytes", WholeFile),              ("memory.current", WholeFile)),
    ("cgroup.memory.limit",       false, ("memory", "memory.limit_in_bytes", WholeFile),              ("memory.max", WholeFile)),
    ("cgroup.memory.swap",        false, ("memory", "memory.stat", Line("total_swap")),           ("memory.swap.current", WholeFile)),
    ("cgroup.memory.anonymous",   false, ("memory", "memory.stat", Line("total_rss")),            ("memory.stat", Line("anon"))),
    ("cgroup.memory.file",        false, ("memory", "memory.stat", Line("total_cache")),          ("memory.stat", Line("file"))),
    ("cgroup.memory.inactive_file", false, ("memory", "memory.stat", Line("total_inactive_file")),  ("memory.stat", Line("inactive_file"))),
    ("cgroup.memory.kernel",      false, NOT_IN_V1,                                                 ("memory.stat", Either("kernel", "slab"))),
    ("cgroup.memory.faults",      true,  ("memory", "memory.stat", Line("total_pgmajfault")),     ("memory.stat", Line("pgmajfault"))),
    ("cgroup.memory.killed",      true,  ("memory", "memory.oom_control", Line("oom_kill")),      ("memory.events", Line("oom_kill"))),
    ("cgroup.memory.pressure",    true,  NOT_IN_V1,                                                 ("memory.pressure", Pressure)),
    ("cgroup.pids.current",       false, ("pids", "pids.current", WholeFile),                         ("pids.current", WholeFile)),
    ("cgroup.pids.limit",         false, ("pids", "pids.max", WholeFile),                             ("pids.max", WholeFile)),
    ("cgroup.io.read_bytes",      true,  ("blkio", V1_IO_BYTES_FILE, DeviceSum("Read")),                    ("io.stat", DeviceSum("rbytes"))),
    ("cgroup.io.write_bytes",     true,  ("blkio", V1_IO_BYTES_FILE, DeviceSum("Write")),                   ("io.stat", DeviceSum("wbytes"))),
    ("cgroup.io.read_ops",        true,  ("blkio", V1_IO_OPS_FILE, DeviceSum("Read")),                    ("io.stat", DeviceSum("rios"))),
    ("cgroup.io.write_ops",       true,  ("blkio", V1_IO_OPS_FILE, DeviceSum("Write")),                   ("io.stat", DeviceSum("wios"))),
    ("cgroup.io.pressure",        true,  NOT_IN_V1,                                                 ("io.pressure", Pressure)),
];

impl CgroupFileValueLocation {
    /// Extracts the value from `text`. Returns `None` if it is missing or means "no limit".
    fn extract(self, text: &[u8]) -> Option<u64> {
        match self {
            Unavailable => None,
            WholeFile => parse_number(text.trim_ascii()).filter(|limit| *limit < UNLIMITED_THRESHOLD),
            Nanoseconds => parse_number::<u64>(text.trim_ascii()).map(|time| time / 1000),
            Line(name) => parse_number(find_field(text, name)?),
            Either(new, old) => Line(new).extract(text).or_else(|| Line(old).extract(text)),
            DeviceSum(word) => Some(sum_over_devices(text, word.as_bytes())),
            Pressure => parse_number(words(text).find_map(|word| word.strip_prefix(b"total="))?),
        }
    }
}

/// Sums a field over all devices. The format is `8:0 Read 123` in cgroup v1 and `8:0 rbytes=123 wbytes=4` in
/// v2.
fn sum_over_devices(text: &[u8], name: &[u8]) -> u64 {
    let mut words = words(text).peekable();
    let mut sum = 0u64;
    while let Some(word) = words.next() {
        let value = if word == name {
            words.peek().copied()
        } else {
            word.strip_prefix(name).and_then(|rest| rest.strip_prefix(b"="))
        };
        sum = sum.saturating_add(value.and_then(parse_number).unwrap_or(0));
    }
    sum
}

/// Derives a cgroup name from the contents of `/proc/PID/cgroup`, by joining the path components with dots
/// and removing systemd suffixes. Returns `None` for the root cgroup. Also returns `None` for login sessions,
/// because there is no limit on their number.
pub fn cgroup_name(text: &[u8]) -> Option<String> {
    name_from_memberships(&parse_memberships(&String::from_utf8_lossy(text)))
}

fn name_from_memberships(all: &[CgroupMembership]) -> Option<String> {
    let path = |predicate: &dyn Fn(&CgroupMembership) -> bool| {
        let found = all.iter().find(|m| predicate(m) && m.path != "/");
        found.map(|m| m.path.as_str())
    };
    let is_named = |m: &CgroupMembership| m.controllers.iter().any(|c| c.starts_with("name="));
    // Prefer the cgroup path in the hierarchy that systemd manages: `name=systemd` in cgroup v1, or the
    // unified v2 hierarchy. Fall back to the v1 controller hierarchies, because container managers that do
    // not use systemd create their cgroups only there.
    let has_unit = all.iter().any(|m| is_named(m) || m.controllers.is_empty());
    let found = path(&is_named)
        .or_else(|| path(&|m| m.controllers.is_empty()))
        .or_else(|| path(&|_| !has_unit))?;
    // The unit has moved to the root slice for its CPU weight, but its metrics keep their released names.
    if found == "/verwalter.service" {
        return Some("system.verwalter".into());
    }
    // The containers of a copy are named like all others.
    let is_named_part = |part: &&str| !part.is_empty() && *part != sys::cgroup::COPIES_SLICE;
    let parts: Vec<&str> = found.split('/').filter(is_named_part).collect();
    let stem = |part: &'_ str| {
        let suffixes = [".slice", ".scope", ".service"];
        let stripped = suffixes.iter().find_map(|suffix| part.strip_suffix(suffix));
        stripped.unwrap_or(part).to_string()
    };
    let last = parts.last()?;
    let is_unlisted = last.ends_with(".swap") || last.ends_with(".mount");
    // A cgroup below systemd's per-user service manager (`user@UID`) is not a login session. It holds a
    // long-running user service, such as a rootless container.
    let is_login = stem(parts.first()?) == "user" && !parts.iter().any(|part| part.starts_with("user@"));
    // A path that contains `..` is outside the agent's cgroup namespace.
    if parts.contains(&"..") || is_login || is_unlisted {
        return None;
    }
    Some(parts.into_iter().map(stem).collect::<Vec<_>>().join("."))
}

#[derive(Default)]
struct CgroupStatsReader {
    files: Vec<CgroupStatFile>,
    /// Memory usage in bytes when `memory.stat` was last read.
    memory_at_last_stat: u64,
    /// Cached index of this cgroup's `cgroup.memory.working_set` series in the metric history.
    working_set: CachedSeriesIndex,
    /// The last scan in which the cgroup contained a process.
    last_seen_scan: u64,
    /// Number of the last metric scan that checked for statistics files that this cgroup did not have before.
    last_discovery_scan: u64,
}

/// An open cgroup file and the cached values of the metrics in it.
struct CgroupStatFile {
    path: PathBuf,
    file: OpenProcFile,
    is_slow: bool,
    metrics: Vec<(
        &'static CgroupMetricSpec,
        CgroupFileValueLocation,
        CachedSeriesIndex,
        Option<MetricValue>,
    )>,
}

impl CgroupStatFile {
    /// Rereads the values. Returns `true` if the file had to be reopened, which happens when a restarted
    /// service gets a new cgroup with the same name.
    fn read(&mut self, buffer: &mut Vec<u8>) -> bool {
        let mut text = self.file.read_all(buffer);
        let was_removed = text
            .as_ref()
            .is_err_and(|e| e.raw_os_error() == Some(libc::ENODEV));
        let new = if was_removed {
            OpenProcFile::open(&self.path).ok()
        } else {
            None
        };
        let is_new = new.is_some();
        if let Some(new) = new {
            self.file = new;
            text = self.file.read_all(buffer);
        }
        for ((_, is_counter, ..), location, _, value) in &mut self.metrics {
            let number = text.as_ref().ok().and_then(|text| location.extract(text));
            *value = number.map(|n| {
                if *is_counter {
                    MetricValue::Counter(n)
                } else {
                    gauge(n)
                }
            });
        }
        is_new
    }
}

/// Collects the statistics of all cgroups that contain processes.
#[derive(Default)]
pub struct CgroupCollector {
    mounts: Vec<CgroupMount>,
    cgroups: BTreeMap<String, CgroupStatsReader>,
    buffer: Vec<u8>,
}

impl CgroupCollector {
    /// Creates a collector for the cgroup hierarchies listed in the contents of `/proc/self/mountinfo`.
    pub fn new(mountinfo: &[u8]) -> CgroupCollector {
        CgroupCollector {
            mounts: parse_mounts(mountinfo),
            ..CgroupCollector::default()
        }
    }

    /// Records that the cgroup `name` contains a process in this scan. `text` is the contents of that
    /// process's `/proc/PID/cgroup`. It may be `None` only if the collector already tracks the cgroup.
    pub fn mark_seen(&mut self, name: &str, text: Option<&[u8]>, scan_number: u64) {
        if let Some(group) = self.cgroups.get_mut(name) {
            group.last_seen_scan = scan_number;
            if scan_number < group.last_discovery_scan + DISCOVERY_INTERVAL_SCANS {
                return;
            }
        }
        let Some(text) = text else { return };
        let all = parse_memberships(&String::from_utf8_lossy(text));
        let mut group = self.cgroups.remove(name).unwrap_or_default();
        (group.last_seen_scan, group.last_discovery_scan) = (scan_number, scan_number);
        for metric_spec in &CGROUP_METRICS {
            let mut tracked = group.files.iter().flat_map(|file| &file.metrics);
            if tracked.any(|((metric, ..), ..)| *metric == metric_spec.0) {
                continue;
            }
            let Some((path, location)) = self.find_file(metric_spec, &all) else {
                continue;
            };
            let entry = (metric_spec, location, CachedSeriesIndex::default(), None);
            if let Some(existing) = group.files.iter_mut().find(|existing| existing.path == path) {
                existing.metrics.push(entry);
            } else if let Ok(file) = OpenProcFile::open(&path) {
                let is_slow = SLOW_FILES.iter().any(|name| path.ends_with(name));
                group.files.push(CgroupStatFile {
                    path,
                    file,
                    is_slow,
                    metrics: vec![entry],
                });
            }
        }
        self.cgroups.insert(name.to_string(), group);
    }

    /// Returns the path of the cgroup file that holds a metric, and the location of the value in that file.
    /// Uses the first cgroup hierarchy in which the file exists.
    fn find_file(
        &self,
        metric_spec: &CgroupMetricSpec,
        all: &[CgroupMembership],
    ) -> Option<(PathBuf, CgroupFileValueLocation)> {
        let (_, _, (controller, v1, old), (v2, new)) = *metric_spec;
        let files = self.mounts.iter().filter_map(|mount| {
            let (file, location) = match mount.version {
                CgroupVersion::V2 => (v2, new),
                CgroupVersion::V1 if mount.controllers.iter().any(|c| c == controller) => (v1, old),
                CgroupVersion::V1 => return None,
            };
            let path = cgroup_path_in(all, mount).filter(|path| *path != "/")?;
            Some((
                mount.mount_point.join(relative_to_mount(mount, path)?).join(file),
                location,
            ))
        });
        files.into_iter().find(|(path, _)| path.exists())
    }

    /// Records the statistics of each cgroup and drops cgroups that no longer contain processes.
    pub fn record(&mut self, history: &mut MetricHistory, scan_number: u64) {
        self.cgroups
            .retain(|_, group| scan_number - group.last_seen_scan < EXPIRY_SCANS);
        for (index, (name, group)) in self.cgroups.iter_mut().enumerate() {
            let (mut memory, mut cache) = (None, 0);
            // When a cgroup has become empty, read all of its files, including those that most scans skip.
            // The cgroup's last process may have been OOM-killed, and only one of the skipped files reports
            // that.
            let mut read_all = group.last_seen_scan != scan_number
                || (scan_number + index as u64).is_multiple_of(SLOW_READ_INTERVAL_SCANS);
            for file in &mut group.files {
                let is_new = file.metrics.iter().all(|(.., value)| value.is_none());
                let is_stat = file.path.ends_with("memory.stat");
                let memory_changed = is_stat
                    && memory.is_some_and(|now| {
                        group.memory_at_last_stat.abs_diff(now) > now / 16 + MEMORY_CHANGE_THRESHOLD_BYTES
                    });
                if !file.is_slow || is_new || memory_changed || read_all {
                    if is_stat {
                        group.memory_at_last_stat = memory.unwrap_or(0);
                    }
                    read_all |= file.read(&mut self.buffer);
                }
                for ((metric, ..), _, slot, value) in &mut file.metrics {
                    match (*metric, &value) {
                        ("cgroup.memory.current", Some(MetricValue::Integer(now))) => {
                            memory = Some(*now as u64)
                        }
                        ("cgroup.memory.inactive_file", Some(MetricValue::Integer(now))) => {
                            cache = *now as u64
                        }
                        _ => {}
                    }
                    if let Some(value) = value {
                        let key = || TimeSeriesKey::new(&[("cgroup", name), ("metric", metric)]);
                        history.record_cached(slot, key, value.clone());
                    }
                }
            }
            // The working set excludes inactive file cache, which the kernel can reclaim immediately.
            if let Some(memory) = memory {
                let key = || TimeSeriesKey::new(&[("cgroup", name), ("metric", "cgroup.memory.working_set")]);
                history.record_cached(&mut group.working_set, key, gauge(memory.saturating_sub(cache)));
            }
        }
    }
}

/// Extracts `metric` from `text`, the contents of the cgroup v1 or v2 file named `file`. For tests only. If
/// the file has one `key value` pair per line, `line` must be the key that holds the metric.
#[cfg(test)]
pub fn extract_metric(metric: &str, file: &str, line: &str, text: &[u8]) -> Option<u64> {
    let (_, _, (_, v1, old), (v2, new)) = CGROUP_METRICS.iter().find(|(name, ..)| *name == metric)?;
    let fits = |location: &CgroupFileValueLocation| !matches!(location, Line(name) if *name != line);
    let places = [(v1, old), (v2, new)].into_iter();
    places
        .filter(|(name, location)| **name == file && fits(location))
        .find_map(|(_, location)| location.extract(text))
}

#[cfg(test)]
mod tests {
    use sys::time::MonotonicTime;

    use super::*;

    #[test]
    fn kernel_memory_falls_back_to_slab_on_old_kernels() {
        let kernel = |text: &str| extract_metric("cgroup.memory.kernel", "memory.stat", "", text.as_bytes());
        assert_eq!(
            kernel("kernel 900\nkernel_stack 20\npagetables 800\nslab 80\n"),
            Some(900)
        );
        assert_eq!(kernel("kernel_stack 20\nslab_reclaimable 7\nslab 80\n"), Some(80));
    }

    /// Regression test for the problem reported in google/cadvisor#3015.
    #[test]
    fn detects_late_controller_and_oom_kill_of_last_process() {
        let top = sys::testing::TestTempDir::new();
        std::fs::create_dir(top.0.join("web")).unwrap();
        let write = |file: &str, text: &str| std::fs::write(top.0.join("web").join(file), text).unwrap();
        let mounts = format!("30 1 0:26 / {} rw - cgroup2 cgroup2 rw", top.0.display());
        let mut groups = CgroupCollector::new(mounts.as_bytes());
        let mut history = MetricHistory::new(crate::history::tests::LIMITS);
        let mut killed = |scan_number, is_running: bool| {
            history.begin_scan(MonotonicTime::from_millis(scan_number * 2000));
            if is_running {
                groups.mark_seen("web", Some(b"0::/web"), scan_number);
            }
            groups.record(&mut history, scan_number);
            let key = [("cgroup", "web"), ("metric", "cgroup.memory.killed")];
            history.get(&key).map(|view| view.last())
        };
        assert_eq!(killed(1, true), None);
        write("memory.events", "oom 0\noom_kill 0\n");
        assert_eq!(
            (2..=33)
                .filter_map(|scan_number| killed(scan_number, true))
                .last(),
            Some((0, 0))
        );
        write("memory.events", "oom 1\noom_kill 1\n");
        assert_eq!(killed(34, false), Some((1, 0)));
    }

    #[test]
    fn derives_cgroup_names() {
        for (text, expected) in [
            (
                "1:name=systemd:/system.slice/elasticsearch.service",
                Some("system.elasticsearch"),
            ),
            (
                "0::/machine.slice/libpod-06e5.scope\n",
                Some("machine.libpod-06e5"),
            ),
            (
                "3:cpu:/\n1:name=systemd:/lithos.slice/shop:web.0.scope\n0::/",
                Some("lithos.shop:web.0"),
            ),
            (
                "2:cpu,cpuacct:/docker/b29f\n1:memory:/docker/b29f",
                Some("docker.b29f"),
            ),
            ("4:memory:/jail/x\n1:name=systemd:/\n0::/", None),
            ("1:name=systemd:/\n0::/kubepods.slice/a.scope", Some("kubepods.a")),
            ("0::/user.slice/user-1000.slice/session-1.scope", None),
            ("0::/user/1000", None),
            ("0::/verwalter.service", Some("system.verwalter")),
            (
                "0::/user.slice/user-1000.slice/user@1000.service/user.slice/libpod-7.scope",
                Some("user.user-1000.user@1000.user.libpod-7"),
            ),
            ("0::/system.slice/dev-sda2.swap", None),
            ("0::/../../user-1000.slice/session-520.scope", None),
            ("0::/init.scope", Some("init")),
            (
                "0::/lithos.slice/lithos-copies.slice/preview:web.0.scope",
                Some("lithos.preview:web.0"),
            ),
            ("0::/", None),
            ("nonsense", None),
        ] {
            assert_eq!(cgroup_name(text.as_bytes()).as_deref(), expected, "{text}");
        }
        assert_eq!(cgroup_name(b"0::/caf\xe9.scope").as_deref(), Some("caf\u{fffd}"));
    }

    #[test]
    fn parses_cgroup_v1_and_v2_values() {
        let v1 = b"8:0 Read 5\n8:0 Write 6\n8:0 Total 11\n8:16 Read 1\nTotal 12\n";
        let v2 = b"7:7 7:6 8:0 rbytes=10 wbytes=20 rios=1\n8:16 rbytes=1 wbytes=2";
        for (metric, file, text, expected) in [
            (
                "cgroup.cpu.usage",
                "cpuacct.usage",
                &b"95996653175\n"[..],
                Some(95_996_653),
            ),
            (
                "cgroup.cpu.throttled",
                "cpu.stat",
                b"nr_throttled 77\nuser_usec 1\n",
                Some(77),
            ),
            ("cgroup.io.read_bytes", V1_IO_BYTES_FILE, v1, Some(6)),
            ("cgroup.io.write_bytes", V1_IO_BYTES_FILE, v1, Some(6)),
            ("cgroup.io.read_bytes", "io.stat", v2, Some(11)),
            ("cgroup.io.write_bytes", "io.stat", v2, Some(22)),
            ("cgroup.io.read_ops", "io.stat", v2, Some(1)),
            ("cgroup.memory.limit", "memory.max", b"max\n", None),
            (
                "cgroup.memory.limit",
                "memory.limit_in_bytes",
                b"9223372036854771712\n",
                None,
            ),
            (
                "cgroup.cpu.pressure",
                "cpu.pressure",
                b"some avg10=1.00 total=5\nfull avg10=0.00 total=3\n",
                Some(5),
            ),
        ] {
            assert_eq!(
                extract_metric(metric, file, "nr_throttled", text),
                expected,
                "{metric} {file}"
            );
        }
    }
}
