//! Measures a daemon's own CPU, memory and disk usage on request.

use std::cell::{OnceCell, RefCell};
use std::path::Path;
use std::rc::Rc;

use nix::sched::{sched_getaffinity, CpuSet};
use nix::unistd::Pid;
use serde_json::{json, Value};

use crate::sys::monotonic;
use crate::sys::proc::{field, kilobytes, number, numbers, Proc, Served, Stat};

/// Minimum time between samples. Rates over a shorter period are unreliable, so the previous report is
/// reused.
const PAUSE: u64 = 1000;

/// Measures the resource usage of this process. Each report contains the rates since the previous report, or
/// since the start of the process for the first report.
#[derive(Debug, Default)]
pub struct Usage {
    last: RefCell<Option<(Sample, Rc<Report>)>>,
    served: OnceCell<Served>,
}

/// The CPU, memory and I/O usage of this process.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Report {
    /// Metrics of the process. Times are in milliseconds, sizes are in bytes, and rates are per second. The
    /// CPU usage of the process is a percentage of one CPU. The CPU usage of the system is a percentage of
    /// all CPUs.
    pub process: Value,
    /// CPU usage per thread.
    pub threads: Value,
}

/// The values of the resource counters at one point in time.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Sample {
    /// The time of the sample and the start time of the process, both in milliseconds since boot.
    uptime: u64,
    start: u64,
    /// User and system CPU time of the process, and CPU time of its exited children, in milliseconds.
    own: [u64; 2],
    children: u64,
    /// Busy and total time summed over all CPUs. Both values have the same unit.
    machine: [u64; 2],
    /// The counters from `/proc/self/io`, in the order of `IO_FIELDS`.
    io: [u64; 7],
}

/// Pairs of a field name in the report and the matching name in `/proc/self/io`.
const IO: [(&str, &str); 7] = [
    ("disk_read", "read_bytes"),
    ("disk_write", "write_bytes"),
    ("disk_cancelled", "cancelled_write_bytes"),
    ("io_read", "rchar"),
    ("io_write", "wchar"),
    ("io_read_ops", "syscr"),
    ("io_write_ops", "syscw"),
];
/// Pairs of a field name in the report and the matching name in `/proc/self/status`.
const MEMORY: [(&str, &str); 5] = [
    ("memory_rss", "VmRSS"),
    ("memory_rss_peak", "VmHWM"),
    ("memory_virtual", "VmSize"),
    ("memory_virtual_peak", "VmPeak"),
    ("memory_swap", "VmSwap"),
];

impl Usage {
    /// Returns the resource usage since the previous report. `time` is the current time in milliseconds since
    /// the Unix epoch.
    pub fn report(&self, time: u64) -> Rc<Report> {
        let mut last = self.last.borrow_mut();
        if let Some((_, report)) = &*last {
            let before = report.process["timestamp"].as_u64().unwrap_or_default();
            if time.abs_diff(before) < PAUSE {
                return report.clone();
            }
        }
        let Some((sample, memory)) = measure(&self.served) else {
            return last
                .as_ref()
                .map(|(_, report)| report.clone())
                .unwrap_or_default();
        };
        let before = match &*last {
            Some((before, _)) => *before,
            None => Sample {
                uptime: sample.start,
                ..Sample::default()
            },
        };
        let report = Rc::new(compare(&before, &sample, memory, time));
        *last = Some((sample, report.clone()));
        report
    }
}

/// Samples the counters and the memory usage. Returns `None` if `/proc` is unavailable. Values from files
/// that cannot be read are 0.
fn measure(served: &OnceCell<Served>) -> Option<(Sample, Value)> {
    let mut proc = Proc::open(Path::new("/proc")).ok()?;
    let ticks = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK);
    let ticks = u64::try_from(ticks.ok().flatten().unwrap_or(100))
        .unwrap_or(100)
        .max(1);
    let mut sample = Sample {
        // Avoid `/proc/uptime`. Under lxcfs it may hang, and it has a different origin than process start
        // times.
        uptime: monotonic::millis_with_sleep(),
        ..Sample::default()
    };
    let stat = Stat::parse(proc.read_all("self/stat").ok()?)?;
    let millis = |count: u64| count.saturating_mul(1000) / ticks;
    sample.start = millis(stat.start);
    sample.own = stat.times.map(millis);
    sample.children = millis(stat.child_times.iter().sum());
    let served = served.get_or_init(|| Served::new(proc.read_all("self/mountinfo").unwrap_or_default()));
    let machine = match served.has("/proc/stat") {
        true => of_container(sample.uptime),
        false => of_machine(&mut proc),
    };
    sample.machine = machine.unwrap_or_default();
    if let Ok(text) = proc.read_all("self/io") {
        sample.io = IO.map(|(_, name)| field(text, name).and_then(number).unwrap_or_default());
    }
    let status = proc.read_all("self/status").unwrap_or_default();
    let memory = MEMORY.map(|(name, line)| {
        (
            name.to_string(),
            kilobytes(status, line).unwrap_or_default().into(),
        )
    });
    Some((sample, Value::Object(memory.into_iter().collect())))
}

