//! Refuses a copy that would take memory or disk space from production.

use std::collections::BTreeMap;
use std::fs;

use common::cli::units::size;
use sys::cgroup::copies_memory_limit;

use crate::backups::layout::BackupLayout;
use crate::data_operations::session::DataSession;
use crate::host::data_directory::io_error;

/// A busy copy needs as much memory as one instance of each of its parent's services.
pub fn require_memory(session: &DataSession, parent: &str) -> Result<(), String> {
    let name = &session.directory.application;
    let usage = MemoryUsage::scan();
    let meminfo =
        fs::read_to_string("/proc/meminfo").map_err(|e| format!("cannot read /proc/meminfo: {e}"))?;
    let (needed, available) = (
        usage.of(parent),
        copies_memory_limit(bytes_of(&meminfo, &["MemAvailable:"]) + usage.of(name)),
    );
    if needed <= available {
        return Ok(());
    }
    Err(format!(
        "{name} does not fit into the memory of {}: it needs {} like {parent}, and copies may use {}; free some memory, or create \
         the copy on another node with `verwalter new --data NODE`",
        session.node,
        size(needed),
        size(available)
    ))
}

/// `bytes` is the size of the new data. The copy's current data is deleted before that is written.
pub fn require_disk_space(session: &DataSession, bytes: u64) -> Result<(), String> {
    let directory = &session.directory;
    let mut missing = i128::from(bytes) - directory.space_for_copies(session.reserve)?;
    if missing > 0 && directory.path.exists() {
        let current = BackupLayout::measure(&directory.path).map_err(io_error("read", &directory.path))?;
        missing -= i128::from(current.total(|_| true).bytes);
    }
    match u64::try_from(missing) {
        Ok(missing @ 1..) => Err(format!(
            "{} does not fit onto the disk of {}: its data needs {}, and the reserve for production must stay free; \
             free {}, or create the copy on another node with `verwalter new --data NODE`",
            directory.application,
            session.node,
            size(bytes),
            size(missing)
        )),
        _ => Ok(()),
    }
}

/// The memory that the kernel cannot reclaim, by cgroup name such as `shop:web.0`.
struct MemoryUsage(BTreeMap<String, u64>);

impl MemoryUsage {
    fn scan() -> MemoryUsage {
        let mut usage = BTreeMap::new();
        for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let read = |name| fs::read_to_string(process.path().join(name)).unwrap_or_default();
            let cgroups = read("cgroup");
            let mut scopes = cgroups
                .lines()
                .filter_map(|line| line.rsplit('/').next()?.strip_suffix(".scope"));
            if let Some(container) = scopes.find(|name| name.contains(':')) {
                let bytes = bytes_of(&read("smaps_rollup"), &["Pss_Anon:", "Pss_Shmem:"]);
                *usage.entry(container.to_owned()).or_default() += bytes;
            }
        }
        MemoryUsage(usage)
    }

    /// Adds up the largest instance of each service.
    fn of(&self, application: &str) -> u64 {
        let mut services = BTreeMap::<&str, u64>::new();
        for (container, bytes) in &self.0 {
            let instance = container
                .split_once(':')
                .filter(|(owner, _)| *owner == application);
            if let Some((service, _)) = instance.and_then(|(_, instance)| instance.rsplit_once('.')) {
                let largest = services.entry(service).or_default();
                *largest = (*bytes).max(*largest);
            }
        }
        services.values().sum()
    }
}

/// Adds up the `fields` of a file that has lines such as `MemAvailable: 1024 kB`.
fn bytes_of(text: &str, fields: &[&str]) -> u64 {
    let value = |line: &str| {
        let mut words = line.split_whitespace();
        words.next().filter(|name| fields.contains(name))?;
        words.next()?.parse::<u64>().ok()
    };
    text.lines().filter_map(value).sum::<u64>() * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_application_needs_the_largest_instance_of_each_service() {
        let usage = [
            ("shop:web.0", 30),
            ("shop:web.1", 50),
            ("shop:db.0", 100),
            ("shop2:db.0", 7),
        ];
        let usage = MemoryUsage(usage.map(|(name, bytes)| (name.into(), bytes)).into());
        assert_eq!((usage.of("shop"), usage.of("blog")), (150, 0));
        let rollup = "Pss: 9 kB\nPss_Anon: 2 kB\nPss_File: 4 kB\nPss_Shmem: 3 kB\n";
        assert_eq!(bytes_of(rollup, &["Pss_Anon:", "Pss_Shmem:"]), 5 << 10);
    }
}
