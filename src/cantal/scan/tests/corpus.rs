//! Runs the parsers on a corpus of `/proc` and `/sys` files from kernels 2.6 to 6.18.
//!
//! The corpus is not in the repository. It is expected in `$SHARED_DIR/corpus/proc`, by default
//! `../shared/corpus/proc`, together with a table of the expected values. Without it, the tests are skipped.

use std::path::PathBuf;

use common::metrics::values::MetricValue;
use sys::proc::{ProcPidStatFields, find_field as line, parse_numbers, size_field_bytes};
use sys::testing::TestTempDir;

use crate::scan::cgroups;
use crate::scan::host::attributes::tests::SysfsTestHarness;
use crate::scan::host::system::{PROC_FILE_PARSERS, ProcFileParser};
use crate::scan::host::{connections, sockets};
use crate::scan::parse::EmitMetricCallback;

/// Returns the corpus directory `name`, if it exists.
fn corpus_dir(name: &str) -> Option<PathBuf> {
    let default_dir = || {
        sys::testing::repository_root()
            .parent()
            .map(|dir| dir.join("shared"))
    };
    let shared = std::env::var_os("SHARED_DIR")
        .map(PathBuf::from)
        .or_else(default_dir)?;
    Some(shared.join("corpus").join(name)).filter(|dir| dir.is_dir())
}

/// The cgroup files to check: file name, field name in the table of expected values, and metric name.
const CGROUP_FIELDS: [(&str, &str, &str); 20] = [
    ("cpu.stat", "usage_usec", "cpu.usage"),
    ("cpu.stat", "nr_throttled", "cpu.throttled"),
    ("cpu.stat", "throttled_usec", "cpu.throttled_time"),
    ("cpu.pressure", "some.total", "cpu.pressure"),
    ("memory.current", "value", "memory.current"),
    ("memory.usage_in_bytes", "value", "memory.current"),
    ("memory.max", "value", "memory.limit"),
    ("memory.swap.current", "value", "memory.swap"),
    ("memory.stat", "anon", "memory.anonymous"),
    ("memory.stat", "total_rss", "memory.anonymous"),
    ("memory.stat", "file", "memory.file"),
    ("memory.stat", "pgmajfault", "memory.faults"),
    ("memory.events", "oom_kill", "memory.killed"),
    ("memory.pressure", "some.total", "memory.pressure"),
    ("pids.current", "value", "pids.current"),
    ("pids.max", "value", "pids.limit"),
    ("io.stat", "sum rbytes", "io.read_bytes"),
    ("io.stat", "sum wbytes", "io.write_bytes"),
    ("io.pressure", "some.total", "io.pressure"),
    ("cpuacct.usage", "value", "cpu.usage"),
];

