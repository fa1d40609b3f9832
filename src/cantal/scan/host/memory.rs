//! Computes the amount of memory that is available to applications. `MemAvailable` in `/proc/meminfo` gives
//! the right value on most hosts, but needs corrections with ZFS, lxcfs and old kernels.

use std::path::Path;

use common::metrics::values::MetricValue;
use sys::proc::{OpenProcFile, find_field, parse_number};

use crate::history::MetricHistory;
use crate::scan::parse::{EmitMetricCallback, gauge, lines, words};

/// Fields of the ZFS `arcstats` file: key, metric name, and whether it is a counter.
const ZFS_ARC_FIELDS: [(&[u8], &str, bool); 5] = [
    (b"size", "zfs.arc.size", false),
    (b"c_min", "zfs.arc.c_min", false),
    (b"c_max", "zfs.arc.c_max", false),
    (b"hits", "zfs.arc.hits", true),
    (b"misses", "zfs.arc.misses", true),
];

/// Parses `/proc/spl/kstat/zfs/arcstats`, with lines such as `size 4 123` (name, data type, value).
pub fn parse_zfs_arcstats(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    for line in lines(content) {
        let mut words = words(line);
        let label = words.next();
        let entry = ZFS_ARC_FIELDS.iter().find(|(entry, ..)| Some(*entry) == label);
        if let (Some((_, name, is_counter)), Some(value)) = (entry, words.nth(1).and_then(parse_number)) {
            emit(
                &[("metric", name)],
                if *is_counter {
                    MetricValue::Counter(value)
                } else {
                    gauge(value)
                },
            );
        }
    }
}

/// The system that `/proc/meminfo` describes: the host or a container.
#[derive(Debug)]
pub enum MeminfoHostOrContainer {
    Host,
    /// lxcfs (a FUSE file system for containers) has replaced `/proc/meminfo` with the values of a container.
    /// Holds the `memory.stat` file of the container's cgroup, if it is accessible.
    Container(Option<OpenProcFile>),
}

impl MeminfoHostOrContainer {
    /// Detects from `mountinfo` whether `/proc/meminfo` describes the host or a container. `root` is `/`
    /// except in tests.
    pub fn new(root: &Path, mountinfo: &[u8]) -> MeminfoHostOrContainer {
        if !lines(mountinfo).any(|line| words(line).nth(4) == Some(b"/proc/meminfo")) {
            return MeminfoHostOrContainer::Host;
        }
        // The root cgroup of the host has no `memory.current`, but the root of a container's cgroup namespace
        // does.
        let top = Some(root.join("sys/fs/cgroup")).filter(|top| top.join("memory.current").exists());
        MeminfoHostOrContainer::Container(
            top.and_then(|top| OpenProcFile::open(&top.join("memory.stat")).ok()),
        )
    }

    /// Derives `memory.available` from the values of the current scan and records it.
    pub fn record_available(&self, history: &mut MetricHistory, buffer: &mut Vec<u8>) {
        let size = |metric| history.latest(metric).unwrap_or(0);
        let extra_reclaimable = match self {
            // The kernel counts the whole ZFS cache (ARC) as used memory, although the cache can shrink to
            // its minimum size `c_min`.
            MeminfoHostOrContainer::Host => size("zfs.arc.size").saturating_sub(size("zfs.arc.c_min")),
            // Until 2025, lxcfs counted the dentry cache as used and reported no slab memory.
            MeminfoHostOrContainer::Container(Some(stat)) if size("memory.Slab") == 0 => {
                let text = stat.read_all(buffer).unwrap_or_default();
                find_field(text, "slab_reclaimable")
                    .and_then(parse_number)
                    .unwrap_or(0)
            }
            // Inside a container, do not count the ZFS cache (ARC) as available memory, because it belongs to
            // the host.
            MeminfoHostOrContainer::Container(_) => 0,
        };
        if let Some(bytes) = available(|metric| history.latest(metric), extra_reclaimable) {
            history.record(&[("metric", "memory.available")], gauge(bytes));
        }
    }
}

/// Computes the available memory in bytes. `extra_reclaimable` is the size of caches that `MemAvailable` does
/// not include.
fn available(get: impl Fn(&str) -> Option<u64>, extra_reclaimable: u64) -> Option<u64> {
    let (total, free) = (get("memory.MemTotal")?, get("memory.MemFree")?);
    let size = |metric| get(metric).unwrap_or(0);
    // Kernels before 3.14 lack `MemAvailable`, and lxcfs 2 sets it to the same value as `MemFree`. Use an
    // estimate in both cases.
    let reported = get("memory.MemAvailable").filter(|reported| *reported != free);
    let estimate = || {
        let files = size("memory.Cached").saturating_sub(size("memory.Shmem"));
        // lxcfs 2 reports the host's `SReclaimable` together with a `Slab` of 0.
        let slab = size("memory.SReclaimable").min(size("memory.Slab"));
        [size("memory.Buffers"), files, slab]
            .into_iter()
            .fold(free, u64::saturating_add)
    };
    Some(
        reported
            .unwrap_or_else(estimate)
            .saturating_add(extra_reclaimable)
            .min(total),
    )
}

#[cfg(test)]
mod tests {
    use sys::time::MonotonicTime;

    use super::*;
    use crate::history::tests::LIMITS;
    use crate::scan::host::system::PROC_FILE_PARSERS;

    /// Returns the available memory in KiB for the given file contents.
    fn available_kib(meminfo: &str, arcstats: &str) -> Option<u64> {
        let mut history = MetricHistory::new(LIMITS);
        history.begin_scan(MonotonicTime::from_millis(1));
        for (file, text) in [("meminfo", meminfo), ("spl/kstat/zfs/arcstats", arcstats)] {
            let (_, parse) = PROC_FILE_PARSERS.iter().find(|(name, _)| *name == file).unwrap();
            parse(text.as_bytes(), &mut |pairs, value| history.record(pairs, value));
        }
        MeminfoHostOrContainer::Host.record_available(&mut history, &mut Vec::new());
        history.latest("memory.available").map(|bytes| bytes / 1024)
    }

    #[test]
    fn reclaimable_caches_count_as_available() {
        let usual = "MemTotal: 9000 kB\nMemFree: 100 kB\nMemAvailable: 700 kB\nCached: 900 kB\n";
        assert_eq!(available_kib(usual, ""), Some(700));
        let head = "9 1 0x01 147 39984 1405644657 619562335795635\nname type data\nhits 4 138399132\n";
        let zfs = |size: u64| {
            format!(
                "{head}c 4 8192000\nc_min 4 1024000\nsize 4 {size}\nmemory_available_bytes 3 -174063616\n"
            )
        };
        assert_eq!(available_kib(usual, &zfs(5_120_000)), Some(4700));
        assert_eq!(available_kib(usual, &zfs(4096)), Some(700), "it is still empty");
        assert_eq!(
            available_kib(usual, &zfs(1 << 40)),
            Some(9000),
            "never more than there is"
        );
        let old = "MemTotal: 9000 kB\nMemFree: 100 kB\nBuffers: 50 kB\nCached: 900 kB\nShmem: 200 kB\n";
        assert_eq!(available_kib(old, ""), Some(850));
        let lxcfs = "MemTotal: 4194304 kB\nMemFree: 2716972 kB\nMemAvailable: 2716972 kB\nBuffers: 0 kB\nCached: 1009692 kB\nShmem: 249032 kB\n";
        assert_eq!(available_kib(lxcfs, ""), Some(3_477_632));
        assert_eq!(available_kib("", ""), None);
    }
}