/// Returns the busy and total time of all CPUs, read from `/proc/stat`.
fn of_machine(proc: &mut Proc) -> Option<[u64; 2]> {
    // user nice system idle iowait irq softirq steal
    let all: Vec<u64> = numbers(field(proc.read_all("stat").ok()?, "cpu")?)
        .take(8)
        .collect();
    let idle: u64 = all.iter().skip(3).take(2).sum();
    let sum: u64 = all.iter().sum();
    Some([sum - idle, sum])
}

/// Returns the busy and total CPU time from the cgroup of a container, where reading `/proc/stat` may hang.
/// `uptime` is in milliseconds.
fn of_container(uptime: u64) -> Option<[u64; 2]> {
    let read = |name| std::fs::read(Path::new("/sys/fs/cgroup").join(name)).ok();
    let micros: u64 = match read("cpu.stat") {
        Some(text) => number(field(&text, "usage_usec")?)?,
        None => numbers(&read("cpuacct/cpuacct.usage")?).next()? / 1000,
    };
    let allowed = sched_getaffinity(Pid::from_raw(0)).ok()?;
    let processors = (0..CpuSet::count()).filter(|n| allowed.is_set(*n) == Ok(true));
    Some([micros / 1000, uptime.saturating_mul(processors.count() as u64)])
}

fn compare(before: &Sample, after: &Sample, memory: Value, time: u64) -> Report {
    let duration = after.uptime.saturating_sub(before.uptime).max(1);
    let of = |part: u64, whole: u64| (part as f64 * 1000.0 / whole.max(1) as f64).round() / 10.0;
    let [user, system] = [0, 1].map(|which: usize| after.own[which].saturating_sub(before.own[which]));
    let children = after.children.saturating_sub(before.children);
    let [busy, all] = [0, 1].map(|which: usize| after.machine[which].saturating_sub(before.machine[which]));
    let mut process = memory;
    // The kernel does not track peak swap usage.
    process["memory_swap_peak"] = process["memory_swap"].clone();
    process["timestamp"] = time.into();
    process["duration"] = duration.into();
    process["start_time"] = time
        .saturating_sub(after.uptime.saturating_sub(after.start))
        .into();
    process["system_uptime"] = after.uptime.into();
    process["global_cpu_usage"] = of(busy, all).into();
    process["process_cpu_usage"] = of(user + system, duration).into();
    process["gross_cpu_usage"] = of(user + system + children, duration).into();
    for ((name, _), (before, after)) in IO.iter().zip(before.io.iter().zip(after.io)) {
        process[*name] = (after.saturating_sub(*before) as f64 * 1000.0 / duration as f64)
            .round()
            .into();
    }
    let main = json!({
        "cpu_usage": of(user + system, duration),
        "user_cpu": of(user, duration),
        "system_cpu": of(system, duration),
    });
    Report {
        process,
        threads: json!({ "main": main }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_those_since_the_last_question() {
        let before = Sample {
            uptime: 10_000,
            start: 4000,
            own: [100, 100],
            children: 0,
            machine: [50, 100],
            io: [0, 0, 0, 1000, 0, 0, 0],
        };
        let after = Sample {
            uptime: 12_000,
            own: [140, 110],
            children: 50,
            machine: [100, 500],
            io: [0, 4096, 0, 5000, 0, 0, 0],
            ..before
        };
        let report = compare(&before, &after, json!({"memory_swap": 7}), 1_900_000_000_000);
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
    fn this_process_takes_something() {
        let usage = Usage::default();
        let first = usage.report(1_900_000_000_000);
        assert!(
            first.process["memory_rss"].as_u64().unwrap() > 1 << 20,
            "{first:?}"
        );
        assert!(first.process["memory_rss_peak"].as_u64() >= first.process["memory_rss"].as_u64());
        assert_eq!(
            usage.report(1_900_000_000_500),
            first,
            "it is too soon for another"
        );
    }
}
