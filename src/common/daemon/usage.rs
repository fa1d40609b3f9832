//! Measures a daemon's own CPU, memory and disk usage on request.

use std::cell::{OnceCell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;
use serde_json::{Value, json};
use sys::monotonic;
use sys::proc::{
    ProcFuseMounts, ProcPidStatFields, ProcfsReader, find_field, parse_number, parse_numbers,
    size_field_bytes,
};
use sys::time::UnixTime;

/// Minimum time between samples. Rates over a shorter period are unreliable, so the previous report is
/// reused.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Measures the resource usage of this process. Each report contains the rates since the previous report, or
/// since the start of the process for the first report.
#[derive(Debug, Default)]
pub struct CpuMemoryIoMonitor {
    last: RefCell<Option<(CpuMemoryIoSample, Rc<CpuMemoryIoReport>)>>,
    emulated_proc_files: OnceCell<ProcFuseMounts>,
}

/// The CPU, memory and I/O usage of this process.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CpuMemoryIoReport {
    /// Metrics of the process. Times are in milliseconds, sizes are in bytes, and rates are per second. The
    /// CPU usage of the process is a percentage of one CPU. The CPU usage of the system is a percentage of
    /// all CPUs.
    pub process: Value,
    /// CPU usage of each thread of the process.
    pub threads: Value,
    time: UnixTime,
}

/// The values of the resource counters at one point in time.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct CpuMemoryIoSample {
    /// The time of the sample, in milliseconds since boot. `start_ms` is the start time of the process in the
    /// same unit.
    uptime_ms: u64,
    start_ms: u64,
    /// User and system CPU time of the process, and CPU time of its exited children, in milliseconds.
    process_cpu_ms: [u64; 2],
    children_cpu_ms: u64,
    /// Busy and total time summed over all CPUs. Both values have the same unit.
    system_cpu: [u64; 2],
    /// The counters from `/proc/self/io`, in the order of `IO_FIELDS`.
    io: [u64; 7],
}

/// Pairs of a field name in the report and the matching name in `/proc/self/io`.
const IO_FIELDS: [(&str, &str); 7] = [
    ("disk_read", "read_bytes"),
    ("disk_write", "write_bytes"),
    ("disk_cancelled", "cancelled_write_bytes"),
    ("io_read", "rchar"),
    ("io_write", "wchar"),
    ("io_read_ops", "syscr"),
    ("io_write_ops", "syscw"),
];
/// Pairs of a field name in the report and the matching name in `/proc/self/status`.
const MEMORY_FIELDS: [(&str, &str); 5] = [
    ("memory_rss", "VmRSS"),
    ("memory_rss_peak", "VmHWM"),
    ("memory_virtual", "VmSize"),
    ("memory_virtual_peak", "VmPeak"),
    ("memory_swap", "VmSwap"),
];

impl CpuMemoryIoMonitor {
    /// Returns the resource usage since the previous report.
    pub fn report(&self, time: UnixTime) -> Rc<CpuMemoryIoReport> {
        let mut last = self.last.borrow_mut();
        if let Some((_, report)) = &*last {
            let before = report.time;
            if time.max(before).duration_since(time.min(before)) < MIN_SAMPLE_INTERVAL {
                return report.clone();
            }
        }
        let Some((sample, memory)) = measure(&self.emulated_proc_files) else {
            return last
                .as_ref()
                .map(|(_, report)| report.clone())
                .unwrap_or_default();
        };
        let before = match &*last {
            Some((before, _)) => *before,
            None => CpuMemoryIoSample {
                uptime_ms: sample.start_ms,
                ..CpuMemoryIoSample::default()
            },
        };
        let report = Rc::new(build_report(&before, &sample, memory, time));
        *last = Some((sample, report.clone()));
        report
    }
}

/// Samples the counters and the memory usage. Returns `None` if `/proc` is unavailable. Values from files
/// that cannot be read are 0.
fn measure(emulated_proc_files: &OnceCell<ProcFuseMounts>) -> Option<(CpuMemoryIoSample, Value)> {
    let mut proc = ProcfsReader::open(Path::new("/proc")).ok()?;
    let ticks = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK);
    let ticks = u64::try_from(ticks.ok().flatten().unwrap_or(100))
        .unwrap_or(100)
        .max(1);
    let mut sample = CpuMemoryIoSample {
        // Avoid `/proc/uptime`. Under lxcfs it may hang, and it has a different origin than process start
        // times.
        uptime_ms: monotonic::boot_time_millis(),
        ..CpuMemoryIoSample::default()
    };
    let stat = ProcPidStatFields::parse(proc.read_all("self/stat").ok()?)?;
    let millis = |count: u64| count.saturating_mul(1000) / ticks;
    sample.start_ms = millis(stat.start_ticks);
    sample.process_cpu_ms = stat.cpu_ticks.map(millis);
    sample.children_cpu_ms = millis(stat.child_cpu_ticks.iter().sum());
    let emulated = emulated_proc_files
        .get_or_init(|| ProcFuseMounts::new(proc.read_all("self/mountinfo").unwrap_or_default()));
    let system_cpu = if emulated.contains("/proc/stat") {
        cgroup_cpu_times(sample.uptime_ms)
    } else {
        host_cpu_times(&mut proc)
    };
    sample.system_cpu = system_cpu.unwrap_or_default();
    if let Ok(text) = proc.read_all("self/io") {
        sample.io =
            IO_FIELDS.map(|(_, name)| find_field(text, name).and_then(parse_number).unwrap_or_default());
    }
    let status = proc.read_all("self/status").unwrap_or_default();
    let memory = MEMORY_FIELDS.map(|(name, line)| {
        (
            name.to_string(),
            size_field_bytes(status, line).unwrap_or_default().into(),
        )
    });
    Some((sample, Value::Object(memory.into_iter().collect())))
}

