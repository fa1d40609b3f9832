//! Finds the processes of an application's containers by their cgroups.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use sys::cgroup::container_name;
use sys::proc::ProcfsReader;

/// Returns the instance of `application` in which a process runs, such as `web.0`.
pub fn instance_of(pid: u32, application: &str) -> Option<String> {
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    cgroups.lines().find_map(|line| {
        let container = container_name(line.rsplit('/').next()?)?;
        Some(container.strip_prefix(application)?.strip_prefix('/')?.to_owned())
    })
}

pub fn all_pids() -> Vec<u32> {
    let pids = ProcfsReader::open(Path::new("/proc")).and_then(|mut proc| proc.pids());
    pids.unwrap_or_default()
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
