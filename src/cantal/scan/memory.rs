//! Computes the memory that is available to applications. `MemAvailable` gives the right value on most hosts,
//! but not on all.

use std::path::Path;

use super::machine::{level, lines, words, Emit};
use crate::cantal::history::History;
use crate::metrics::values::Value;
use crate::sys::proc::{field, number, Kept};

/// Fields of the ZFS `arcstats` file: key, metric name, and whether it is a counter.
const CACHE: [(&[u8], &str, bool); 5] = [
    (b"size", "zfs.arc.size", false),
    (b"c_min", "zfs.arc.c_min", false),
    (b"c_max", "zfs.arc.c_max", false),
    (b"hits", "zfs.arc.hits", true),
    (b"misses", "zfs.arc.misses", true),
];

/// Parses `/proc/spl/kstat/zfs/arcstats`, with lines such as `size 4 123` (name, data type, value).
pub fn cache_of_zfs(content: &[u8], emit: &mut Emit<'_>) {
    for line in lines(content) {
        let mut words = words(line);
        let label = words.next();
        let known = CACHE.iter().find(|(known, ..)| Some(*known) == label);
        if let (Some((_, name, grows)), Some(value)) = (known, words.nth(1).and_then(number)) {
            emit(
                &[("metric", name)],
                if *grows {
                    Value::Counter(value)
                } else {
                    level(value)
                },
            );
        }
    }
}

/// Whether `/proc/meminfo` describes the host or a container.
#[derive(Debug)]
pub enum Memory {
    Machine,
    /// lxcfs has replaced the file with the values of a container. Holds the container's `memory.stat`, if it
    /// is visible.
    Container(Option<Kept>),
}

impl Memory {
    /// Detects the scope from `mountinfo`. `root` is `/` except in tests.
    pub fn new(root: &Path, mountinfo: &[u8]) -> Memory {
        if !lines(mountinfo).any(|line| words(line).nth(4) == Some(b"/proc/meminfo")) {
            return Memory::Machine;
        }
        // The root cgroup of the host has no `memory.current`, but the root of a container's cgroup namespace
        // does.
        let top = Some(root.join("sys/fs/cgroup")).filter(|top| top.join("memory.current").exists());
        Memory::Container(top.and_then(|top| Kept::open(&top.join("memory.stat")).ok()))
    }

    /// Derives `memory.available` from the values of the current scan and records it.
    pub fn record_available(&self, history: &mut History, buffer: &mut Vec<u8>) {
        let size = |metric| history.latest(metric).unwrap_or(0);
        let more = match self {
            // The kernel counts the whole ZFS ARC as used, although it can shrink to `c_min`.
            Memory::Machine => size("zfs.arc.size").saturating_sub(size("zfs.arc.c_min")),
            // Until 2025, lxcfs counted the dentry cache as used and reported no slab memory.
            Memory::Container(Some(stat)) if size("memory.Slab") == 0 => {
                let text = stat.all(buffer).unwrap_or_default();
                field(text, "slab_reclaimable").and_then(number).unwrap_or(0)
            }
            // Inside a container, the ZFS ARC belongs to the host.
            Memory::Container(_) => 0,
        };
        if let Some(bytes) = available(|metric| history.latest(metric), more) {
            history.record(&[("metric", "memory.available")], level(bytes));
        }
    }
}

/// Computes the available memory in bytes. `extra_reclaimable` is the size of caches that `MemAvailable` does
/// not include.
fn available(get: impl Fn(&str) -> Option<u64>, more: u64) -> Option<u64> {
    let (total, free) = (get("memory.MemTotal")?, get("memory.MemFree")?);
    let size = |metric| get(metric).unwrap_or(0);
    // Kernels before 3.14 lack `MemAvailable`, and lxcfs 2 only repeats `MemFree`.
    let told = get("memory.MemAvailable").filter(|told| *told != free);
    let estimate = || {
        let files = size("memory.Cached").saturating_sub(size("memory.Shmem"));
        // lxcfs 2 reports the host's `SReclaimable` together with a `Slab` of 0.
        let slab = size("memory.SReclaimable").min(size("memory.Slab"));
        [size("memory.Buffers"), files, slab]
            .into_iter()
            .fold(free, u64::saturating_add)
    };
    Some(told.unwrap_or_else(estimate).saturating_add(more).min(total))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cantal::history::tests::LIMITS;
    use crate::cantal::scan::machine::SOURCES;

    /// Returns the available memory in KiB for the given file contents.
    fn of(meminfo: &str, arcstats: &str) -> Option<u64> {
        let mut history = History::new(LIMITS);
        history.begin(1);
        for (file, text) in [("meminfo", meminfo), ("spl/kstat/zfs/arcstats", arcstats)] {
            let (_, parse) = SOURCES.iter().find(|(name, _)| *name == file).unwrap();
            parse(text.as_bytes(), &mut |pairs, value| history.record(pairs, value));
        }
        Memory::Machine.record_available(&mut history, &mut Vec::new());
        history.latest("memory.available").map(|bytes| bytes / 1024)
    }

    #[test]
    fn caches_that_are_given_back_are_available() {
        let usual = "MemTotal: 9000 kB\nMemFree: 100 kB\nMemAvailable: 700 kB\nCached: 900 kB\n";
        assert_eq!(of(usual, ""), Some(700));
        let head = "9 1 0x01 147 39984 1405644657 619562335795635\nname type data\nhits 4 138399132\n";
        let zfs = |size: u64| {
            format!(
                "{head}c 4 8192000\nc_min 4 1024000\nsize 4 {size}\nmemory_available_bytes 3 -174063616\n"
            )
        };
        assert_eq!(of(usual, &zfs(5_120_000)), Some(4700));
        assert_eq!(of(usual, &zfs(4096)), Some(700), "it is still empty");
        assert_eq!(of(usual, &zfs(1 << 40)), Some(9000), "never more than there is");
        let old = "MemTotal: 9000 kB\nMemFree: 100 kB\nBuffers: 50 kB\nCached: 900 kB\nShmem: 200 kB\n";
        assert_eq!(of(old, ""), Some(850));
        let lxcfs = "MemTotal: 4194304 kB\nMemFree: 2716972 kB\nMemAvailable: 2716972 kB\nBuffers: 0 kB\nCached: 1009692 kB\nShmem: 249032 kB\n";
        assert_eq!(of(lxcfs, ""), Some(3_477_632));
        assert_eq!(of("", ""), None);
    }
}