/// Returns the busy and total time of all CPUs, read from `/proc/stat`.
fn host_cpu_times(proc: &mut ProcfsReader) -> Option<[u64; 2]> {
    // The first eight columns are user, nice, system, idle, iowait, irq, softirq and steal.
    let cpu_times: Vec<u64> = parse_numbers(find_field(proc.read_all("stat").ok()?, "cpu")?)
        .take(8)
        .collect();
    let idle: u64 = cpu_times.iter().skip(3).take(2).sum();
    let sum: u64 = cpu_times.iter().sum();
    Some([sum - idle, sum])
}

/// Returns the busy and total CPU time from the container's cgroup. This is used in containers in which
/// reading `/proc/stat` may hang.
fn cgroup_cpu_times(uptime_ms: u64) -> Option<[u64; 2]> {
    let read = |name| std::fs::read(Path::new("/sys/fs/cgroup").join(name)).ok();
    let micros: u64 = match read("cpu.stat") {
        Some(text) => parse_number(find_field(&text, "usage_usec")?)?,
        None => parse_numbers(&read("cpuacct/cpuacct.usage")?).next()? / 1000,
    };
    let allowed = sched_getaffinity(Pid::from_raw(0)).ok()?;
    let cpus = (0..CpuSet::count()).filter(|n| allowed.is_set(*n) == Ok(true));
    Some([micros / 1000, uptime_ms.saturating_mul(cpus.count() as u64)])
}

fn build_report(
    before: &CpuMemoryIoSample,
    after: &CpuMemoryIoSample,
    memory: Value,
    time: UnixTime,
) -> CpuMemoryIoReport {
    let duration = after.uptime_ms.saturating_sub(before.uptime_ms).max(1);
    let percent = |part: u64, whole: u64| (part as f64 * 1000.0 / whole.max(1) as f64).round() / 10.0;
    let [user, system] =
        [0, 1].map(|index: usize| after.process_cpu_ms[index].saturating_sub(before.process_cpu_ms[index]));
    let children = after.children_cpu_ms.saturating_sub(before.children_cpu_ms);
    let [busy, total] =
        [0, 1].map(|index: usize| after.system_cpu[index].saturating_sub(before.system_cpu[index]));
    let mut process = memory;
    // The kernel does not track peak swap usage.
    process["memory_swap_peak"] = process["memory_swap"].clone();
    process["timestamp"] = time.as_millis().into();
    process["duration"] = duration.into();
    process["start_time"] = time
        .as_millis()
        .saturating_sub(after.uptime_ms.saturating_sub(after.start_ms))
        .into();
    process["system_uptime"] = after.uptime_ms.into();
    process["global_cpu_usage"] = percent(busy, total).into();
    process["process_cpu_usage"] = percent(user + system, duration).into();
    process["gross_cpu_usage"] = percent(user + system + children, duration).into();
    for ((name, _), (before, after)) in IO_FIELDS.iter().zip(before.io.iter().zip(after.io)) {
        process[*name] = (after.saturating_sub(*before) as f64 * 1000.0 / duration as f64)
            .round()
            .into();
    }
    let main = json!({
        "cpu_usage": percent(user + system, duration),
        "user_cpu": percent(user, duration),
        "system_cpu": percent(system, duration),
    });
    CpuMemoryIoReport {
        process,
        threads: json!({ "main": main }),
        time,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_rates_since_previous_sample() {
        let before = CpuMemoryIoSample {
            uptime_ms: 10_000,
            start_ms: 4000,
            process_cpu_ms: [100, 100],
            children_cpu_ms: 0,
            system_cpu: [50, 100],
            io: [0, 0, 0, 1000, 0, 0, 0],
        };
        let after = CpuMemoryIoSample {
            uptime_ms: 12_000,
            process_cpu_ms: [140, 110],
            children_cpu_ms: 50,
            system_cpu: [100, 500],
            io: [0, 4096, 0, 5000, 0, 0, 0],
            ..before
        };
        let report = build_report(
            &before,
            &after,
            json!({"memory_swap": 7}),
            UnixTime::from_millis(1_900_000_000_000),
        );
        assert_eq!(
            report.threads,
            json!({"main": {"cpu_usage": 2.5, "user_cpu": 2.0, "system_cpu": 0.5}})
        );
        let process = report.process;
        let get = |names: [&str; 4]| names.map(|name| process[name].as_f64().unwrap());
        assert_eq!(
            get(["global_cpu_usage", "gross_cpu_usage", "disk_write", "io_read"]),
            [12.5, 5.0, 2048.0, 2000.0]
        );
        assert_eq!(process["start_time"], 1_899_999_992_000_u64);
        assert_eq!(
            (&process["duration"], &process["memory_swap_peak"]),
            (&json!(2000), &json!(7))
        );
    }

    #[test]
    fn reports_memory_usage_and_reuses_recent_report() {
        let usage = CpuMemoryIoMonitor::default();
        let first = usage.report(UnixTime::from_millis(1_900_000_000_000));
        assert!(
            first.process["memory_rss"].as_u64().unwrap() > 1 << 20,
            "{first:?}"
        );
        assert!(first.process["memory_rss_peak"].as_u64() >= first.process["memory_rss"].as_u64());
        assert_eq!(
            usage.report(UnixTime::from_millis(1_900_000_000_500)),
            first,
            "it is too soon for another"
        );
    }
}
