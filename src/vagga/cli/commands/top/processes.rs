//! Measures a local container through `/proc`, because it has no cgroup of its own.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, io};

use common::application::activity::PublishedState;
use common::application::activity::waits::{self, ObservedWait};
use common::daemon::metric_files::CANTAL_PATH;
use common::metrics::reader;
use common::metrics::values::MetricValue;
use sys::path::ConfinedRootDir;
use sys::proc::{ProcPidStatFields, ProcfsReader, env_var, size_field_bytes};
use sys::time::UnixTime;

use crate::commands::ps::process_tree;

const CLOCK_TICKS_PER_SECOND: f64 = 100.0;

pub struct ContainerSample {
    /// The processes without vagga's init.
    pids: Vec<u32>,
    /// Includes the processes that have exited.
    cpu_ticks: u64,
    taken_at: Instant,
}

impl ContainerSample {
    /// Returns `None` if the container has exited.
    pub fn take(init_pid: i32) -> Option<ContainerSample> {
        let mut proc = ProcfsReader::open(Path::new("/proc")).ok()?;
        let pids = process_tree(&mut proc, init_pid.unsigned_abs()).ok()?;
        let ticks = pids.iter().filter_map(|pid| {
            let stat = ProcPidStatFields::parse(proc.read(*pid, "stat").ok()?)?;
            Some(stat.cpu_ticks.iter().chain(&stat.child_cpu_ticks).sum::<u64>())
        });
        let cpu_ticks = ticks.reduce(u64::saturating_add)?;
        Some(ContainerSample {
            pids: pids.into_iter().skip(1).collect(),
            cpu_ticks,
            taken_at: Instant::now(),
        })
    }

    pub fn cpu_percent_since(&self, earlier: &ContainerSample) -> f64 {
        let cpu_seconds = self.cpu_ticks.saturating_sub(earlier.cpu_ticks) as f64 / CLOCK_TICKS_PER_SECOND;
        100.0 * cpu_seconds / self.taken_at.duration_since(earlier.taken_at).as_secs_f64()
    }

    /// Prefers the proportional set size, which counts the shared pages of forked workers once.
    pub fn memory_bytes(&self) -> Option<u64> {
        let sizes = self.pids.iter().filter_map(|pid| {
            let size = |file: &str, field: &str| {
                size_field_bytes(&fs::read(format!("/proc/{pid}/{file}")).ok()?, field)
            };
            size("smaps_rollup", "Pss").or_else(|| size("status", "VmRSS"))
        });
        sizes.reduce(u64::saturating_add)
    }

    pub fn waits(&self) -> Result<Vec<ObservedWait>, String> {
        let found = waits::scan(|| BTreeMap::from([(String::new(), self.pids.clone())]))?;
        Ok(found.into_values().flatten().collect())
    }

    pub fn states(&self) -> io::Result<Vec<PublishedState>> {
        let mut states = Vec::new();
        for (prefix, pid) in self.metric_prefixes() {
            match read_states(pid, &prefix) {
                Ok(found) => states.extend(found),
                Err(e) if e.kind() == io::ErrorKind::PermissionDenied => return Err(e),
                // Most services have no metric files, and the others may be replacing theirs.
                Err(_) => {}
            }
        }
        Ok(states)
    }

    /// Returns the possible locations of metric files, each with the first process that uses it. The memory maps
    /// reveal the files of single workers, and those of other users, whose environment is unreadable.
    fn metric_prefixes(&self) -> BTreeMap<PathBuf, u32> {
        let mut prefixes = BTreeMap::new();
        for pid in &self.pids {
            let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
            let mapped =
                reader::mapped_prefixes(&maps).map(|prefix| PathBuf::from(OsStr::from_bytes(prefix)));
            for prefix in mapped.chain(env_var(*pid as i32, CANTAL_PATH).map(PathBuf::from)) {
                prefixes.entry(prefix).or_insert(*pid);
            }
        }
        prefixes
    }
}

fn read_states(pid: u32, prefix: &Path) -> io::Result<Vec<PublishedState>> {
    let (parent, name) = prefix
        .parent()
        .zip(prefix.file_name())
        .ok_or(io::ErrorKind::InvalidInput)?;
    let dir = ConfinedRootDir::open(format!("/proc/{pid}/root/."))?.open_dir(parent)?;
    let metrics = reader::read(&Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name))?;
    let states = metrics.into_iter().filter_map(|(labels, value)| {
        let MetricValue::State(since, text) = value else {
            return None;
        };
        let labels: serde_json::Value = serde_json::from_str(&labels).ok()?;
        let name = labels["state"].as_str().unwrap_or("state");
        PublishedState::new(
            name,
            &text,
            Some(pid),
            UnixTime::from_millis(since),
            UnixTime::now(),
        )
    });
    Ok(states.collect())
}
