//! Finds the processes of an application's containers by their cgroups.

use std::collections::BTreeMap;
use std::fs;

use sys::cgroup::container_name;

/// Returns the instance of `application` in which a process runs, such as `web.0`.
pub fn instance_of(pid: u32, application: &str) -> Option<String> {
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    cgroups.lines().find_map(|line| {
        let container = container_name(line.rsplit('/').next()?)?;
        Some(container.strip_prefix(application)?.strip_prefix('/')?.to_owned())
    })
}

pub fn all_pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

pub fn processes_by_instance(application: &str) -> BTreeMap<String, Vec<u32>> {
    let mut instances: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for pid in all_pids() {
        if let Some(instance) = instance_of(pid, application) {
            instances.entry(instance).or_default().push(pid);
        }
    }
    instances
}