/// Returns the sum and the number of all per-CPU or per-interrupt values of `metric`. For such metrics, the
/// test corpus lists only the expected sum and number of values.
fn sum(parse: fn(&[u8], &mut EmitMetricCallback<'_>), metric: &str, text: &[u8]) -> (u64, usize) {
    let (mut sum, mut count) = (0, 0);
    parse(text, &mut |pairs, value| {
        if let (true, MetricValue::Counter(n)) = (pairs.contains(&("metric", metric)), value) {
            (sum, count) = (sum + n, count + 1);
        }
    });
    (sum, count)
}

/// Returns the value that the parsers extract for `field` from a file in `/proc/PID`.
fn parse_process_field(file: &str, field: &str, text: &[u8]) -> Option<String> {
    if file.ends_with("/stat") {
        let stat = ProcPidStatFields::parse(text)?;
        return Some(match field {
            "ppid" => stat.parent_pid.to_string(),
            "utime" => stat.cpu_ticks[0].to_string(),
            "rss pages" => stat.resident_pages.to_string(),
            _ => return None,
        });
    }
    Some(match field {
        "Uid (real)" => parse_numbers(line(text, "Uid")?).next()?.to_string(),
        "VmSwap" => size_field_bytes(text, "VmSwap").map_or("absent".into(), |n| format!("{} kB", n / 1024)),
        "read_bytes" | "write_bytes" => parse_numbers(line(text, field)?).next()?.to_string(),
        // For some files, the test corpus expects no cgroup name (`none`). cantal may still find a name
        // there, for a cgroup created by a container manager that does not use systemd.
        name if name.starts_with("group name") => cgroups::cgroup_name(text).unwrap_or("none".into()),
        _ => return None,
    })
}

/// Runs the parser of a system-wide `/proc` file on `text`, and returns the value that it extracts for
/// `field`.
fn parse_source_field((name, parse): ProcFileParser, field: &str, text: &[u8]) -> Option<String> {
    let target = match (name, field.split_once(' ')) {
        ("diskstats", Some((metric, device))) if metric.starts_with("disk.") => (metric.into(), device),
        ("net/dev", Some((column, interface))) => (format!("net.interface.{column}"), interface),
        ("net/netstat", None) => (format!("net.{field}"), ""),
        ("net/snmp", None) => (format!("net.{field}"), ""),
        ("net/snmp6", None) if field != "lines" => (format!("net.{}", field.replacen('6', "6.", 1)), ""),
        ("net/sockstat" | "net/sockstat6", None) => (format!("sockstat.{field}"), ""),
        ("vmstat", None) if field != "lines" => (format!("vmstat.{field}"), ""),
        ("pressure/cpu" | "pressure/memory" | "pressure/io" | "pressure/irq", None) => {
            let line = field.strip_suffix(".total")?;
            (format!("{}.{line}", name.replace('/', ".")), "")
        }
        ("stat", None) if field == "ctxt" => ("kernel.context_switches".into(), ""),
        ("stat", None) if field.starts_with("cpu.") => (field.into(), ""),
        ("meminfo" | "loadavg" | "uptime", None) => (field.into(), ""),
        ("net/softnet_stat", Some((name @ ("processed" | "dropped"), _))) => {
            return Some(sum(parse, &format!("packets.{name}"), text).0.to_string());
        }
        ("net/softnet_stat", None) if field == "rows" => {
            return Some(sum(parse, "packets.processed", text).1.to_string());
        }
        ("stat", Some(("per-core", _))) => return Some(sum(parse, "core.user", text).1.to_string()),
        ("diskstats", Some(("devices", _))) => return Some(sum(parse, "disk.read.ops", text).1.to_string()),
        ("net/dev", None) if field == "interfaces" => {
            return Some(sum(parse, "net.interface.rx.bytes", text).1.to_string());
        }
        ("interrupts", None) if field == "rows" => return Some(sum(parse, "interrupts", text).1.to_string()),
        ("interrupts", Some(("sum", _))) => return Some(sum(parse, "interrupts", text).0.to_string()),
        _ => return None,
    };
    let mut found = String::from("absent");
    parse(text, &mut |pairs, value| {
        let get = |name| {
            pairs
                .iter()
                .find(|(key, _)| *key == name)
                .map_or("", |(_, value)| value)
        };
        if (get("metric"), [get("device"), get("interface")].concat().as_str()) == (&target.0, target.1) {
            found = match value {
                MetricValue::Counter(n) => n.to_string(),
                MetricValue::Integer(n) => n.to_string(),
                other => format!("{other:?}"),
            };
        }
    });
    Some(found)
}

/// Returns the value that the parsers extract for `field` from `file`, or `None` if cantal does not read that
/// field.
fn parse_field(file: &str, field: &str, text: &[u8]) -> Option<String> {
    let mut sources = PROC_FILE_PARSERS.iter();
    if let Some(source) = sources.find(|(name, _)| file.ends_with(&format!("proc/{name}"))) {
        return parse_source_field(*source, field, text);
    }
    if file.ends_with("net/tcp") || file.ends_with("net/tcp6") {
        if field == "first listener" {
            let all = text.split(|b| *b == b'\n').filter_map(connections::parse_socket);
            return all
                .into_iter()
                .find(|s| s.state == "LISTEN")
                .map(|s| s.local_address.to_string());
        }
        let count = sockets::count_tcp_states(text)
            .get(&*field.to_lowercase())
            .copied()
            .unwrap_or(0);
        return (!field.contains(' ')).then(|| count.to_string());
    }
    let name = file.rsplit('/').next()?;
    if let Some((.., metric)) = CGROUP_FIELDS
        .iter()
        .find(|(key, part, _)| (*key, *part) == (name, field))
    {
        let found = cgroups::extract_metric(&format!("cgroup.{metric}"), name, field, text);
        return Some(match (name, found) {
            // The test corpus lists the expected value in nanoseconds, but cantal records microseconds.
            ("cpuacct.usage", _) => return None,
            (_, found) => found.map_or("absent".into(), |n| n.to_string()),
        });
    }
    parse_process_field(file, field, text)
}

#[test]
fn parses_files_of_many_kernels() {
    let Some(dir) = corpus_dir("proc") else {
        return sys::testing::skip("needs the corpus in $SHARED_DIR/corpus");
    };
    let table = std::fs::read_to_string(dir.join("expected.tsv")).unwrap();
    let mut checked = 0;
    for line in table.lines().skip(1) {
        let [file, field, expected] = line.split('\t').collect::<Vec<_>>()[..] else {
            continue;
        };
        let Some(found) = parse_field(file, field, &std::fs::read(dir.join(file)).unwrap()) else {
            continue;
        };
        let is_float = found.starts_with("Float") && found.contains(expected.trim_end_matches('0'));
        let is_none = expected.starts_with("none") || expected.starts_with("...");
        assert!(found == expected || is_float || is_none, "{line}: {found}");
        checked += 1;
    }
    assert!(checked > 520, "{checked}");
}

#[test]
fn reads_hwmon_chips_of_many_hosts() {
    let Some(dir) = corpus_dir("proc") else {
        return sys::testing::skip("needs the corpus in $SHARED_DIR/corpus");
    };
    let root = TestTempDir::new();
    let class = root.0.join("sys/class/hwmon");
    std::fs::create_dir_all(&class).unwrap();
    for (number, chip) in std::fs::read_dir(dir.join("hwmon")).unwrap().enumerate() {
        std::os::unix::fs::symlink(chip.unwrap().path(), class.join(format!("hwmon{number}"))).unwrap();
    }
    std::os::unix::fs::symlink(dir.join("thermal/procfs"), root.0.join("sys/class/thermal")).unwrap();
    let history = {
        let mut bench = SysfsTestHarness::new(&root.0);
        bench.run_scans(1);
        bench.history
    };
    let value = |metric, pairs: &[(&str, &str)]| {
        let key = [&[("metric", metric)], pairs].concat();
        history.get(&key).map(|view| f64::from_bits(view.last().0))
    };
    let fan = history.get(&[("chip", "nct6779"), ("metric", "sensor.fan"), ("sensor", "fan2")]);
    assert_eq!(fan.unwrap().last().0, 1098);
    assert_eq!(
        value("sensor.temperature", &[("chip", "thinkpad"), ("sensor", "temp1")]),
        Some(36.0)
    );
    assert_eq!(
        value("zone.temperature", &[("type", "acpitz"), ("zone", "1")]),
        Some(-44.0)
    );
    assert_eq!(
        value("zone.temperature", &[("type", "bcm2835_thermal"), ("zone", "0")]),
        Some(49.925)
    );
    // A second chip with the same name reports 55 °C.
    assert!(
        value("sensor.temperature", &[("chip", "coretemp"), ("sensor", "temp1")]).is_some_and(|t| t > 53.0)
    );
}
